// Tests the checks of a backup repository in a directory, and the choice of a backup to restore from it. A repository
// has a marker file with its format and its cluster's name. It holds archives, each with the backups and WAL of one
// cluster. `access.name` is the repository's path, and `access.raw` reads and writes its files as they are.

import { assert, assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { readdir } from "node:fs/promises";
import { listNames, messageOf } from "../../../base/mod.ts";
import {
  applyArchiveCommand,
  type ArchiveCommand,
  ARCHIVES_FOLDER,
  type ArchiveState,
  createArchiveMetadata,
  createJsonObject,
  NO_ARCHIVE,
  type ObjectStore,
  repositoryProblems,
  type RestoreTarget,
  storedIdentityOf,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import {
  addSampleBackup,
  addSampleWal,
  backupDay,
  sampleArchive,
  sampleBackup,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { openAsWriter } from "../../../tests/kits/server/backup/writer_kit.ts";
import { configFrom, MINIMAL_ARGS } from "../../../tests/kits/server/config/config_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { NodeMachine, StatePart } from "../../platform/state/machine.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { generateBackupKey } from "../key_files.ts";
import { ARCHIVE, BackupMember } from "../member.ts";
import { findRestorePlan } from "../restore/find_plan.ts";
import { readArchiveReach } from "../restore/reach.ts";
import { RepositoryMonitor } from "./monitor.ts";
import { probeRepository } from "./probe.ts";
import {
  accessRepository,
  type BackupRepository,
  createRepositoryMarker,
  type RepositoryAccess,
} from "./repository.ts";

const MARKER = "pgraft-target.json";
const CONFIG = await configFrom({ args: MINIMAL_ARGS });
const KEYS = [generateBackupKey()];
const { signal } = new AbortController();

/** Registers a test that gets an empty repository. */
function testRepository(title: string, run: (access: RepositoryAccess) => Promise<void>): void {
  Deno.test(title, async () => {
    const root = await Deno.makeTempDir({ prefix: "pgraft-target-" });
    try {
      using access = await accessRepository(root, CONFIG.backup, signal);
      await run(access);
    } finally {
      await Deno.remove(root, { recursive: true });
    }
  });
}

/** A node's settings. Its cluster is "shop" by default. */
interface Setup {
  readonly repository: string;
  readonly cluster?: string;
  readonly keyFile?: string;
}

/** Has the nodes 1, 2 and so on check their repositories. Returns the problems that the cluster then reports. */
async function problemsOf(setups: readonly Setup[], state: ArchiveState = NO_ARCHIVE): Promise<string> {
  for (const [index, { cluster = "shop", ...backup }] of setups.entries()) {
    const { local, sql } = await idleNode([
      `--node-id=${index + 1}`,
      `--cluster-members=${index + 1}@127.0.0.1:7400`,
      `--cluster-name=${cluster}`,
    ]);
    Object.assign(local.config.backup, backup);
    const ha = Object.assign(sql.context.ha, { confirm: () => Promise.resolve() });
    // Commands are applied at once, in place of Raft.
    const member = Object.assign(new BackupMember(ha, {} as LocalPostgres), {
      state: () => state,
      propose(command: ArchiveCommand): Promise<void> {
        ({ state } = applyArchiveCommand(state, command, { index: 1, openEpoch: 2 }));
        return Promise.resolve();
      },
    });
    await new RepositoryMonitor(member).run();
  }
  return repositoryProblems(state, setups.map((_, index) => index + 1), (id) => `node ${id}`).join();
}

testRepository("nodes with the same repository have no problem", async ({ name: repository }) => {
  assertEquals(await problemsOf([{ repository }, { repository }]), "");
});

testRepository("nodes with different repositories are a problem", async ({ name }) => {
  const other = await Deno.makeTempDir({ dir: name });

  assertMatch(await problemsOf([{ repository: other }, { repository: name }]), /^The nodes are using different/);
});

testRepository("a repository that belongs to another cluster is a problem", async ({ name: repository }) => {
  const problems = await problemsOf([{ repository }, { repository, cluster: "blog" }]);

  assertMatch(problems, /^node 2: .* belongs to the cluster shop/);
});

/** The setup of a node whose key file has this text, by default a valid key. Its repository is below `root`. */
async function setupWithKeyFile(root: string, text = generateBackupKey().secret): Promise<Setup> {
  const repository = `${root}/repository`;
  await Deno.mkdir(repository, { recursive: true });
  const keyFile = await Deno.makeTempFile({ dir: root });
  await Deno.writeTextFile(keyFile, text, { mode: 0o600 });
  return { repository, keyFile };
}

testRepository("nodes with the same key file have no problem", async ({ name }) => {
  const withKey = await setupWithKeyFile(name);

  assertEquals(await problemsOf([withKey, withKey]), "");
});

testRepository("a node without a key file has no problem if another has one", async ({ name }) => {
  const withKey = await setupWithKeyFile(name);

  assertEquals(await problemsOf([withKey, { repository: withKey.repository }]), "");
});

for (
  const [kind, text] of Object.entries({ "a passphrase": "sixteen letters or more", "a pattern": "ab".repeat(32) })
) {
  testRepository(`a key file with ${kind} instead of a random key is a problem`, async ({ name }) => {
    const setups = [await setupWithKeyFile(name), await setupWithKeyFile(name, text)];

    assertMatch(await problemsOf(setups), /^node 2: .*\(32 random bytes/);
  });
}

testRepository("a missing key file is a problem of only that node", async ({ name }) => {
  const withKey = await setupWithKeyFile(name);

  const problems = await problemsOf([{ ...withKey, keyFile: `${name}/absent` }, withKey]);

  assertMatch(problems, /^node 1: .*absent/);
  assertNotMatch(problems, /node 2/);
});

/** Gives a repository its marker, and opens it. */
async function initialize(access: RepositoryAccess): Promise<BackupRepository> {
  await createRepositoryMarker(access, "shop");
  return await openAsWriter(access.name, KEYS);
}

testRepository("confirm() fails once the marker is lost", async (access) => {
  const { confirm } = await initialize(access);
  await confirm();

  await access.raw.remove(MARKER);

  const error = await assertRejects(confirm, Error);
  assertMatch(error.message, REPOSITORY.markerLost);
});

testRepository("a node does not take an empty directory for the repository of its archive", async (access) => {
  const { marker } = await initialize(access);
  const archive = sampleArchive({ target: access.name, marker });
  await access.raw.remove(MARKER);

  const problems = await problemsOf([{ repository: access.name }], { ...NO_ARCHIVE, archive });

  assertMatch(problems, REPOSITORY.markerLost);
  assertEquals(await access.raw.read(MARKER), null);
});

testRepository("a repository with an incomplete marker is rejected", async ({ name, raw }) => {
  // The format is the current one, but `id` and `cluster` are missing.
  await createJsonObject(raw, MARKER, { format: 2 });

  await assertRejects(() => openAsWriter(name, KEYS), Error, "is corrupted");
});

// A probe writes a test object to find out what the storage guarantees.

/** The same repository, with some of its operations replaced. */
function withFlaw(access: RepositoryAccess, flaw: Partial<ObjectStore>): RepositoryAccess {
  return { ...access, raw: { ...access.raw, ...flaw } };
}

async function assertNoProbeIsLeft({ name }: RepositoryAccess): Promise<void> {
  assertEquals(await listNames(`${name}/probes`), []);
}

testRepository("probeRepository() finds that a directory has an atomic create-if-absent", async (access) => {
  assertEquals(await probeRepository(access), { hasAtomicCreate: true });
  await assertNoProbeIsLeft(access);
});

testRepository("probeRepository() detects storage that overwrites an existing object", async (access) => {
  const create: ObjectStore["create"] = (key, bytes) =>
    access.raw.remove(key).then(() => access.raw.create(key, bytes));

  assertEquals(await probeRepository(withFlaw(access, { create })), { hasAtomicCreate: false });
  await assertNoProbeIsLeft(access);
});

testRepository("probeRepository() never trusts rclone to create atomically", async (access) => {
  assertEquals(await probeRepository({ ...access, name: "rclone:remote:path" }), { hasAtomicCreate: false });
  await assertNoProbeIsLeft(access);
});

testRepository("probeRepository() rejects storage that does not return a new object", async (access) => {
  const flawed = withFlaw(access, { read: () => Promise.resolve(null) });

  await assertRejects(() => probeRepository(flawed), Error, "read-after-write consistency");
  await assertNoProbeIsLeft(access);
});

testRepository("probeRepository() rejects storage that does not list a new object", async (access) => {
  const flawed = withFlaw(access, { list: () => Promise.resolve([]) });

  await assertRejects(() => probeRepository(flawed), Error, "read-after-write consistency");
  await assertNoProbeIsLeft(access);
});

// Times are given in days: `backupDay(0)` is 2027-01-03 at 02:00. The backup of day N has the ID "N", starts at
// `backupDay(N)`, and takes a minute.

/** The WAL of every archive below. It has a gap from LSN 4096, which PostgreSQL writes as 0/1000. */
const WAL_BEFORE_GAP = { timeline: 2, startLsn: 0, endLsn: 4096, atMs: backupDay(5) };
const WAL_AFTER_GAP = { timeline: 2, startLsn: 8192, endLsn: 12288, atMs: backupDay(9) };

async function addArchive(
  repository: BackupRepository,
  id: string,
  { backupDays }: { backupDays: number[] },
): Promise<void> {
  const archive = sampleArchive({ id });
  const store = repository.archive(id);
  await createArchiveMetadata(store, archive);
  for (const day of backupDays) await addSampleBackup(store, archive, sampleBackup(day));
  for (const wal of [WAL_BEFORE_GAP, WAL_AFTER_GAP]) await addSampleWal(store, wal);
}

const LATEST = { kind: "latest" } as const;
/** A restore without any flags. */
const STRICT_CHOICE = { to: LATEST, archive: null, from: null, oldKeys: false, unverified: false };
/** The error offers the times from the end of backup 1 to the last WAL before the gap, on day 5. */
const OFFERS_WINDOW = /Available recovery windows:\n {2}archive a: 2027-01-04T02:01\S+ to 2027-01-08T02:00/;

/** Plans a restore that may stop at missing WAL. Returns what the user is told: the plan's notes, or the error. */
function outcomeOf(
  access: RepositoryAccess,
  to: RestoreTarget,
  { archive = null }: { archive?: string | null } = {},
): Promise<string> {
  const choice = { ...STRICT_CHOICE, to, archive, allowShort: true };
  return findRestorePlan(access, KEYS, choice).then(({ notes }) => notes.join(), messageOf);
}

testRepository(
  "findRestorePlan() finds no archive in an empty repository, with or without a marker",
  async (access) => {
    assertMatch(await outcomeOf(access, LATEST), /contains no pgraft archive/);

    await initialize(access);
    assertMatch(await outcomeOf(access, LATEST), /contains no pgraft archive/);
  },
);

/** Each target is looked up in an archive with the backups 1 and 3. */
const TARGETS: { name: string; to: RestoreTarget; expected: RegExp }[] = [
  {
    name: "picks the newest backup for the latest state",
    to: LATEST,
    expected: /^Backup 3 .* is missing WAL from 0\/1000/,
  },
  {
    name: "refuses a time before the first backup has ended",
    to: { kind: "time", atMs: backupDay(1) },
    expected: OFFERS_WINDOW,
  },
  {
    name: "skips a backup that ends after the target time",
    to: { kind: "time", atMs: backupDay(3) },
    expected: /^Backup 1 /,
  },
  {
    name: "accepts the time of the last WAL before a gap",
    to: { kind: "time", atMs: WAL_BEFORE_GAP.atMs },
    expected: /^Backup 3 /,
  },
  {
    name: "refuses a time in a gap of the WAL",
    to: { kind: "time", atMs: WAL_BEFORE_GAP.atMs + 1 },
    expected: OFFERS_WINDOW,
  },
  {
    name: "skips a backup that ends after the target LSN",
    to: { kind: "lsn", lsn: sampleBackup(3).endLsn - 1 },
    expected: /^Backup 1 /,
  },
  { name: "refuses an LSN after a gap of the WAL", to: { kind: "lsn", lsn: 9000 }, expected: OFFERS_WINDOW },
  { name: "picks a backup by its name", to: { kind: "name", name: "1" }, expected: /^Backup 1 / },
  { name: "refuses an unknown name", to: { kind: "name", name: "unknown" }, expected: OFFERS_WINDOW },
];

for (const { name, to, expected } of TARGETS) {
  testRepository(`findRestorePlan() ${name}`, async (access) => {
    await addArchive(await initialize(access), "a", { backupDays: [1, 3] });

    assertMatch(await outcomeOf(access, to), expected);
  });
}

testRepository("findRestorePlan() does not suggest an older backup from an unrelated timeline", async (access) => {
  const repository = await initialize(access);
  await addArchive(repository, "a", { backupDays: [1, 3] });
  await addSampleBackup(repository.archive("a"), sampleArchive({ id: "a" }), sampleBackup(2, { timeline: 7 }));

  // Backup 3 is chosen. The next older one is backup 2, but the WAL of timeline 2 does not continue it.
  assertMatch(await outcomeOf(access, LATEST), /--from 1 to start from an older backup/);
});

testRepository("findRestorePlan() lists the archives if there are several", async (access) => {
  const repository = await initialize(access);
  await addArchive(repository, "a", { backupDays: [1, 3] });
  await addArchive(repository, "b", { backupDays: [4] });

  assertMatch(await outcomeOf(access, LATEST), /several archives.*\n {2}archive a[^]*\n {2}archive b/);
});

testRepository("findRestorePlan() mentions a newer archive than the chosen one", async (access) => {
  const repository = await initialize(access);
  await addArchive(repository, "a", { backupDays: [1, 3] });
  await addArchive(repository, "b", { backupDays: [4] });

  assertMatch(await outcomeOf(access, LATEST, { archive: "a" }), /newer archive b is not used/);
});

testRepository("findRestorePlan() lists the archives if the chosen one does not exist", async (access) => {
  const repository = await initialize(access);
  await addArchive(repository, "a", { backupDays: [1, 3] });
  await addArchive(repository, "b", { backupDays: [4] });

  assertMatch(
    await outcomeOf(access, LATEST, { archive: "c" }),
    /Archive c does not exist in .*Available archives: a, b/,
  );
});

testRepository("findRestorePlan() skips a backup with an unknown key, and says so", async (access) => {
  const repository = await initialize(access);
  await addArchive(repository, "a", { backupDays: [1, 3] });
  await addArchive(repository, "b", { backupDays: [4] });
  const forger = await openAsWriter(access.name, [generateBackupKey()]);
  await createJsonObject(forger.archive("b"), "catalog/5", sampleBackup(5));

  assertMatch(await outcomeOf(access, LATEST, { archive: "b" }), /^Backup 4 .*catalog.5 uses the unknown key/);
});

testRepository("findRestorePlan() asks for a choice even if the other archive has an unknown key", async (access) => {
  await addArchive(await initialize(access), "a", { backupDays: [1, 3] });
  const forger = await openAsWriter(access.name, [generateBackupKey()]);
  await addArchive(forger, "c", { backupDays: [4] });

  assertMatch(await outcomeOf(access, LATEST), /several archives.*\n {2}archive a[^]*\n {2}archive c: .*unknown key/);
  assertMatch(await outcomeOf(access, LATEST, { archive: "a" }), /^Backup 3 /);
});

/** Writes an archive in the layout of the obsolete format 1, and leaves the repository without a marker. */
async function addFormat1Archive(access: RepositoryAccess): Promise<void> {
  const store = (await initialize(access)).archive("a");
  const identity = storedIdentityOf(sampleArchive());
  await createArchiveMetadata(store, sampleArchive());
  await createJsonObject(store, "catalog/1", { ...sampleBackup(1), walFolder: undefined, identity, history: [] });
  await store.create("wal/00000002-0000000000000000-0000000000001000-1", new Uint8Array(4096));
  await access.raw.remove(MARKER);
}

async function listFiles({ name }: RepositoryAccess): Promise<string[]> {
  return (await readdir(name, { recursive: true })).sort();
}

/** Asserts that both a restore and a node reject a repository for its format, and change nothing in it. */
async function assertRejectedAsFormat1(access: RepositoryAccess): Promise<void> {
  const before = await listFiles(access);
  await assertRejects(() => findRestorePlan(access, KEYS, STRICT_CHOICE), Error, "has backup format 1");
  assertMatch(await problemsOf([{ repository: access.name }]), /has backup format 1/);
  assertEquals(await listFiles(access), before);
}

testRepository("a repository of format 1 is rejected by its marker", async (access) => {
  await addFormat1Archive(access);
  await createJsonObject(access.raw, MARKER, { format: 1, id: "m", cluster: "shop" });

  await assertRejectedAsFormat1(access);
});

testRepository("a repository of format 1 is rejected even without its marker", async (access) => {
  await addFormat1Archive(access);

  await assertRejectedAsFormat1(access);
});

/** Asks how far the archive reaches, as a node does that has survived the loss of its cluster. */
async function readReachAsSurvivor(
  access: RepositoryAccess,
  archive: WalArchive | null,
): ReturnType<typeof readArchiveReach> {
  const { local: { config, machine } } = await idleNode([`--backup-repository=${access.name}`]);
  const states = new Map<unknown, unknown>([
    [CLUSTER, { ...machine.get(CLUSTER), systemId: "1", bootstrappedAtMs: backupDay(0) }],
    [ARCHIVE, archive ? { ...NO_ARCHIVE, keys: KEYS, archive } : NO_ARCHIVE],
  ]);
  return await readArchiveReach(config, { get: (part: StatePart) => states.get(part) } as NodeMachine);
}

testRepository("readArchiveReach() reports a repository of a newer format instead of reading it", async (access) => {
  // This version writes format 2. `since` is the version that has introduced a format.
  await createJsonObject(access.raw, MARKER, { format: 3, since: "0.7.0" });
  await access.raw.create(`${ARCHIVES_FOLDER}/0`, Uint8Array.of(1));

  const reach = await readReachAsSurvivor(access, null);

  assertMatch(JSON.stringify(reach), /require pgraft 0\.7\.0 or later/);
});

// The survivor's own archive is "b". Its successor is an archive in which the same cluster has continued without it.
// IDs grow with time. `origin` is the archive that a cluster wrote before. The survivor's cluster was bootstrapped on
// day 0, as were those of the other archives unless they say otherwise.
const OTHER_ARCHIVES: { name: string; other: Partial<WalArchive>; keys?: typeof KEYS; successor: string | null }[] = [
  { name: "takes a later archive for the successor", other: { id: "c" }, successor: "c" },
  {
    name: "takes a later archive with an unknown key for the successor",
    other: { id: "c" },
    keys: [generateBackupKey()],
    successor: "c",
  },
  {
    name: "recognizes a successor with an earlier ID by its origin",
    other: { id: "a", origin: { id: "b", closedBy: "recovery" } },
    successor: "a",
  },
  { name: "ignores an earlier archive", other: { id: "a" }, successor: null },
  {
    name: "ignores the later archive of a restored cluster",
    other: { id: "c", bootstrappedAtMs: backupDay(3) },
    successor: null,
  },
];

for (const { name, other, keys = KEYS, successor } of OTHER_ARCHIVES) {
  testRepository(`readArchiveReach() ${name}`, async (access) => {
    await addArchive(await initialize(access), "b", { backupDays: [] });
    const otherArchive = sampleArchive(other);
    const writer = await openAsWriter(access.name, keys);
    await createArchiveMetadata(writer.archive(otherArchive.id), otherArchive);

    const reach = await readReachAsSurvivor(access, sampleArchive({ id: "b" }));

    assert(reach?.ok);
    assertEquals(reach.value.successor, successor);
  });
}

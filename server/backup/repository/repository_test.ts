// Tests the checks of a backup repository in a directory: its marker (pgraft-target.json), its format, its storage,
// and the choice of a backup to restore.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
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

const FORMAT_TOO_OLD = /has backup format 1/;
const PROBE_LOST = "read-after-write consistency";
const WEAK_KEY = /^node 2: .*\(32 random bytes/;
const NO_ARCHIVE_MESSAGE = /contains no pgraft archive/;
const OFFERS_RANGE = /Available recovery windows:\n {2}archive a: 2027-01-04T02:01\S+ to 2027-01-08T02:00/;
const usesBackupMessage = (id: number): RegExp => new RegExp(`^Backup ${id} `);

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

interface Setup {
  readonly repository: string;
  readonly cluster?: string;
  readonly keyFile?: string;
}

/** Has one node for each setup check its repository. Returns the problems that the cluster then reports. */
async function problemsOf(setups: readonly Setup[], state: ArchiveState = NO_ARCHIVE): Promise<string> {
  for (const [index, { cluster = "shop", ...backup }] of setups.entries()) {
    const { local, sql } = await idleNode([
      `--node-id=${index + 1}`,
      `--cluster-members=${index + 1}@127.0.0.1:7400`,
      `--cluster-name=${cluster}`,
    ]);
    Object.assign(local.config.backup, backup);
    const ha = Object.assign(sql.context.ha, { confirm: () => Promise.resolve() });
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

testRepository(
  "nodes must agree on the repository and the cluster's name, and a key file must hold random keys",
  async ({ name }) => {
    const writeKeyFile = async (file: string, text = generateBackupKey().secret): Promise<Partial<Setup>> => {
      const keyFile = `${name}/${file}`;
      await Deno.writeTextFile(keyFile, text, { mode: 0o600 });
      return { keyFile };
    };
    const key = await writeKeyFile("0");
    const cases: [node1: Partial<Setup>, node2: Partial<Setup>, problems: RegExp][] = [
      [{}, {}, /^$/],
      [key, key, /^$/],
      [{}, { repository: name }, /^The nodes are using different/],
      [{}, { cluster: "blog" }, /^node 2: .* belongs to the cluster shop/],
      [key, {}, /^$/],
      [key, await writeKeyFile("1", "sixteen letters or more"), WEAK_KEY],
      [key, await writeKeyFile("2", "ab".repeat(32)), WEAK_KEY],
      [{ keyFile: `${name}/absent` }, key, /^node 1: (?!.*node 2).*absent/],
    ];

    for (const [first, second, expected] of cases) {
      const repository = await Deno.makeTempDir({ dir: name });
      assertMatch(await problemsOf([{ repository, ...first }, { repository, ...second }]), expected);
    }
  },
);

testRepository("a repository that has lost its marker is rejected, and gets no new one", async (access) => {
  const { name, raw } = access;
  await createRepositoryMarker(access, "shop");
  const { marker, confirm } = await openAsWriter(name, KEYS);
  await confirm();

  await raw.remove("pgraft-target.json");
  assertMatch((await assertRejects(confirm, Error)).message, REPOSITORY.markerLost);

  const archive = sampleArchive({ target: name, marker });
  assertMatch(await problemsOf([{ repository: name }], { ...NO_ARCHIVE, archive }), REPOSITORY.markerLost);
  assertEquals(await raw.read("pgraft-target.json"), null);

  await createJsonObject(raw, "pgraft-target.json", { format: 2 });
  await assertRejects(() => openAsWriter(name, KEYS), Error, "is corrupted");
});

testRepository(
  "readArchiveReach() reports a repository of a newer format instead of reading it",
  async ({ name, raw }) => {
    await createJsonObject(raw, "pgraft-target.json", { format: 3, since: "0.7.0" });
    await raw.create(`${ARCHIVES_FOLDER}/0`, Uint8Array.of(1));
    const { local: { config, machine } } = await idleNode();
    const state = { ...machine.get(CLUSTER), systemId: "1" };
    const survivor = { get: (part: StatePart) => part === CLUSTER ? state : machine.get(part) } as NodeMachine;

    const reach = await readArchiveReach({ ...config, backup: { ...config.backup, repository: name } }, survivor);
    assertMatch(JSON.stringify(reach), /require pgraft 0\.7\.0 or later/);
  },
);

testRepository("probeRepository() detects storage without an atomic create-if-absent", async (access) => {
  const { raw } = access;
  const create: ObjectStore["create"] = (key, bytes) => raw.remove(key).then(() => raw.create(key, bytes));

  assertEquals(await probeRepository(access), { hasAtomicCreate: true });
  assertEquals(await probeRepository({ ...access, raw: { ...raw, create } }), { hasAtomicCreate: false });
  assertEquals(await probeRepository({ ...access, name: "rclone:remote:path" }), { hasAtomicCreate: false });
  assertEquals(await listNames(`${access.name}/probes`), []);
});

testRepository(
  "probeRepository() rejects storage that loses a new object, and leaves no probe behind",
  async (access) => {
    const { raw } = access;
    const cases: [Partial<ObjectStore>, string][] = [
      [{ read: () => Promise.resolve(null) }, PROBE_LOST],
      [{ list: () => Promise.resolve([]) }, PROBE_LOST],
    ];

    for (const [flaw, expected] of cases) {
      await assertRejects(() => probeRepository({ ...access, raw: { ...raw, ...flaw } }), Error, expected);
    }
    assertEquals(await listNames(`${access.name}/probes`), []);
  },
);

/** Adds an archive with a backup on each of `days`, WAL up to day 5, and more WAL after a missing segment. */
async function addArchive(repository: BackupRepository, id: string, days: number[]): Promise<void> {
  const [archive, store] = [sampleArchive({ id }), repository.archive(id)];
  await createArchiveMetadata(store, archive);
  for (const day of days) await addSampleBackup(store, archive, sampleBackup(day));
  for (const [startLsn, day] of [[0, 5], [8192, 9]] as const) {
    await addSampleWal(store, { timeline: 2, startLsn, endLsn: startLsn + 4096, atMs: backupDay(day) });
  }
}

testRepository("findRestorePlan() picks the newest suitable backup, or lists the alternatives", async (access) => {
  /** Returns the plan's notes, or the message of the error. */
  const find = (to: RestoreTarget, archiveId: string | null = null): Promise<string> =>
    findRestorePlan(access, KEYS, {
      to,
      archive: archiveId,
      from: null,
      oldKeys: false,
      unverified: false,
      allowShort: true,
    }).then(
      ({ notes }) => notes.join(),
      messageOf,
    );
  const latest = { kind: "latest" } as const;

  // An empty repository.
  assertMatch(await find(latest), NO_ARCHIVE_MESSAGE);
  await createRepositoryMarker(access, "shop");
  assertMatch(await find(latest), NO_ARCHIVE_MESSAGE);

  // One archive, with backups on the days 1 and 3.
  const repository = await openAsWriter(access.name, KEYS);
  await addArchive(repository, "a", [1, 3]);
  const cases: [RestoreTarget, RegExp][] = [
    [latest, /^Backup 3 .* is missing WAL from 0\/1000/],
    [{ kind: "time", atMs: backupDay(1) }, OFFERS_RANGE],
    [{ kind: "time", atMs: backupDay(3) }, usesBackupMessage(1)],
    [{ kind: "time", atMs: backupDay(5) }, usesBackupMessage(3)],
    [{ kind: "time", atMs: backupDay(5) + 1 }, OFFERS_RANGE],
    [{ kind: "lsn", lsn: 319 }, usesBackupMessage(1)],
    [{ kind: "lsn", lsn: 9000 }, OFFERS_RANGE],
    [{ kind: "name", name: "1" }, usesBackupMessage(1)],
    [{ kind: "name", name: "unknown" }, OFFERS_RANGE],
  ];
  for (const [to, expected] of cases) assertMatch(await find(to), expected);

  await addSampleBackup(repository.archive("a"), sampleArchive({ id: "a" }), sampleBackup(2, { timeline: 7 }));
  assertMatch(await find(latest), /--from 1 to start from an older backup/, "backup 2 is not on this history");

  // A second archive.
  await addArchive(repository, "b", [4]);
  assertMatch(await find(latest), /several archives.*\n {2}archive a[^]*\n {2}archive b/);
  assertMatch(await find(latest, "a"), /newer archive b is not used/);
  assertMatch(await find(latest, "c"), /Archive c does not exist in .*Available archives: a, b/);

  // Objects that were written with another key.
  const forger = await openAsWriter(access.name, [generateBackupKey()]);
  await createJsonObject(forger.archive("b"), "catalog/5", sampleBackup(5));
  assertMatch(await find(latest, "b"), /^Backup 4 .*catalog.5 uses the unknown key/);

  for (const name of ["b", "b.4"]) await access.raw.remove(`${ARCHIVES_FOLDER}/${name}`);
  await addArchive(forger, "c", [4]);
  assertMatch(await find(latest), /several archives.*\n {2}archive a[^]*\n {2}archive c: .*unknown key/);
  assertMatch(await find(latest, "a"), usesBackupMessage(3));
});

testRepository(
  "a repository of format 1 is rejected and left untouched, with or without its marker",
  async (access) => {
    const { name, raw } = access;
    await createRepositoryMarker(access, "shop");
    const store = (await openAsWriter(name, KEYS)).archive("a");
    const identity = storedIdentityOf(sampleArchive());
    await createArchiveMetadata(store, sampleArchive());
    await createJsonObject(store, "catalog/1", { ...sampleBackup(1), walFolder: undefined, identity, history: [] });
    await store.create("wal/00000002-0000000000000000-0000000000001000-1", new Uint8Array(4096));

    const choice = { to: { kind: "latest" }, archive: null, from: null, oldKeys: false, unverified: false } as const;
    const listFiles = async (): Promise<string[]> => (await readdir(name, { recursive: true })).sort();

    for (const hasMarker of [true, false]) {
      await raw.remove("pgraft-target.json");
      if (hasMarker) await createJsonObject(raw, "pgraft-target.json", { format: 1, id: "m", cluster: "shop" });
      const before = await listFiles();

      assertMatch(
        (await assertRejects(() => findRestorePlan(access, KEYS, choice), Error)).message,
        FORMAT_TOO_OLD,
      );
      assertMatch(await problemsOf([{ repository: name }]), FORMAT_TOO_OLD);
      assertEquals(await listFiles(), before);
    }
  },
);

testRepository("readArchiveReach() reports a later archive of the same cluster as the successor", async (access) => {
  await createRepositoryMarker(access, "shop");
  const repository = await openAsWriter(access.name, KEYS);
  const foreign = await openAsWriter(access.name, [generateBackupKey()]);
  await addArchive(repository, "b", []);

  const { local: { config, machine } } = await idleNode([`--backup-repository=${access.name}`]);
  const states = new Map<unknown, unknown>([
    [CLUSTER, { ...machine.get(CLUSTER), systemId: "1", bootstrappedAtMs: backupDay(0) }],
    [ARCHIVE, { ...NO_ARCHIVE, keys: KEYS, archive: sampleArchive({ id: "b" }) }],
  ]);
  const survivor = { get: (part: StatePart) => states.get(part) } as NodeMachine;

  const cases: [title: string, writer: BackupRepository, other: Partial<WalArchive>, successor: string | null][] = [
    ["earlier", repository, { id: "a" }, null],
    ["later", repository, { id: "c" }, "c"],
    ["started with a slow clock", repository, { id: "a", origin: { id: "b", closedBy: "recovery" } }, "a"],
    ["of a restored cluster", repository, { id: "c", bootstrappedAtMs: backupDay(3) }, null],
    ["with an unknown key", foreign, { id: "c" }, "c"],
  ];
  for (const [title, writer, identity, expected] of cases) {
    const other = sampleArchive(identity);
    await createArchiveMetadata(writer.archive(other.id), other);

    const reach = await readArchiveReach(config, survivor);
    assertEquals(reach?.ok ? reach.value.successor : reach?.reason, expected, title);
    await access.raw.remove(`${ARCHIVES_FOLDER}/${other.id}`);
  }
});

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

function testTarget(title: string, run: (access: RepositoryAccess) => Promise<void>): void {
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

/** Lets one member after the other check its target. */
async function problemsOf(setups: readonly Setup[], state: ArchiveState = NO_ARCHIVE): Promise<string> {
  for (const [at, { cluster = "shop", ...backup }] of setups.entries()) {
    const { local, sql } = await idleNode([
      `--node-id=${at + 1}`,
      `--cluster-members=${at + 1}@127.0.0.1:7400`,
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
  return repositoryProblems(state, setups.map((_, at) => at + 1), (id) => `node ${id}`).join();
}

testTarget(
  "members must agree on the directory and the cluster, and a key file must have random keys",
  async ({ name }) => {
    const keyOf = async (file: string, text = generateBackupKey().secret): Promise<Partial<Setup>> => {
      const keyFile = `${name}/${file}`;
      await Deno.writeTextFile(keyFile, text, { mode: 0o600 });
      return { keyFile };
    };
    const key = await keyOf("0");
    const cases: [Partial<Setup>, Partial<Setup>, RegExp][] = [
      [{}, {}, /^$/],
      [key, key, /^$/],
      [{}, { repository: name }, /^The nodes are using different/],
      [{}, { cluster: "blog" }, /^node 2: .* belongs to the cluster shop/],
      [key, {}, /^$/],
      [key, await keyOf("1", "sixteen letters or more"), WEAK_KEY],
      [key, await keyOf("2", "ab".repeat(32)), WEAK_KEY],
      [{ keyFile: `${name}/absent` }, key, /^node 1: (?!.*node 2).*absent/],
    ];
    for (const [first, second, want] of cases) {
      const repository = await Deno.makeTempDir({ dir: name });
      assertMatch(await problemsOf([{ repository, ...first }, { repository, ...second }]), want);
    }
  },
);

testTarget("a target that has lost its marker is refused, and gets no new one", async (access) => {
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

testTarget("a recovery does not judge a target of a newer format", async ({ name, raw }) => {
  await createJsonObject(raw, "pgraft-target.json", { format: 3, since: "0.7.0" });
  await raw.create(`${ARCHIVES_FOLDER}/0`, Uint8Array.of(1));
  const { local: { config, machine } } = await idleNode();
  const state = { ...machine.get(CLUSTER), systemId: "1" };
  const survivor = { get: (part: StatePart) => part === CLUSTER ? state : machine.get(part) } as NodeMachine;
  const reach = await readArchiveReach({ ...config, backup: { ...config.backup, repository: name } }, survivor);
  assertMatch(JSON.stringify(reach), /require pgraft 0\.7\.0 or later/);
});

testTarget("storage without create-if-absent is recognized, and storage that forgets is refused", async (access) => {
  const { raw } = access;
  const create: ObjectStore["create"] = (key, bytes) => raw.remove(key).then(() => raw.create(key, bytes));
  assertEquals(await probeRepository(access), { hasAtomicCreate: true });
  assertEquals(await probeRepository({ ...access, raw: { ...raw, create } }), { hasAtomicCreate: false });
  assertEquals(await probeRepository({ ...access, name: "rclone:remote:path" }), { hasAtomicCreate: false });
  const cases: [Partial<ObjectStore>, string][] = [
    [{ read: () => Promise.resolve(null) }, PROBE_LOST],
    [{ list: () => Promise.resolve([]) }, PROBE_LOST],
  ];
  for (const [flaw, want] of cases) {
    await assertRejects(() => probeRepository({ ...access, raw: { ...raw, ...flaw } }), Error, want);
  }
  assertEquals(await listNames(`${access.name}/probes`), []);
});

/** Adds an archive with WAL up to day 5, and more after a gap. */
async function addArchive(target: BackupRepository, id: string, days: number[]): Promise<void> {
  const [archive, store] = [sampleArchive({ id }), target.archive(id)];
  await createArchiveMetadata(store, archive);
  for (const day of days) await addSampleBackup(store, archive, sampleBackup(day));
  for (const [startLsn, day] of [[0, 5], [8192, 9]] as const) {
    await addSampleWal(store, { timeline: 2, startLsn, endLsn: startLsn + 4096, atMs: backupDay(day) });
  }
}

testTarget("findRestorePlan() takes the newest backup that fits, or says what would work", async (access) => {
  const find = (to: RestoreTarget, only: string | null = null): Promise<string> =>
    findRestorePlan(access, KEYS, {
      to,
      archive: only,
      from: null,
      oldKeys: false,
      unverified: false,
      allowShort: true,
    }).then(
      ({ notes }) => notes.join(),
      messageOf,
    );
  const latest = { kind: "latest" } as const;
  assertMatch(await find(latest), NO_ARCHIVE_MESSAGE);
  await createRepositoryMarker(access, "shop");
  assertMatch(await find(latest), NO_ARCHIVE_MESSAGE);
  const target = await openAsWriter(access.name, KEYS);
  await addArchive(target, "a", [1, 3]);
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
  for (const [to, want] of cases) assertMatch(await find(to), want);
  await addSampleBackup(target.archive("a"), sampleArchive({ id: "a" }), sampleBackup(2, { timeline: 7 }));
  assertMatch(await find(latest), /--from 1 to start from an older backup/, "backup 2 is not on this history");
  await addArchive(target, "b", [4]);
  assertMatch(await find(latest), /several archives.*\n {2}archive a[^]*\n {2}archive b/);
  assertMatch(await find(latest, "a"), /newer archive b is not used/);
  assertMatch(await find(latest, "c"), /Archive c does not exist in .*Available archives: a, b/);
  const forger = await openAsWriter(access.name, [generateBackupKey()]);
  await createJsonObject(forger.archive("b"), "catalog/5", sampleBackup(5));
  assertMatch(await find(latest, "b"), /^Backup 4 .*catalog.5 uses the unknown key/);
  for (const name of ["b", "b.4"]) await access.raw.remove(`${ARCHIVES_FOLDER}/${name}`);
  await addArchive(forger, "c", [4]);
  assertMatch(await find(latest), /several archives.*\n {2}archive a[^]*\n {2}archive c: .*unknown key/);
  assertMatch(await find(latest, "a"), usesBackupMessage(3));
});

testTarget("a repository of format 1 is rejected and left untouched, with or without its marker", async (access) => {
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
});

testTarget("readArchiveReach() reports a later archive of the same cluster as the successor", async (access) => {
  await createRepositoryMarker(access, "shop");
  const target = await openAsWriter(access.name, KEYS);
  const foreign = await openAsWriter(access.name, [generateBackupKey()]);
  await addArchive(target, "b", []);
  const { local: { config, machine } } = await idleNode([`--backup-repository=${access.name}`]);
  const states = new Map<unknown, unknown>([
    [CLUSTER, { ...machine.get(CLUSTER), systemId: "1", bootstrappedAtMs: backupDay(0) }],
    [ARCHIVE, { ...NO_ARCHIVE, keys: KEYS, archive: sampleArchive({ id: "b" }) }],
  ]);
  const survivor = { get: (part: StatePart) => states.get(part) } as NodeMachine;
  const cases: [string, BackupRepository, Partial<WalArchive>, string | null][] = [
    ["earlier", target, { id: "a" }, null],
    ["later", target, { id: "c" }, "c"],
    ["started with a slow clock", target, { id: "a", origin: { id: "b", closedBy: "recovery" } }, "a"],
    ["of a restored cluster", target, { id: "c", bootstrappedAtMs: backupDay(3) }, null],
    ["with an unknown key", foreign, { id: "c" }, "c"],
  ];
  for (const [title, writer, identity, want] of cases) {
    const other = sampleArchive(identity);
    await createArchiveMetadata(writer.archive(other.id), other);
    const reach = await readArchiveReach(config, survivor);
    assertEquals(reach?.ok ? reach.value.successor : reach?.reason, want, title);
    await access.raw.remove(`${ARCHIVES_FOLDER}/${other.id}`);
  }
});

// Tests long tasks (backups, audits and test restores) in a real worker process, which calls back into its parent.
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { type Clock, listNames, sendSignal } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  type Bytes,
  createArchiveMetadata,
  type ObjectStore,
  storeOfArchive,
} from "../../../pg/backup/archive/mod.ts";
import { readManifest, type TestTask } from "../../../pg/backup/postgres/mod.ts";
import { RUN_PGRAFT } from "../../../tests/kits/nodes/mod.ts";
import { addSampleBackup, sampleArchive } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { listWalKeys } from "../../../tests/kits/postgres/backup_kit.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { configureLogging } from "../../platform/observe/logging.ts";
import { type JobContext, TestRestoreFailure } from "../archiver/job_context.ts";
import { testRestore } from "../archiver/verify_job.ts";
import { generateBackupKey } from "../key_files.ts";
import { createDirectoryStore } from "../storage/directory.ts";
import { withEncoding } from "./encoding.ts";
import { Envelopes, type Protection } from "./envelope.ts";
import type { RunLongTask } from "./long_tasks.ts";
import { WorkerPool } from "./worker_pool.ts";

const SETTINGS = { compress: true, workers: 1 } as NodeConfig["backup"];
const ARCHIVE = sampleArchive();
const BACKUP_END = { endLsn: 2, endedAtMs: 3, hasChangedDatabases: false, label: "label" };
const MINUTE_MS = 60_000;

interface WorkerFixture {
  readonly root: string;
  /** The archive, as this process reads it. */
  readonly store: ObjectStore;
  /** Runs a task in a worker. It fails if this process touches the repository instead. */
  readonly run: RunLongTask;
  /** Backs up a directory of two files as backup 1. The worker calls `stop` where it would call pg_backup_stop(). */
  backUp(stop: () => Promise<typeof BACKUP_END>): Promise<{ readonly manifestDigest: string }>;
  cancel(reason: Error): void;
  rotateKey(): void;
  signalWorker(signal: Deno.Signal): void;
  workerEnded(): Promise<void>;
  storedBytes(): number;
}

async function withWorker(test: (fixture: WorkerFixture) => Promise<void>, clock?: Clock): Promise<void> {
  const root = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(root, { recursive: true }));
  const [dataDir, pidFile] = [join(root, "data"), join(root, "pid")];
  await Deno.writeTextFile(join(root, "pgraft-target.json"), "");
  await Deno.mkdir(dataDir);
  for (const name of ["a", "b"]) await Deno.writeTextFile(join(dataDir, name), name);

  const { signal } = new AbortController();
  // The shell records the worker's PID, so that tests can signal it.
  const command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', pidFile, Deno.execPath(), ...RUN_PGRAFT];
  const pool = new WorkerPool(root, SETTINGS, signal, command, clock);
  stack.defer(() => pool.ended());
  stack.defer(pool.close);

  let protection: Protection = { keys: [generateBackupKey()], encrypts: true, waivers: null };
  const encoding = { compress: true, envelopes: new Envelopes(() => protection) };
  const refuse = (): Promise<never> => Promise.reject(new Error("The task ran in the parent"));
  const cancellation = new AbortController();
  let storedBytes = 0;
  const { run } = pool.storeFor({ create: refuse, read: refuse, list: refuse, remove: refuse }, {
    archive: ARCHIVE.id,
    protection: () => protection,
    retry: { signal: cancellation.signal, onProgress: () => {} },
    onStored: (bytes) => storedBytes += bytes,
  });
  const source = { id: "1", dataDir, secretPaths: [], parent: null, maxRate: 0, major: 18, superuser: "postgres" };
  const server = { config: null, startLsn: 1, hasChecksums: false, databases: {}, databaseNames: {} };
  await test({
    root,
    store: storeOfArchive(withEncoding(createDirectoryStore(root, signal), encoding), ARCHIVE.id),
    run,
    backUp: (stop) => run("store_backup_files", { ...source, ...server, stop }),
    cancel: (reason) => cancellation.abort(reason),
    rotateKey: () => protection = { ...protection, keys: [...protection.keys, generateBackupKey()] },
    signalWorker: (name) => sendSignal(Number(Deno.readTextFileSync(pidFile)), name),
    workerEnded: () => pool.ended(),
    storedBytes: () => storedBytes,
  });
}

Deno.test("a worker stores a backup's files, and reports the bytes that it has written", () =>
  withWorker(async ({ root, store, backUp, storedBytes }) => {
    const { manifestDigest } = await backUp(() => Promise.resolve(BACKUP_END));
    const { files, label } = await readManifest(store, { id: "1", manifestDigest });
    assertEquals([files.map(({ path }) => path).sort(), label], [["a", "b"], "label"]);

    const folder = join(root, "a/base/1");
    const sizes = (await listNames(folder)).map((name) => Deno.statSync(join(folder, name)).size);
    assertEquals(sizes.length, 3, "one part and two copies of the manifest");
    assertEquals(storedBytes(), sizes.reduce((sum, size) => sum + size));
  }));

Deno.test("a long task uses a key that was rotated while it ran", () =>
  withWorker(async ({ store, backUp, rotateKey }) => {
    const { manifestDigest } = await backUp(() => {
      rotateKey();
      return Promise.resolve(BACKUP_END);
    });
    assertEquals((await readManifest(store, { id: "1", manifestDigest })).label, "label");
  }));

Deno.test("an error in a callback fails the task, and keeps its class", () =>
  withWorker(async ({ backUp }) => {
    await assertRejects(() => backUp(() => Promise.reject(new ArchiveDamage("Rotten"))), ArchiveDamage, "Rotten");
  }));

Deno.test("a cancelled backup stores no manifest, and fails with the reason", () =>
  withWorker(async ({ store, backUp, cancel }) => {
    const stop = (): Promise<typeof BACKUP_END> => {
      cancel(new Error("The primary has changed"));
      return Promise.resolve(BACKUP_END);
    };

    await assertRejects(() => backUp(stop), Error, "The primary has changed");
    assertEquals(await store.list("base/1"), ["00000000"]);
  }));

Deno.test("a task whose worker is killed fails only after its pending callbacks have returned", () =>
  withWorker(async ({ backUp, signalWorker, workerEnded }) => {
    let hasCallEnded = false;
    const stop = async (): Promise<typeof BACKUP_END> => {
      signalWorker("SIGKILL");
      await workerEnded();
      // Give the task's promise a turn of the event loop in which to settle too early.
      await Deno.stat("/");
      hasCallEnded = true;
      return BACKUP_END;
    };

    await assertRejects(() => backUp(stop), Error, "SIGKILL");
    assert(hasCallEnded);
  }));

Deno.test("a test restore whose worker is killed is inconclusive, and not evidence against the backups", () =>
  withWorker(async ({ run, signalWorker }) => {
    // The worker asks for the state as soon as it has begun.
    const state = (): { archive: typeof ARCHIVE } => {
      signalWorker("SIGKILL");
      return { archive: ARCHIVE };
    };
    const repository = { archive: () => ({ run }), confirm: () => Promise.resolve() };
    const context = { member: { state }, archive: ARCHIVE, repository, signal: new AbortController().signal };
    const task = { kind: "test", backup: null, isScheduled: true } as TestTask;

    const error = await assertRejects(() => testRestore(context as unknown as JobContext, task), Error, "SIGKILL");

    assert(!(error instanceof TestRestoreFailure));
  }));

Deno.test("a long task may run for any time, but a worker that is frozen for three minutes is killed", async () => {
  const clock = manualClock();
  await withWorker(async ({ run, backUp, signalWorker }) => {
    // Each of the task's two callbacks takes two minutes.
    const currentArchive = (): Promise<typeof ARCHIVE> => {
      clock.pass(2 * MINUTE_MS);
      return Promise.resolve(ARCHIVE);
    };
    assertEquals([await run("find_defects", { currentArchive }), clock.nowMs()], [[], 4 * MINUTE_MS]);

    const stop = (): Promise<typeof BACKUP_END> => {
      signalWorker("SIGSTOP");
      clock.pass(3 * MINUTE_MS);
      return Promise.resolve(BACKUP_END);
    };
    await assertRejects(() => backUp(stop), Error, "SIGKILL");
  }, clock);
});

Deno.test("an audit in a worker repairs WAL with the bytes that its parent reads, and logs through the parent", () =>
  withWorker(async ({ root, store, run }) => {
    await createArchiveMetadata(store, ARCHIVE);
    for (const backup of ARCHIVE.backups) await addSampleBackup(store, ARCHIVE, backup);
    await Deno.writeTextFile(join(root, "a/base/0/stranger"), "");
    const discard = (bytes: Uint8Array): number => bytes.length;
    const output = { write: (bytes: Uint8Array) => Promise.resolve(discard(bytes)), writeSync: discard };
    const logging = configureLogging({ level: "info", format: "text", node: { id: 1, name: "node1" }, output });
    await using stack = new AsyncDisposableStack();
    stack.defer(() => logging.dispose());

    const wal = new Uint8Array(ARCHIVE.position.lsn).fill(7);
    const readWal = (): Promise<Bytes> => Promise.resolve(wal);
    const result = await run("audit", { archive: ARCHIVE, readWal, depth: "full" });
    assertEquals(result, { missing: [], reuploaded: [{ fromLsn: 0, toLsn: wal.length }] });
    const [key = ""] = await listWalKeys(join(root, "a"));
    assertEquals(await store.read(key), wal);
    assert(logging.recent().some(({ message }) => message.includes(REPOSITORY.foreignObject)));
  }));

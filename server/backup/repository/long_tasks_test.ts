// Tests long tasks (backups, audits and test restores) in a real worker process, which calls back into its parent.
// A backup is stored as numbered parts with the files' data, and then a manifest that lists the files.

import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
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
/** The archive "a", which is the repository's folder for one cluster. It lists the backup 0. */
const ARCHIVE = sampleArchive();
/** What pg_backup_stop() returns. The values are arbitrary. */
const BACKUP_END = { endLsn: 2, endedAtMs: 3, hasChangedDatabases: false, label: "label" };
const MINUTE_MS = 60_000;
/** A part's name is its number, as eight hexadecimal digits. */
const FIRST_PART = "00000000";

interface WorkerFixture {
  readonly root: string;
  /** The archive, as this process reads it. */
  readonly store: ObjectStore;
  /** Runs a task in a worker. It fails if this process touches the repository instead. */
  readonly run: RunLongTask;
  /** Backs up the files a and b as backup 1. The worker calls `atStop` back where it would call pg_backup_stop(). */
  backUp(atStop?: () => unknown): Promise<{ readonly manifestDigest: string }>;
  cancel(reason: Error): void;
  /** Retires the current key in favor of a new one. */
  rotateKey(): void;
  signalWorker(signal: Deno.Signal): void;
  workerEnded(): Promise<void>;
  /** The bytes that the worker has reported as written. */
  storedBytes(): number;
}

Deno.test("a worker stores a backup with its manifest", () =>
  withWorker(async ({ store, backUp }) => {
    const { manifestDigest } = await backUp();

    const manifest = await readManifest(store, { id: "1", manifestDigest });
    assertEquals(manifest.files.map(({ path }) => path).sort(), ["a", "b"]);
    assertEquals(manifest.label, BACKUP_END.label);
  }));

Deno.test("a worker reports the bytes that it has written", () =>
  withWorker(async ({ root, backUp, storedBytes }) => {
    await backUp();

    const folder = join(root, "a/base/1");
    const sizes = (await listNames(folder)).map((name) => Deno.statSync(join(folder, name)).size);
    assertEquals(sizes.length, 3, "one part and two copies of the manifest");
    assertEquals(storedBytes(), sizes.reduce((sum, size) => sum + size));
  }));

Deno.test("a long task uses a key that was rotated while it ran", () =>
  withWorker(async ({ store, backUp, rotateKey }) => {
    const { manifestDigest } = await backUp(rotateKey);

    // This read would reject a manifest with the retired key.
    const manifest = await readManifest(store, { id: "1", manifestDigest });
    assertEquals(manifest.label, BACKUP_END.label);
  }));

Deno.test("a task fails with the error of its callback, including its class", () =>
  withWorker(async ({ backUp }) => {
    const fail = (): Promise<never> => Promise.reject(new ArchiveDamage("Rotten"));

    await assertRejects(() => backUp(fail), ArchiveDamage, "Rotten");
  }));

Deno.test("a cancelled backup fails before it stores a manifest", () =>
  withWorker(async ({ store, backUp, cancel }) => {
    const backup = backUp(() => cancel(new Error("The primary has changed")));

    await assertRejects(() => backup, Error, "The primary has changed");
    assertEquals(await store.list("base/1"), [FIRST_PART]);
  }));

Deno.test("a task whose worker is killed fails only after its pending callbacks have returned", () =>
  withWorker(async ({ backUp, signalWorker, workerEnded }) => {
    let hasCallbackReturned = false;

    const backup = backUp(async () => {
      signalWorker("SIGKILL");
      await workerEnded();
      // Give the task's promise a turn of the event loop in which to settle too early.
      await Deno.stat("/");
      hasCallbackReturned = true;
    });

    await assertRejects(() => backup, Error, "SIGKILL");
    assert(hasCallbackReturned);
  }));

/** The context of a job that runs its task with `run`. The worker triggers `onBegin` by asking for the state. */
function jobContext(run: RunLongTask, onBegin: () => void): JobContext {
  const state = (): { archive: typeof ARCHIVE } => {
    onBegin();
    return { archive: ARCHIVE };
  };
  const repository = { archive: () => ({ run }), confirm: () => Promise.resolve() };
  return {
    member: { state },
    archive: ARCHIVE,
    repository,
    signal: new AbortController().signal,
  } as unknown as JobContext;
}

Deno.test("a test restore whose worker is killed does not blame the backups", () =>
  withWorker(async ({ run, signalWorker }) => {
    const context = jobContext(run, () => signalWorker("SIGKILL"));
    const task = { kind: "test", backup: null, isScheduled: true } as TestTask;

    const error = await assertRejects(() => testRestore(context, task), Error, "SIGKILL");

    // This class of error would mean that a backup could not be restored.
    assert(!(error instanceof TestRestoreFailure));
  }));

Deno.test("a long task may take more than three minutes while its worker responds", async () => {
  const clock = manualClock();
  await withWorker(async ({ run }) => {
    // The task makes this callback twice.
    const currentArchive = (): Promise<typeof ARCHIVE> => {
      clock.pass(2 * MINUTE_MS);
      return Promise.resolve(ARCHIVE);
    };

    const defects = await run("find_defects", { currentArchive });

    assertEquals(defects, []);
    assertEquals(clock.nowMs(), 2 * 2 * MINUTE_MS);
  }, clock);
});

Deno.test("a worker that is frozen for three minutes is killed", async () => {
  const clock = manualClock();
  await withWorker(async ({ backUp, signalWorker }) => {
    const backup = backUp(() => {
      signalWorker("SIGSTOP");
      clock.pass(3 * MINUTE_MS);
    });

    await assertRejects(() => backup, Error, "SIGKILL");
  }, clock);
});

// An audit checks the archive, and uploads missing WAL again if the node still has it.

/** All WAL of the archive, as the parent reads it from pg_wal. The content is arbitrary. */
const WAL = new Uint8Array(ARCHIVE.position.lsn).fill(7);
const FULL_AUDIT = { archive: ARCHIVE, readWal: (): Promise<Bytes> => Promise.resolve(WAL), depth: "full" } as const;

async function addArchiveWithoutWal(store: ObjectStore): Promise<void> {
  await createArchiveMetadata(store, ARCHIVE);
  for (const backup of ARCHIVE.backups) await addSampleBackup(store, ARCHIVE, backup);
}

Deno.test("an audit in a worker repairs WAL with the bytes that its parent reads", () =>
  withWorker(async ({ root, store, run }) => {
    await addArchiveWithoutWal(store);

    const result = await run("audit", FULL_AUDIT);

    assertEquals(result, { missing: [], reuploaded: [{ fromLsn: 0, toLsn: WAL.length }] });
    const [key = ""] = await listWalKeys(join(root, "a"));
    assertEquals(await store.read(key), WAL);
  }));

/** Returns the messages that this process logs during an action, without printing them. */
async function loggedDuring(action: () => Promise<unknown>): Promise<string> {
  const discard = (bytes: Uint8Array): number => bytes.length;
  const output = { write: (bytes: Uint8Array) => Promise.resolve(discard(bytes)), writeSync: discard };
  const logging = configureLogging({ level: "info", format: "text", node: { id: 1, name: "node1" }, output });
  try {
    await action();
    return logging.recent().map(({ message }) => message).join("\n");
  } finally {
    await logging.dispose();
  }
}

Deno.test("a worker logs through its parent", () =>
  withWorker(async ({ root, store, run }) => {
    await addArchiveWithoutWal(store);
    // The worker logs a warning about a file that pgraft has not created.
    await Deno.writeTextFile(join(root, "a/base/0/stranger"), "");

    const log = await loggedDuring(() => run("audit", FULL_AUDIT));

    assertStringIncludes(log, REPOSITORY.foreignObject);
  }));

/** Runs a test with a pool of one worker, an empty repository in `root`, and a data directory with two files. */
async function withWorker(test: (fixture: WorkerFixture) => Promise<void>, clock?: Clock): Promise<void> {
  const root = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(root, { recursive: true }));
  const dataDir = join(root, "data");
  const pidFile = join(root, "pid");
  // This file marks the directory as a repository.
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
  const { run } = pool.storeFor(
    { create: refuse, read: refuse, list: refuse, remove: refuse },
    {
      archive: ARCHIVE.id,
      protection: () => protection,
      retry: { signal: cancellation.signal, onProgress: () => {} },
      onStored: (bytes) => storedBytes += bytes,
    },
  );
  const source = { id: "1", dataDir, secretPaths: [], parent: null, maxRate: 0, major: 18, superuser: "postgres" };
  const server = { config: null, startLsn: 1, hasChecksums: false, databases: {}, databaseNames: {} };
  await test({
    root,
    store: storeOfArchive(withEncoding(createDirectoryStore(root, signal), encoding), ARCHIVE.id),
    run,
    backUp(atStop): ReturnType<WorkerFixture["backUp"]> {
      const stop = async (): Promise<typeof BACKUP_END> => {
        await atStop?.();
        return BACKUP_END;
      };
      return run("store_backup_files", { ...source, ...server, stop });
    },
    cancel: (reason) => cancellation.abort(reason),
    rotateKey: () => protection = { ...protection, keys: [...protection.keys, generateBackupKey()] },
    signalWorker: (name) => sendSignal(Number(Deno.readTextFileSync(pidFile)), name),
    workerEnded: () => pool.ended(),
    storedBytes: () => storedBytes,
  });
}

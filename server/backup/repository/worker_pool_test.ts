// A worker pool reads and writes backup objects in worker processes. Its parent takes over if no worker can start.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { ArchiveDamage, readObject, storeOfArchive } from "../../../pg/backup/archive/mod.ts";
import { type FileRange, runDataTask } from "../../../pg/backup/postgres/mod.ts";
import { RUN_PGRAFT } from "../../../tests/kits/nodes/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { createDirectoryStore } from "../storage/directory.ts";
import { generateBackupKey } from "../key_files.ts";
import { withEncoding } from "./encoding.ts";
import { Envelopes, type Protection } from "./envelope.ts";
import { WorkerPool } from "./worker_pool.ts";

const SETTINGS = { compress: true, workers: 1 } as NodeConfig["backup"];
const PROTECTION: Protection = { keys: [generateBackupKey()], encrypts: true, waivers: null };
const MB = 1024 * 1024;

/** Runs pgraft from its sources. */
const WORKER_COMMAND = [Deno.execPath(), ...RUN_PGRAFT];
const FAILING_COMMAND = ["false"];
const { signal } = new AbortController();

interface PoolFixture {
  readonly root: string;
  /** The pool's store for one archive. */
  readonly store: ReturnType<WorkerPool["storeFor"]>;
  /** How many bytes each process has written. */
  readonly storedBytes: { byParent: number; byWorker: number };
}

/** Runs a test with a pool that starts its workers with `command`, and writes to an empty repository. */
async function withPool(command: string[], run: (fixture: PoolFixture) => Promise<void>): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const root = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  // This file marks the directory as a repository.
  await Deno.writeTextFile(join(root, "pgraft-target.json"), "");
  const pool = new WorkerPool(root, SETTINGS, signal, command);
  stack.defer(() => pool.ended());
  stack.defer(pool.close);

  const storedBytes = { byParent: 0, byWorker: 0 };
  const encoding = { compress: true, envelopes: new Envelopes(() => PROTECTION) };
  const parentStore = withEncoding(
    createDirectoryStore(root, signal),
    encoding,
    (bytes) => storedBytes.byParent += bytes,
  );
  const store = pool.storeFor(storeOfArchive(parentStore, "a"), {
    archive: "a",
    protection: () => PROTECTION,
    retry: null,
    onStored: (bytes) => storedBytes.byWorker += bytes,
  });
  await run({ root, store, storedBytes });
}

/** Mostly zeros, which compress well. The other bytes depend on their offset, so that they show any shift. */
function sampleContent(size: number): Uint8Array<ArrayBuffer> {
  const content = new Uint8Array(size);
  for (let offset = 0; offset < size; offset += 1000) content[offset] = offset % 251;
  return content;
}

/** Backs up as much of the ranges as fits into one part, and unpacks it in `root`/copy. Returns what did not fit. */
async function copyThroughPart(
  { root, store }: PoolFixture,
  key: string,
  ranges: readonly FileRange[],
): Promise<readonly FileRange[]> {
  const copy = join(root, "copy");
  await Deno.mkdir(copy, { recursive: true });
  const task = { kind: "store", key, dataDir: root, ranges, sinceLsn: 0, checkedLsn: null } as const;
  const { rest } = await runDataTask(store, task, signal);
  await runDataTask(store, { kind: "unpack", key, dataDir: copy, isDurable: false, shrunk: [] }, signal);
  return rest;
}

/** Asserts that only one of the processes has written anything. */
function assertStoredOnly({ storedBytes }: PoolFixture, writer: keyof PoolFixture["storedBytes"]): void {
  const writers = Object.entries(storedBytes).filter(([_name, bytes]) => bytes > 0).map(([name]) => name);
  assertEquals(writers, [writer]);
}

const RUNNERS = [
  { name: "a worker", command: WORKER_COMMAND, writer: "byWorker" },
  { name: "the parent, if no worker starts,", command: FAILING_COMMAND, writer: "byParent" },
] as const;

for (const { name, command, writer } of RUNNERS) {
  Deno.test(`${name} stores a WAL object that reads back the same`, () =>
    withPool(command, async (pool) => {
      // A smaller object would not be sent to a worker.
      const content = sampleContent(MB);

      const result = await pool.store.create("wal/1", content);

      assertEquals(result, "created");
      assert(Buffer.from(content).equals(await readObject(pool.store, "wal/1")));
      assertStoredOnly(pool, writer);
    }));

  Deno.test(`${name} reads a missing object as null`, () =>
    withPool(command, async ({ store }) => {
      assertEquals(await store.read("wal/2"), null);
    }));

  Deno.test(`${name} fails the check of a missing part as damage`, () =>
    withPool(command, async ({ store }) => {
      await assertRejects(() => runDataTask(store, { kind: "check_object", key: "base/2" }, signal), ArchiveDamage);
    }));

  Deno.test(`${name} backs up files that have changed since they were listed`, () =>
    withPool(command, async (pool) => {
      // Both were listed as empty. One has grown beyond the 16 MB that a part can hold, and the other is gone.
      const listed = ["grown", "gone"].map((path) => ({ path, offset: 0, end: null, knownBytes: 0 }));
      const content = sampleContent(18 * MB);
      await Deno.writeFile(join(pool.root, "grown"), content);

      const restAfterFirst = await copyThroughPart(pool, "base/0", listed);
      const restAfterSecond = await copyThroughPart(pool, "base/1", restAfterFirst);

      assertEquals(restAfterSecond, []);
      assertEquals(await listNames(join(pool.root, "copy")), ["grown"]);
      assert(Buffer.from(content).equals(await Deno.readFile(join(pool.root, "copy/grown"))));
      assertStoredOnly(pool, writer);
    }));
}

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

const COMMANDS = { "a worker process": [Deno.execPath(), ...RUN_PGRAFT], "the parent, if no worker starts": ["false"] };

for (const [who, command] of Object.entries(COMMANDS)) {
  Deno.test(`a worker pool's tasks are run by ${who}`, async () => {
    const root = await Deno.makeTempDir();
    await using stack = new AsyncDisposableStack();
    stack.defer(() => Deno.remove(root, { recursive: true }));
    const { signal } = new AbortController();
    await Deno.writeTextFile(`${root}/pgraft-target.json`, "");
    const pool = new WorkerPool(root, SETTINGS, signal, command);
    stack.defer(() => pool.ended());
    stack.defer(pool.close);

    let [storedByParent, storedByWorker] = [0, 0];
    const encoding = { compress: true, envelopes: new Envelopes(() => PROTECTION) };
    const parentStore = withEncoding(createDirectoryStore(root, signal), encoding, (bytes) => storedByParent += bytes);
    const store = pool.storeFor(storeOfArchive(parentStore, "a"), {
      archive: "a",
      protection: () => PROTECTION,
      retry: null,
      onStored: (bytes) => storedByWorker += bytes,
    });

    const content = new Uint8Array(18 * MB);
    for (let offset = 0; offset < content.length; offset += 1000) content[offset] = offset % 251;

    // WAL objects round-trip.
    assertEquals(await store.create("wal/1", content.subarray(0, MB)), "created");
    assert(Buffer.from(content.subarray(0, MB)).equals(await readObject(store, "wal/1")));
    assertEquals(await store.read("wal/2"), null);

    // The file has grown since it was listed, and no longer fits into one part.
    const copy = join(root, "copy");
    await Deno.mkdir(copy);
    await Deno.writeFile(join(root, "file"), content);
    let ranges: readonly FileRange[] = ["file", "gone"].map((path) => ({ path, offset: 0, end: null, knownBytes: 0 }));
    for (const key of ["base/0", "base/1"]) {
      const task = { kind: "store", key, dataDir: root, ranges, sinceLsn: 0, checkedLsn: null } as const;
      ranges = (await runDataTask(store, task, signal)).rest;
      await runDataTask(store, { kind: "unpack", key, dataDir: copy, isDurable: false, shrunk: [] }, signal);
    }
    assertEquals([ranges, await listNames(copy)], [[], ["file"]]);
    assert(Buffer.from(content).equals(await Deno.readFile(join(copy, "file"))));

    await assertRejects(() => runDataTask(store, { kind: "check_object", key: "base/2" }, signal), ArchiveDamage);

    const hasWorker = command.length > 1;
    assertEquals([storedByWorker > 0, storedByParent > 0], [hasWorker, !hasWorker]);
  });
}

// Whoever can write to a repository controls the names and sizes of its objects. These tests check that pgraft does
// not trust them.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { ArchiveDamage } from "../../../pg/backup/archive/mod.ts";
import { removeBackupObjects } from "../../../pg/backup/archive/cleanup.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { maxBytesOf } from "./object_names.ts";
import { accessRepository, type RepositoryAccess } from "../repository/repository.ts";

const MB = 1024 ** 2;
/** Names that pgraft never creates, most of which are dangerous in a path, a URL or a terminal. */
const FOREIGN = ["..\\[:local,ssh='touch x':]", "notes.txt", "a b", "%2e%2e", "x?y", "\u001b[2J"];

async function withRepository(run: (access: RepositoryAccess, root: string) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    await Deno.writeTextFile(join(root, "pgraft-target.json"), "{}");
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await run(access, root);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

Deno.test("a foreign object is neither listed nor removed with the backup in its folder", () =>
  withRepository(async ({ raw }, root) => {
    const folder = "base/20270131-020000";
    await raw.create(`${folder}/manifest`, Uint8Array.of(1));

    for (const name of FOREIGN) await Deno.writeTextFile(join(root, folder, name), "");
    assertEquals(await raw.list(folder), ["manifest"]);

    await removeBackupObjects(raw, "20270131-020000");
    const remaining = await Array.fromAsync(Deno.readDir(join(root, folder)), ({ name }) => name);
    assertEquals(remaining.toSorted(), FOREIGN.toSorted());
  }));

Deno.test("a key with unsafe characters or path segments is rejected", () =>
  withRepository(async ({ raw }) => {
    for (const key of ["a/../../etc/passwd", "/etc/passwd", "a\\b", "a/[x]", "a//b", ""]) {
      for (const call of [raw.read, raw.list, raw.remove]) await assertRejects(() => call(key), ArchiveDamage);
    }
  }));

Deno.test("an oversized object is rejected as damaged", () =>
  withRepository(async ({ raw }, root) => {
    await Deno.truncate(join(root, "pgraft-target.json"), 600 * MB);
    await assertRejects(() => raw.read("pgraft-target.json"), ArchiveDamage, REPOSITORY.objectTooLarge);
  }));

Deno.test("maxBytesOf() derives a WAL object's size limit from the LSN range in its key, up to a maximum", () => {
  assertEquals(maxBytesOf("a/wal/1/0000000001000000-0000000002000000-0000000000000000-5"), 17 * MB);
  assertEquals(maxBytesOf("a/wal/1/0000000000000000-7000000000000000-0000000000000000-5"), 80 * MB);
});

Deno.test("a read does not block on a FIFO that replaces an object", () =>
  withRepository(async ({ raw }, root) => {
    // With a trap, the shell waits for its current command, which could otherwise create a file during the cleanup.
    const swap = `trap exit TERM; mkfifo pipe; echo a >file
      while :; do for one in pipe file; do ln $one next; mv next 0; done; done`;
    await using swapping = new Deno.Command("sh", { args: ["-c", swap], cwd: root, stderr: "null" }).spawn();

    for (let reads = 0; reads < 3000; reads++) {
      await raw.read("0").catch((error) => assertMatch(error.message, /not a regular file/));
    }

    swapping.kill();
  }));

/**
 * A mutation test patches a bug into the source, and expects a simulator to find it. These tests check only that the
 * patches are still valid.
 *
 * @module
 */
import { assertEquals, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { ARCHIVE_BUGS } from "./archive.ts";
import { patchedFiles } from "./patch.ts";
import { PG_BUGS } from "./pg.ts";
import { RAFT_BUGS } from "./raft.ts";
import { SEARCH_BUGS } from "./search.ts";
import { STAND_BUGS } from "./stand.ts";

const BUGS = [...RAFT_BUGS, ...PG_BUGS, ...ARCHIVE_BUGS, ...SEARCH_BUGS];

function readFile(file: string): Promise<string> {
  return Deno.readTextFile(join(REPOSITORY_ROOT, file));
}

Deno.test("every mutation still applies to the current source", async () => {
  assertGreaterOrEqual(RAFT_BUGS.length, 25);
  assertGreaterOrEqual(PG_BUGS.length, 20);

  for (const bug of [...BUGS, ...STAND_BUGS]) {
    for (const [file, text] of await patchedFiles(bug, readFile)) {
      assertEquals(text === await readFile(file), false, bug.name);
    }
  }
});

Deno.test("every mutation has a unique name", () => {
  const names = BUGS.map(({ name }) => name);
  assertEquals(names, [...new Set(names)]);
});

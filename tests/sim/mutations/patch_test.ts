/**
 * A mutation test patches a bug into the source, and expects a simulator to find it. These tests check only that the
 * patches are still valid.
 *
 * @module
 */
import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { ARCHIVE_BUGS } from "./archive.ts";
import { patchedFiles } from "./patch.ts";
import { PG_BUGS } from "./pg.ts";
import { RAFT_BUGS } from "./raft.ts";
import { SEARCH_BUGS } from "./search.ts";
import { STAND_BUGS } from "./stand.ts";

/** The bugs of the simulators. `STAND_BUGS` are for a local cluster of real processes instead. */
const SIMULATOR_BUGS = [...RAFT_BUGS, ...PG_BUGS, ...ARCHIVE_BUGS, ...SEARCH_BUGS];

function readFile(file: string): Promise<string> {
  return Deno.readTextFile(join(REPOSITORY_ROOT, file));
}

Deno.test("the Raft and failover simulators each have a broad list of bugs", () => {
  assertGreaterOrEqual(RAFT_BUGS.length, 25);
  assertGreaterOrEqual(PG_BUGS.length, 20);
});

Deno.test("every bug's patch still changes the current source", async () => {
  for (const bug of [...SIMULATOR_BUGS, ...STAND_BUGS]) {
    const files = await patchedFiles(bug, readFile);

    for (const [file, patched] of files) {
      assert(patched !== await readFile(file), `${bug.name} leaves ${file} as it is`);
    }
  }
});

Deno.test("every bug of the simulators has a unique name", () => {
  const names = SIMULATOR_BUGS.map(({ name }) => name);

  assertEquals(names, [...new Set(names)]);
});

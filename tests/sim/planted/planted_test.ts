import {
  assertEquals,
  assertGreaterOrEqual,
  assertStringIncludes,
} from "@std/assert";
import { join } from "node:path";
import { ARCHIVE_BUGS } from "./archive.ts";
import { patchedFiles, type PlantedBug } from "./patch.ts";
import { PG_BUGS } from "./pg.ts";
import { RAFT_BUGS } from "./raft.ts";
import { STAND_BUGS } from "./stand.ts";
import { tryBug } from "./trial.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const BUGS = [...RAFT_BUGS, ...PG_BUGS, ...ARCHIVE_BUGS];
/** One of each kind, caught by their first seeds; `deno task sim --planted` tries them all. */
const CHEAP = [
  "vote_said_before_durable",
  "read_before_own_commit",
  "sessions_ignored",
  "pg_unsealed_counted",
  "archive_needed_segment_expires",
];

function readFile(file: string): Promise<string> {
  return Deno.readTextFile(join(REPOSITORY_ROOT, file));
}

function bugNamed(name: string): PlantedBug {
  const bug = BUGS.find((each) => each.name === name);
  if (!bug) throw new Error(`No planted bug is called ${name}`);
  return bug;
}

Deno.test("every planted bug changes the tree as it is now", async () => {
  assertGreaterOrEqual(RAFT_BUGS.length, 25);
  assertGreaterOrEqual(PG_BUGS.length, 20);
  for (const bug of [...BUGS, ...STAND_BUGS]) {
    for (const [file, text] of await patchedFiles(bug, readFile)) {
      assertEquals(text === await readFile(file), false, bug.name);
    }
  }
});

Deno.test("every planted bug has a name of its own", () => {
  const names = BUGS.map(({ name }) => name);
  assertEquals(names, [...new Set(names)]);
});

for (const name of CHEAP) {
  Deno.test(`the simulator catches ${name}`, async () => {
    const { seed, said } = await tryBug(REPOSITORY_ROOT, bugNamed(name));
    assertEquals(seed === null ? said : "caught", "caught");
  });
}

Deno.test("the simulator finds nothing where nothing is planted", async () => {
  const harmless = {
    ...bugNamed("sessions_ignored"),
    edits: [],
    seeds: 3,
  };
  const { seed, said } = await tryBug(REPOSITORY_ROOT, harmless);
  assertEquals(seed, null);
  assertStringIncludes(said, "3 runs, 0 failed");
});

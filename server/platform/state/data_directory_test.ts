// A node's directory has a `format` file with the feature level that is needed to read it.
import { assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { NEWEST_LEVEL } from "./level.ts";
import { markDirectory, refuseOtherFormat } from "./data_directory.ts";

const FORMAT_FILE_DAMAGED = "is missing or corrupted";

type Files = Readonly<Record<string, string>>;

async function withFiles(files: Files, run: (directory: string) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-format-" });
  try {
    for (const [name, text] of Object.entries(files)) {
      await Deno.mkdir(dirname(join(directory, name)), { recursive: true });
      await Deno.writeTextFile(join(directory, name), text);
    }
    await run(directory);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

const REFUSED: readonly [what: string, files: Files, message: string][] = [
  ["a Raft log but no format file", { "raft/1.log": "" }, FORMAT_FILE_DAMAGED],
  ["agent state but no format file", { "ha/agent.json": "{}" }, FORMAT_FILE_DAMAGED],
  ["a damaged format file", { format: "" }, FORMAT_FILE_DAMAGED],
  ["a higher level", { format: "level 1000 since 7.1.0\n" }, "requires pgraft 7.1.0 or later"],
];

for (const [what, files, message] of REFUSED) {
  Deno.test(`a data directory with ${what} is rejected`, () =>
    withFiles(files, async (directory) => {
      await assertRejects(() => markDirectory(directory), Error, message);
      await assertRejects(() => refuseOtherFormat(directory), Error, message);
    }));
}

Deno.test("a new data directory is marked with a level that never decreases", () =>
  withFiles({ "node.crt": "", "raft/lost+found/x": "" }, async (directory) => {
    await markDirectory(directory);
    await Deno.writeTextFile(join(directory, "raft", "1.log"), "");
    assertEquals(await refuseOtherFormat(directory), 0);

    await markDirectory(directory, NEWEST_LEVEL);
    await markDirectory(directory);
    assertEquals(await refuseOtherFormat(directory), NEWEST_LEVEL.level);
  }));

import { assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { FORMAT_VERSION } from "../../../raft/log/mod.ts";
import { markDirectory, refuseOtherFormat } from "./data_directory.ts";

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

const REFUSED: readonly [what: string, files: Files, says: string][] = [
  ["a log without a number", { "raft/1.log": "" }, "an earlier commit"],
  ["an agent without a number", { "ha/agent.json": "{}" }, "an earlier commit"],
  ["a lower number", { format: "1\n" }, "an earlier commit"],
  ["a higher number", { format: `${FORMAT_VERSION + 1}\n` }, "a newer pgraft"],
  ["a damaged number", { format: "" }, "holds no format number"],
];

for (const [what, files, says] of REFUSED) {
  Deno.test(`a data directory with ${what} is refused, and not marked`, () =>
    withFiles(files, async (directory) => {
      await assertRejects(() => markDirectory(directory), Error, says);
      await assertRejects(() => refuseOtherFormat(directory), Error, says);
    }));
}

Deno.test("a new data directory is marked, and accepted with its state from then on", () =>
  withFiles({ "node.crt": "", "raft/lost+found/x": "" }, async (directory) => {
    await markDirectory(directory);
    await Deno.writeTextFile(join(directory, "raft", "1.log"), "");
    await refuseOtherFormat(directory);
    assertEquals(await Deno.readTextFile(join(directory, "format")), `${FORMAT_VERSION}\n`);
  }));

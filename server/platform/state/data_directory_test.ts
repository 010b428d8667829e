// A node's directory has a `format` file with the feature level (the version of the stored formats) that is needed to
// read it. markDirectory() writes that file. refuseOtherFormat() only checks it, and returns the level.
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

/** Asserts that both functions reject the directory. */
async function assertDirectoryRejected(directory: string, message: string): Promise<void> {
  await assertRejects(() => markDirectory(directory), Error, message);
  await assertRejects(() => refuseOtherFormat(directory), Error, message);
}

Deno.test("a directory with a Raft log but no format file is rejected", () =>
  withFiles({ "raft/1.log": "" }, (directory) => assertDirectoryRejected(directory, FORMAT_FILE_DAMAGED)));

Deno.test("a directory with failover state but no format file is rejected", () =>
  withFiles({ "ha/agent.json": "{}" }, (directory) => assertDirectoryRejected(directory, FORMAT_FILE_DAMAGED)));

Deno.test("a directory with an empty format file is rejected", () =>
  withFiles({ format: "" }, (directory) => assertDirectoryRejected(directory, FORMAT_FILE_DAMAGED)));

Deno.test("a directory of a future level is rejected with the version that it requires", () =>
  withFiles(
    { format: "level 1000 since 7.1.0\n" },
    (directory) => assertDirectoryRejected(directory, "requires pgraft 7.1.0 or later"),
  ));

Deno.test("markDirectory() gives level 0 to a directory that has files but no state yet", () =>
  withFiles({ "node.crt": "", "raft/lost+found/x": "" }, async (directory) => {
    await markDirectory(directory);

    // Without a format file, a Raft log would get the directory rejected.
    await Deno.writeTextFile(join(directory, "raft", "1.log"), "");
    assertEquals(await refuseOtherFormat(directory), 0);
  }));

Deno.test("markDirectory() never lowers the level", () =>
  withFiles({}, async (directory) => {
    await markDirectory(directory);
    await markDirectory(directory, NEWEST_LEVEL);

    await markDirectory(directory);

    assertEquals(await refuseOtherFormat(directory), NEWEST_LEVEL.level);
  }));

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "./private_file.ts";

Deno.test("writePrivateFile() writes all where the disk takes a part at a time", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-private-" });
  const { write } = Deno.FsFile.prototype;
  // As a disk does that is nearly full.
  Deno.FsFile.prototype.write = function (data): Promise<number> {
    return write.call(this, data.subarray(0, 7));
  };
  try {
    const path = join(directory, "agent.json");
    const text = '{"version":1,"pledge":7}';
    await writePrivateFile(path, text);
    assertEquals(await readTextFileIfExists(path), text);
  } finally {
    Deno.FsFile.prototype.write = write;
    await Deno.remove(directory, { recursive: true });
  }
});

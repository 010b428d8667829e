import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, readTextFileIfExists, removeIfExists, writePrivateFile } from "./files.ts";

Deno.test("writePrivateFile() writes everything despite short writes", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-private-" });
  const { write } = Deno.FsFile.prototype;
  // Simulate the short writes of a nearly full disk.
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

Deno.test("the file helpers tolerate a missing path, but throw on other failures", async () => {
  const root = await Deno.makeTempDir();
  try {
    await writePrivateFile(`${root}/b`, Uint8Array.of(66));
    await Deno.symlink("nowhere", `${root}/a`);

    assertEquals(await listNames(root), ["a", "b"]);
    assertEquals(await pathExists(`${root}/a`), true);
    assertEquals(await readTextFileIfExists(`${root}/b`), "B");
    for (const path of [`${root}/c`, `${root}/b/c`]) {
      assertEquals(await pathExists(path), false);
      assertEquals(await readTextFileIfExists(path), null);
      await removeIfExists(path);
    }
    await assertRejects(() => readTextFileIfExists(root));
    await assertRejects(() => listNames(`${root}/b`));
  } finally {
    await removeIfExists(root);
  }

  assertEquals(await listNames(root), []);
});

Deno.test("writePrivateFile() runs overlapping writes of one file in the order of the calls", async () => {
  const path = await Deno.makeTempFile();
  try {
    await Promise.all(["first".repeat(100_000), "second", "last"].map((text) => writePrivateFile(path, text)));
    assertEquals(await Deno.readTextFile(path), "last");
  } finally {
    await Deno.remove(path);
  }
});

import { assert, assertEquals, assertRejects } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { listNames, pathExists, readTextFileIfExists, removeIfExists, writePrivateFile } from "./files.ts";

/** Until disposed of, each write to a file stores at most `maxBytes`, as may happen on a nearly full disk. */
function shortenWrites(maxBytes: number): Disposable {
  const { write } = Deno.FsFile.prototype;
  Deno.FsFile.prototype.write = function (data): Promise<number> {
    return write.call(this, data.subarray(0, maxBytes));
  };
  return { [Symbol.dispose]: () => Deno.FsFile.prototype.write = write };
}

/** Runs a test in a temporary directory that holds "file", with the text "content", and "dangling-link". */
function withSampleDirectory(run: (root: string) => Promise<void>): Promise<void> {
  return withTempDirectory(async (root) => {
    await writePrivateFile(`${root}/file`, new TextEncoder().encode("content"));
    await Deno.symlink("nowhere", `${root}/dangling-link`);
    await run(root);
  });
}

Deno.test("writePrivateFile() writes everything despite short writes", () =>
  withTempDirectory(async (root) => {
    using _shortWrites = shortenWrites(7);
    const text = "This text needs several writes";

    await writePrivateFile(`${root}/file`, text);

    assertEquals(await Deno.readTextFile(`${root}/file`), text);
  }));

Deno.test("writePrivateFile() runs overlapping writes of one file in the order of the calls", () =>
  withSampleDirectory(async (root) => {
    const path = `${root}/file`;
    const slowToWrite = "first".repeat(100_000);

    await Promise.all([
      writePrivateFile(path, slowToWrite),
      writePrivateFile(path, "second"),
      writePrivateFile(path, "last"),
    ]);

    assertEquals(await Deno.readTextFile(path), "last");
  }));

Deno.test("listNames() returns the sorted names in a directory", () =>
  withSampleDirectory(async (root) => {
    assertEquals(await listNames(root), ["dangling-link", "file"]);
  }));

Deno.test("listNames() returns no names for a missing directory", () =>
  withSampleDirectory(async (root) => {
    assertEquals(await listNames(`${root}/missing`), []);
  }));

Deno.test("listNames() rejects a file", () =>
  withSampleDirectory(async (root) => {
    await assertRejects(() => listNames(`${root}/file`));
  }));

Deno.test("pathExists() is true for a dangling link", () =>
  withSampleDirectory(async (root) => {
    assert(await pathExists(`${root}/dangling-link`));
  }));

Deno.test("pathExists() is false for a missing path", () =>
  withSampleDirectory(async (root) => {
    assert(!await pathExists(`${root}/missing`));
    assert(!await pathExists(`${root}/file/below-a-file`));
  }));

Deno.test("readTextFileIfExists() reads a file", () =>
  withSampleDirectory(async (root) => {
    assertEquals(await readTextFileIfExists(`${root}/file`), "content");
  }));

Deno.test("readTextFileIfExists() returns null for a missing path", () =>
  withSampleDirectory(async (root) => {
    assertEquals(await readTextFileIfExists(`${root}/missing`), null);
    assertEquals(await readTextFileIfExists(`${root}/file/below-a-file`), null);
  }));

Deno.test("readTextFileIfExists() rejects a directory", () =>
  withSampleDirectory(async (root) => {
    await assertRejects(() => readTextFileIfExists(root));
  }));

Deno.test("removeIfExists() removes a directory with its contents", () =>
  withTempDirectory(async (root) => {
    await Deno.mkdir(`${root}/directory`);
    await Deno.writeTextFile(`${root}/directory/file`, "content");

    await removeIfExists(`${root}/directory`);

    assertEquals(await listNames(root), []);
  }));

Deno.test("removeIfExists() does not throw for a missing path", () =>
  withSampleDirectory(async (root) => {
    await removeIfExists(`${root}/missing`);
    await removeIfExists(`${root}/file/below-a-file`);
  }));

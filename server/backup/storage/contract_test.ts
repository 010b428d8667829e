import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { checkStoreContract } from "../../../tests/kits/server/store/mod.ts";
import { createDirectoryStore } from "./directory.ts";

const { signal } = new AbortController();

Deno.test("a directory is a backup target", async (t) => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    await checkStoreContract(t, createDirectoryStore(root, signal), (key) => Deno.writeTextFile(join(root, key), ""));
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("a link in a directory target leads no write or removal out of it", async () => {
  const top = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    const [root, outside] = [join(top, "target"), join(top, "outside")];
    for (const path of [root, outside]) await Deno.mkdir(path);
    await Deno.writeTextFile(join(outside, "precious"), "");
    await Deno.symlink(outside, join(root, "base"));
    const store = createDirectoryStore(root, signal);
    for (
      const call of [
        () => store.remove("base/precious"),
        () => store.list("base"),
        () => store.create("base/new/part", new Uint8Array(1)),
      ]
    ) {
      await assertRejects(call, Error, "symbolic link");
    }
    assertEquals((await Array.fromAsync(Deno.readDir(outside))).map(({ name }) => name), ["precious"]);
  } finally {
    await Deno.remove(top, { recursive: true });
  }
});

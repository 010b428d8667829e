import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { checkStoreContract } from "../../../tests/kits/server/store/mod.ts";
import { createDirectoryStore } from "./directory.ts";

const { signal } = new AbortController();

Deno.test("the directory store fulfills the contract of an object store", async (t) => {
  const root = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    // The checks that all stores share: an object is never replaced, one of several concurrent creates wins, a removal
    // frees the key, and a list is sorted and complete. The callback is a fast way to add the files for a long list.
    await checkStoreContract(t, createDirectoryStore(root, signal), (key) => Deno.writeTextFile(join(root, key), ""));
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("the directory store does not follow a symbolic link out of the repository", async () => {
  const top = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    const [root, outside] = [join(top, "target"), join(top, "outside")];
    for (const path of [root, outside]) await Deno.mkdir(path);
    await Deno.writeTextFile(join(outside, "precious"), "");
    await Deno.symlink(outside, join(root, "base"));
    const store = createDirectoryStore(root, signal);

    await assertRejects(() => store.remove("base/precious"), Error, "symbolic link");
    await assertRejects(() => store.list("base"), Error, "symbolic link");
    await assertRejects(() => store.create("base/new/part", new Uint8Array(1)), Error, "symbolic link");

    assertEquals((await Array.fromAsync(Deno.readDir(outside))).map(({ name }) => name), ["precious"]);
  } finally {
    await Deno.remove(top, { recursive: true });
  }
});

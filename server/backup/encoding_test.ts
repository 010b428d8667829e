import { assert, assertEquals, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { type ObjectStore, readObject } from "../../pg/archive/mod.ts";
import { randomObject } from "../../tests/kits/server/store/contract.ts";
import { deriveTargetKey, withEncoding } from "./encoding.ts";

const BLOCK = 512 * 1024;
const { key: KEY, check: CHECK } = await deriveTargetKey("secret", "marker");
const ENCODINGS = [null, KEY].flatMap((key) =>
  [false, true].map((compress) => ({ key, compress }))
);
const TEXT = new TextEncoder().encode("a row ".repeat(12));

/** Returns the last object under any name. */
function oneObject(stored: Uint8Array<ArrayBuffer> | null = null): ObjectStore {
  return {
    create(_key, bytes): Promise<"created"> {
      stored = bytes;
      return Promise.resolve("created");
    },
    read: () => Promise.resolve(stored),
    list: () => Promise.resolve([]),
    remove: () => Promise.resolve(),
  };
}

Deno.test("an object is read as it was stored, whatever compress is by then", async () => {
  const mixed = randomObject(2 * BLOCK + 2).fill(0, BLOCK).subarray(1);
  for (const { key, compress } of ENCODINGS) {
    for (
      const content of [new Uint8Array(), TEXT, new Uint8Array(BLOCK), mixed]
    ) {
      const raw = oneObject();
      const reader = withEncoding(raw, { key, compress: !compress });
      assertEquals(await reader.read("a"), null);
      let size = 0;
      await withEncoding(raw, { key, compress }, (bytes) => size = bytes)
        .create("a", content);
      assertEquals(Buffer.compare(await readObject(reader, "a"), content), 0);
      const stored = Buffer.from(await readObject(raw, "a"));
      assertEquals(stored.length, size);
      if (content === TEXT) assertEquals(stored.includes("a row"), !key);
      if (content === mixed) assertEquals(size < content.length, compress);
    }
  }
});

Deno.test("a changed, cut, lengthened or renamed object is refused", async () => {
  for (const encoding of ENCODINGS) {
    const raw = oneObject();
    await withEncoding(raw, encoding).create("a", TEXT);
    const good = await readObject(raw, "a");
    const damaged = [...good].flatMap((
      byte,
      at,
    ) => [good.with(at, byte ^ 0xff), good.slice(0, at)]);
    for (
      const bytes of [
        ...damaged,
        good.map(() => 0),
        Uint8Array.of(...good, 0),
      ]
    ) {
      await assertRejects(
        () => withEncoding(oneObject(bytes), encoding).read("a"),
        Error,
        "a is damaged",
      );
    }
    await assertRejects(
      () => withEncoding(raw, encoding).read("b"),
      Error,
      "b is damaged",
    );
  }
});

Deno.test("another secret or marker gives a key that reads nothing", async () => {
  const raw = oneObject();
  await withEncoding(raw, { key: KEY, compress: true }).create("a", TEXT);
  for (
    const { key, check } of [
      await deriveTargetKey("other", "marker"),
      await deriveTargetKey("secret", "other"),
    ]
  ) {
    assert(check !== CHECK);
    await assertRejects(
      () => withEncoding(raw, { key, compress: true }).read("a"),
      Error,
      "damaged",
    );
  }
});

// Tests how objects are compressed, encrypted and authenticated on their way to the repository.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { messageOf } from "../../../base/mod.ts";
import { type ObjectStore, readObject } from "../../../pg/backup/archive/mod.ts";
import { randomObject } from "../../../tests/kits/server/store/mod.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { generateBackupKey } from "../key_files.ts";
import { type ObjectEncoding, withEncoding } from "./encoding.ts";
import { Envelopes, type Protection } from "./envelope.ts";

const BLOCK_BYTES = 512 * 1024;
const KEY = generateBackupKey();
const ENCODINGS = [false, true].flatMap((encrypts) =>
  [false, true].map((compress) => ({ encrypts, ...encodingOf({ encrypts }), compress }))
);
const TEXT = new TextEncoder().encode("a row ".repeat(12));

function encodingOf(protection: Partial<Protection>): ObjectEncoding {
  return {
    compress: true,
    envelopes: new Envelopes(() => ({ keys: [KEY], encrypts: false, waivers: null, ...protection })),
  };
}

/** A store that returns the last created object under any name. */
function singleObjectStore(stored: Uint8Array<ArrayBuffer> | null = null): ObjectStore {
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

Deno.test("an object round-trips, even if the compress setting has changed since", async () => {
  // Half random and half zeros, across block boundaries, and not at the start of its buffer.
  const mixed = randomObject(2 * BLOCK_BYTES + 2).fill(0, BLOCK_BYTES).subarray(1);
  for (const { encrypts, envelopes, compress } of ENCODINGS) {
    for (const content of [new Uint8Array(), TEXT, new Uint8Array(BLOCK_BYTES), mixed]) {
      const raw = singleObjectStore();
      const reader = withEncoding(raw, { envelopes, compress: !compress });
      assertEquals(await reader.read("a"), null);

      let size = 0;
      await withEncoding(raw, { envelopes, compress }, (bytes) => size = bytes).create("a", content);
      assertEquals(Buffer.compare(await readObject(reader, "a"), content), 0);

      const stored = Buffer.from(await readObject(raw, "a"));
      assertEquals(stored.length, size);
      if (content === TEXT) assertEquals(stored.includes("a row"), !encrypts);
      if (content === mixed) assertEquals(size < content.length, compress);
    }
  }
});

Deno.test("a modified, truncated, extended or renamed object is rejected", async () => {
  for (const encoding of ENCODINGS) {
    const raw = singleObjectStore();
    await withEncoding(raw, encoding).create("a", TEXT);
    const intact = await readObject(raw, "a");

    const flippedOrTruncated = [...intact].flatMap((
      byte,
      offset,
    ) => [intact.with(offset, byte ^ 0xff), intact.slice(0, offset)]);
    const zeroed = intact.map(() => 0);
    const firstBitFlipped = intact.with(0, (intact[0] ?? 0) ^ 1);
    const extended = Uint8Array.of(...intact, 0);
    for (const bytes of [...flippedOrTruncated, zeroed, firstBitFlipped, extended]) {
      const error = await assertRejects(() => withEncoding(singleObjectStore(bytes), encoding).read("a"));
      assertMatch(messageOf(error), /^The object a .*forged/);
    }
    await assertRejects(() => withEncoding(raw, encoding).read("b"), Error, "b is corrupted");
  }
});

Deno.test("only the current key authenticates an object, unless --old-keys or --unverified is given", async () => {
  const other = generateBackupKey();
  const none = { oldKeys: false, unverified: false };
  const [oldKeys, unverified] = [{ ...none, oldKeys: true }, { ...none, unverified: true }];

  // Each object is written with KEY. A reader's last key is its current one. "read" means success.
  const cases: [name: string, encrypts: boolean, reader: ObjectEncoding, expected: RegExp][] = [
    ["a", false, encodingOf({ keys: [other] }), /unknown key.*who has write access to the repository$/],
    ["a", false, encodingOf({ keys: [], waivers: none }), /may be forged.*add --unverified/],
    ["a", false, encodingOf({ keys: [other], waivers: oldKeys }), REPOSITORY.unknownKey],
    ["a", false, encodingOf({ keys: [], waivers: unverified }), /^read$/],
    ["a", true, encodingOf({ keys: [], waivers: unverified }), /cannot be read without that key/],
    ["a", true, encodingOf({ keys: [KEY, other] }), /retired key.*forged it$/],
    ["a", false, encodingOf({ keys: [KEY, other], waivers: unverified }), /add --old-keys/],
    ["a", true, encodingOf({ keys: [KEY, other], waivers: oldKeys }), /^read$/],
    ["a/history/1", true, encodingOf({ keys: [KEY, other] }), /^read$/],
  ];
  for (const [name, encrypts, reader, expected] of cases) {
    const raw = singleObjectStore();
    await withEncoding(raw, encodingOf({ encrypts })).create(name, TEXT);
    assertMatch(await withEncoding(raw, reader).read(name).then(() => "read", messageOf), expected);
  }
});

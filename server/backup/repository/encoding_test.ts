// Tests how objects are compressed, encrypted and authenticated on their way to the backup repository. Objects are
// always authenticated with a key, even if they are not encrypted.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { Buffer } from "node:buffer";
import { messageOf } from "../../../base/mod.ts";
import { type ObjectStore, readObject } from "../../../pg/backup/archive/mod.ts";
import { randomObject } from "../../../tests/kits/server/store/mod.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import { generateBackupKey } from "../key_files.ts";
import { type ObjectEncoding, withEncoding } from "./encoding.ts";
import { Envelopes, type Protection } from "./envelope.ts";

type Bytes = Uint8Array<ArrayBuffer>;

/** Objects are compressed in blocks of this size. */
const BLOCK_BYTES = 512 * 1024;
const KEY = generateBackupKey();
const OTHER_KEY = generateBackupKey();
const TEXT = new TextEncoder().encode("a row ".repeat(12));
/** Half random and half zeros, across block boundaries, and not at the start of its buffer. */
const HALF_RANDOM = randomObject(2 * BLOCK_BYTES + 2).fill(0, BLOCK_BYTES).subarray(1);

/** By default, objects are compressed and authenticated with `KEY`, but not encrypted. */
function encodingOf({ compress = true, ...protection }: Partial<Protection> & { compress?: boolean }): ObjectEncoding {
  return { compress, envelopes: new Envelopes(() => ({ keys: [KEY], encrypts: false, waivers: null, ...protection })) };
}

/** A store that returns the last created object under any name. */
function singleObjectStore(stored: Bytes | null = null): ObjectStore {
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

/** Returns the bytes that reach the repository if `content` is stored under `name`. */
async function encode(content: Bytes, encoding: ObjectEncoding, name = "a"): Promise<Bytes> {
  const raw = singleObjectStore();
  await withEncoding(raw, encoding).create(name, content);
  return await readObject(raw, name);
}

/** Reads an object for which the repository returns `stored`. */
function decode(stored: Bytes | null, encoding: ObjectEncoding, name = "a"): Promise<Bytes | null> {
  return withEncoding(singleObjectStore(stored), encoding).read(name);
}

async function assertRejectedAsForged(stored: Bytes, encoding: ObjectEncoding): Promise<void> {
  const error = await assertRejects(() => decode(stored, encoding));
  assertMatch(messageOf(error), /^The object a .*forged/);
}

const MODES = {
  "plain": { compress: false, encrypts: false },
  "compressed": { compress: true, encrypts: false },
  "encrypted": { compress: false, encrypts: true },
  "compressed and encrypted": { compress: true, encrypts: true },
};

for (const [mode, { compress, encrypts }] of Object.entries(MODES)) {
  const encoding = encodingOf({ compress, encrypts });

  Deno.test(`an object round-trips, even if the compress setting has changed since (${mode})`, async () => {
    for (const content of [new Uint8Array(), TEXT, new Uint8Array(BLOCK_BYTES), HALF_RANDOM]) {
      const stored = await encode(content, encoding);

      const read = await decode(stored, encodingOf({ compress: !compress, encrypts }));

      assert(read !== null && Buffer.from(read).equals(content));
    }
  });

  Deno.test(`a missing object reads as null (${mode})`, async () => {
    assertEquals(await decode(null, encoding), null);
  });

  Deno.test(`the stored size of an object is reported (${mode})`, async () => {
    for (const content of [new Uint8Array(), TEXT, new Uint8Array(BLOCK_BYTES), HALF_RANDOM]) {
      const raw = singleObjectStore();
      let reportedBytes = 0;

      await withEncoding(raw, encoding, (bytes) => reportedBytes = bytes).create("a", content);

      assertEquals(reportedBytes, (await readObject(raw, "a")).length);
    }
  });

  Deno.test(`an object's text is ${encrypts ? "hidden" : "visible"} in the repository (${mode})`, async () => {
    const stored = await encode(TEXT, encoding);

    const isHidden = !Buffer.from(stored).includes("a row");
    assertEquals(isHidden, encrypts);
  });

  Deno.test(`an object ${compress ? "shrinks" : "does not shrink"} in the repository (${mode})`, async () => {
    const stored = await encode(HALF_RANDOM, encoding);

    const hasShrunk = stored.length < HALF_RANDOM.length;
    assertEquals(hasShrunk, compress);
  });

  Deno.test(`a modified object is rejected (${mode})`, async () => {
    const intact = await encode(TEXT, encoding);

    // Each byte inverted, then a single bit of the first byte flipped, then all bytes zeroed.
    for (const [offset, byte] of intact.entries()) {
      await assertRejectedAsForged(intact.with(offset, byte ^ 0xff), encoding);
    }
    await assertRejectedAsForged(intact.with(0, (intact[0] ?? 0) ^ 1), encoding);
    await assertRejectedAsForged(intact.map(() => 0), encoding);
  });

  Deno.test(`an object of another length is rejected (${mode})`, async () => {
    const intact = await encode(TEXT, encoding);

    for (const length of intact.keys()) await assertRejectedAsForged(intact.slice(0, length), encoding);
    await assertRejectedAsForged(Uint8Array.of(...intact, 0), encoding);
  });

  Deno.test(`a renamed object is rejected (${mode})`, async () => {
    const stored = await encode(TEXT, encoding, "a");

    await assertRejects(() => decode(stored, encoding, "b"), Error, "b is corrupted");
  });
}

// The objects below were written with `KEY`. A reader's last key is its current one, and the others are retired.
// `waivers` says which checks the user has turned off with the flags of a restore. A running node has no such flags, so
// its errors suggest none.

const NO_FLAGS = { oldKeys: false, unverified: false };
const OLD_KEYS_FLAG = { ...NO_FLAGS, oldKeys: true };
const UNVERIFIED_FLAG = { ...NO_FLAGS, unverified: true };
const UNENCRYPTED = await encode(TEXT, encodingOf({ keys: [KEY], encrypts: false }));
const ENCRYPTED = await encode(TEXT, encodingOf({ keys: [KEY], encrypts: true }));

async function readError(stored: Bytes, reader: Partial<Protection>): Promise<string> {
  return messageOf(await assertRejects(() => decode(stored, encodingOf(reader))));
}

Deno.test("an object with an unknown key is rejected", async () => {
  assertMatch(
    await readError(UNENCRYPTED, { keys: [OTHER_KEY] }),
    /unknown key.*who has write access to the repository$/,
  );
});

Deno.test("--old-keys does not accept an unknown key", async () => {
  assertMatch(await readError(UNENCRYPTED, { keys: [OTHER_KEY], waivers: OLD_KEYS_FLAG }), REPOSITORY.unknownKey);
});

Deno.test("a restore without keys suggests --unverified", async () => {
  assertMatch(await readError(UNENCRYPTED, { keys: [], waivers: NO_FLAGS }), /may be forged.*add --unverified/);
});

Deno.test("--unverified reads an unencrypted object without its key", async () => {
  assertEquals(await decode(UNENCRYPTED, encodingOf({ keys: [], waivers: UNVERIFIED_FLAG })), TEXT);
});

Deno.test("--unverified cannot read an encrypted object without its key", async () => {
  assertMatch(await readError(ENCRYPTED, { keys: [], waivers: UNVERIFIED_FLAG }), /cannot be read without that key/);
});

Deno.test("an object with a retired key is rejected", async () => {
  assertMatch(await readError(ENCRYPTED, { keys: [KEY, OTHER_KEY] }), /retired key.*forged it$/);
});

Deno.test("--unverified does not accept a retired key", async () => {
  assertMatch(await readError(UNENCRYPTED, { keys: [KEY, OTHER_KEY], waivers: UNVERIFIED_FLAG }), /add --old-keys/);
});

Deno.test("--old-keys accepts a retired key", async () => {
  assertEquals(await decode(ENCRYPTED, encodingOf({ keys: [KEY, OTHER_KEY], waivers: OLD_KEYS_FLAG })), TEXT);
});

Deno.test("a timeline's history is accepted with a retired key", async () => {
  // A history only refers to other objects, and those are authenticated themselves.
  const stored = await encode(TEXT, encodingOf({ keys: [KEY], encrypts: true }), "a/history/1");

  assertEquals(await decode(stored, encodingOf({ keys: [KEY, OTHER_KEY] }), "a/history/1"), TEXT);
});

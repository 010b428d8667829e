// Tests the compression of file data during a clone, which sends files in batches of at most `BATCH_BYTES`.

import { assertEquals, assertGreater, assertThrows } from "@std/assert";
import { Buffer } from "node:buffer";
import { constants, zstdCompressSync } from "node:zlib";
import { present, randomBelow, seededRandom } from "../../../base/mod.ts";
import { compressInPlace, decompress } from "./compression.ts";
import { BackupFormatError } from "./file_pieces.ts";
import { BATCH_BYTES } from "./protocol.ts";

const PATH = "base/5/16384";

const PAGE_BYTES = 8192;
/** How many different values the random bytes have. */
const COMPRESSIBLE = 16;
const INCOMPRESSIBLE = 256;

/** Returns the same bytes for the same arguments. */
function randomBytes(length: number, distinctValues: number): Uint8Array {
  const random = seededRandom(1);
  return new Uint8Array(length).map(() => randomBelow(random, distinctValues));
}

function compressed(plain: Uint8Array): Uint8Array {
  const bytes = plain.slice();
  return bytes.subarray(0, present(compressInPlace(bytes), "a shorter form"));
}

/** Returns null if the data is rejected as malformed. */
function tryDecompress(packed: Uint8Array, length: number): Uint8Array | null {
  try {
    return decompress(packed, length, PATH);
  } catch (error) {
    if (error instanceof BackupFormatError) return null;
    throw error;
  }
}

Deno.test("compressed bytes decompress to the original, up to the size of a batch", () => {
  for (const length of [500, PAGE_BYTES, BATCH_BYTES]) {
    const plain = randomBytes(length, COMPRESSIBLE);

    const packed = compressed(plain);

    assertGreater(length, packed.length);
    assertEquals(Buffer.compare(decompress(packed, length, PATH), plain), 0);
  }
});

Deno.test("bytes that do not get shorter are left as they are", () => {
  for (const length of [0, 1, PAGE_BYTES]) {
    const bytes = randomBytes(length, INCOMPRESSIBLE);

    const compressedLength = compressInPlace(bytes);

    assertEquals(compressedLength, null);
    assertEquals(bytes, randomBytes(length, INCOMPRESSIBLE));
  }
});

Deno.test("a flipped bit or a truncation never decompresses to other content", () => {
  const plain = randomBytes(1000, COMPRESSIBLE);
  const packed = compressed(plain);

  for (const [at, byte] of packed.entries()) {
    for (const damaged of [packed.with(at, byte ^ 1), packed.subarray(0, at)]) {
      const result = tryDecompress(damaged, plain.length);

      if (result !== null) assertEquals(Buffer.compare(result, plain), 0);
    }
  }
});

Deno.test("data larger than a batch is rejected with the file's name", () => {
  const oversized = compressed(new Uint8Array(BATCH_BYTES + 1));

  assertThrows(() => decompress(oversized, BATCH_BYTES + 1, PATH), BackupFormatError, PATH);
});

Deno.test("data of another size than stated is rejected with the file's name", () => {
  const page = compressed(new Uint8Array(PAGE_BYTES));

  for (const statedBytes of [PAGE_BYTES - 1, PAGE_BYTES + 1, 0, -1, 0.5, NaN]) {
    assertThrows(() => decompress(page, statedBytes, PATH), BackupFormatError, PATH);
  }
});

Deno.test("data that asks for a window larger than a batch is rejected", () => {
  // Without a content size, the Zstandard header states a window size.
  const params = { [constants.ZSTD_c_contentSizeFlag]: 0 };
  const packed = zstdCompressSync(new Uint8Array(PAGE_BYTES), { params });
  assertEquals(decompress(packed, PAGE_BYTES, PATH).length, PAGE_BYTES);

  // The sixth byte is the window descriptor, and this value means 128 MB.
  packed[5] = 0x88;

  assertThrows(() => decompress(packed, PAGE_BYTES, PATH), BackupFormatError, PATH);
});

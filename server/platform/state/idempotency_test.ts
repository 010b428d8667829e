// An IdempotencyTable stores the result of each request under the client's key, so that a retry is not applied twice.
// A fingerprint of the request tells a retry ("repeated") from another request with the same key ("reused").
import { assertEquals } from "@std/assert";
import {
  CANCELLED_FINGERPRINT,
  IDEMPOTENCY_KEY_REUSED,
  type IdempotencyKey,
  IdempotencyTable,
  MAX_IDEMPOTENCY_KEYS,
} from "./idempotency.ts";

const RESULT = Uint8Array.of(7, 8);
const MB = 1 << 20;
/** How many megabytes of large results the table keeps. */
const MAX_RESULT_MB = 16;

/** A distinct 16-byte value for each number. */
function digest(n: number): Uint8Array {
  const bytes = new Uint8Array(16);
  new DataView(bytes.buffer).setUint32(4, n);
  return bytes;
}

/** The idempotency key number `n`, with the fingerprint of the request number `request`. */
function keyOf(n: number, { request = 1 } = {}): IdempotencyKey {
  return { key: digest(n), fingerprint: digest(request) };
}

/** Creates a table with the keys from 0 to `count - 1`, stored in that order. */
function tableWith(count: number, result = RESULT): IdempotencyTable {
  const table = new IdempotencyTable();
  for (let n = 0; n < count; n++) table.store(keyOf(n), result);
  return table;
}

function restore(pieces: Iterable<Uint8Array>): IdempotencyTable {
  const table = new IdempotencyTable();
  const restoring = table.restore();
  for (const piece of pieces) restoring.piece(piece);
  restoring.done();
  return table;
}

Deno.test("lookUp() reports a key that was never stored as new", () => {
  assertEquals(tableWith(0).lookUp(keyOf(1)), { kind: "new" });
  assertEquals(tableWith(1).lookUp(keyOf(1)), { kind: "new" });
});

Deno.test("lookUp() returns the stored result for a retry", () => {
  const table = new IdempotencyTable();
  table.store(keyOf(1), RESULT);

  assertEquals(table.lookUp(keyOf(1)), { kind: "repeated", result: RESULT });
});

Deno.test("lookUp() reports a key that comes with another request as reused", () => {
  const table = new IdempotencyTable();
  table.store(keyOf(1, { request: 1 }), RESULT);

  assertEquals(table.lookUp(keyOf(1, { request: 5 })), { kind: "reused" });
});

Deno.test("a full table evicts its oldest key, even if that was just looked up", () => {
  const table = tableWith(MAX_IDEMPOTENCY_KEYS);
  assertEquals(table.lookUp(keyOf(0)).kind, "repeated");

  table.store(keyOf(MAX_IDEMPOTENCY_KEYS), RESULT);

  assertEquals(table.lookUp(keyOf(0)).kind, "new");
  assertEquals(table.lookUp(keyOf(1)).kind, "repeated");
});

Deno.test("a restored table evicts in the same order as the original, so that nodes do not diverge", () => {
  // Key 0 is evicted already, so key 1 is the oldest.
  const original = tableWith(MAX_IDEMPOTENCY_KEYS + 1);
  const restored = restore(original.snapshot());

  for (const table of [original, restored]) {
    table.store(keyOf(MAX_IDEMPOTENCY_KEYS + 1), RESULT);

    assertEquals(table.lookUp(keyOf(1)).kind, "new");
    assertEquals(table.lookUp(keyOf(2)).kind, "repeated");
  }
});

Deno.test("a snapshot has exactly the keys from before it was begun", () => {
  const table = new IdempotencyTable();
  const earlyKeys = Array.from({ length: 1000 }, (_, n) => keyOf(n, { request: n }));
  // Results vary in size, because those above 256 bytes are tracked separately.
  for (const [n, key] of earlyKeys.entries()) table.store(key, new Uint8Array(n % 300).fill(n));
  const undisturbed = [...table.snapshot()];
  const lateKey = keyOf(earlyKeys.length);

  const pieces: Uint8Array[] = [];
  for (const piece of table.snapshot()) {
    if (pieces.length === 0) table.store(lateKey, RESULT);
    pieces.push(piece);
  }

  const restored = restore(pieces);
  assertEquals([...restored.snapshot()], undisturbed);
  for (const key of earlyKeys) assertEquals(restored.lookUp(key), table.lookUp(key));
  assertEquals(restored.lookUp(lateKey).kind, "new");
});

// A full table may have evicted the request itself, and so cannot promise that it never took effect.
Deno.test("stateOf() reports a cancelled key as expired once the table is full", () => {
  const table = new IdempotencyTable();
  const { key } = keyOf(0);
  table.store({ key, fingerprint: CANCELLED_FINGERPRINT }, RESULT);

  for (let n = 1; n < MAX_IDEMPOTENCY_KEYS; n++) {
    assertEquals(table.stateOf(key).kind, "cancelled");
    table.store(keyOf(n), RESULT);
  }

  assertEquals(table.stateOf(key).kind, "expired");
});

Deno.test("large results beyond the size limit are replaced with a refusal, oldest first", () => {
  const result = new Uint8Array(MB);
  const excess = 4; // Any number would do. The results of the keys 0 to 3 are dropped.

  const table = tableWith(MAX_RESULT_MB + excess, result);

  // The key remains, so a retry is still not applied again.
  assertEquals(table.lookUp(keyOf(excess - 1)), { kind: "repeated", result: Uint8Array.of(IDEMPOTENCY_KEY_REUSED) });
  assertEquals(table.lookUp(keyOf(excess)), { kind: "repeated", result });
});

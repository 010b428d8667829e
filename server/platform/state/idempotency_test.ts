import { assertEquals } from "@std/assert";
import {
  CANCELLED_FINGERPRINT,
  createIdempotencyTable,
  IDEMPOTENCY_KEY_REUSED,
  type IdempotencyKey,
  type IdempotencyTable,
  lookUpIdempotencyKey,
  MAX_IDEMPOTENCY_KEYS,
  restoreIdempotencyTable,
  snapshotIdempotencyTable,
  stateOfChange,
  storeIdempotentResult,
} from "./idempotency.ts";

function digest(n: number): Uint8Array {
  const bytes = new Uint8Array(16);
  new DataView(bytes.buffer).setUint32(4, n);
  return bytes;
}

function keyOf(n: number, request = 0): IdempotencyKey {
  return { key: digest(n), fingerprint: digest(request) };
}

function restored(pieces: Iterable<Uint8Array>): IdempotencyTable {
  const table = createIdempotencyTable();
  for (const piece of pieces) restoreIdempotencyTable(table, piece);
  return table;
}

Deno.test("lookUpIdempotencyKey() knows a repetition from a key that came with another request", () => {
  const table = createIdempotencyTable();
  assertEquals(lookUpIdempotencyKey(table, keyOf(1)), { kind: "new" });
  const result = Uint8Array.of(7, 8);
  storeIdempotentResult(table, keyOf(1), result);

  assertEquals(lookUpIdempotencyKey(table, keyOf(1)), {
    kind: "repeated",
    result,
  });
  assertEquals(lookUpIdempotencyKey(table, keyOf(1, 5)), { kind: "reused" });
  assertEquals(lookUpIdempotencyKey(table, keyOf(2)), { kind: "new" });
});

Deno.test("the key that came first goes first once there are too many, however often it is asked for", () => {
  const table = createIdempotencyTable();
  for (let n = 0; n < MAX_IDEMPOTENCY_KEYS; n++) {
    storeIdempotentResult(table, keyOf(n), Uint8Array.of(n & 255));
  }
  assertEquals(lookUpIdempotencyKey(table, keyOf(0)).kind, "repeated");

  storeIdempotentResult(table, keyOf(MAX_IDEMPOTENCY_KEYS), new Uint8Array());
  assertEquals(table.answers.size, MAX_IDEMPOTENCY_KEYS);
  assertEquals(lookUpIdempotencyKey(table, keyOf(0)).kind, "new");
  assertEquals(lookUpIdempotencyKey(table, keyOf(1)).kind, "repeated");

  // A copy forgets in the same order, or the members come apart.
  const copy = restored(snapshotIdempotencyTable(table));
  for (const one of [table, copy]) {
    storeIdempotentResult(
      one,
      keyOf(MAX_IDEMPOTENCY_KEYS + 1),
      new Uint8Array(),
    );
    assertEquals(one.answers.size, MAX_IDEMPOTENCY_KEYS);
    assertEquals(lookUpIdempotencyKey(one, keyOf(1)).kind, "new");
    assertEquals(lookUpIdempotencyKey(one, keyOf(2)).kind, "repeated");
  }
});

Deno.test("a snapshot is the table of the moment it was begun", () => {
  const table = createIdempotencyTable();
  for (let n = 0; n < 1000; n++) {
    storeIdempotentResult(
      table,
      keyOf(n, n),
      new Uint8Array(n % 300).fill(n & 255),
    );
  }
  const before = new Map(table.answers);
  const pieces = snapshotIdempotencyTable(table)[Symbol.iterator]();
  const taken = [pieces.next().value ?? new Uint8Array()];
  storeIdempotentResult(table, keyOf(5000), new Uint8Array(1));
  for (let next = pieces.next(); !next.done; next = pieces.next()) {
    taken.push(next.value);
  }

  const copy = restored(taken);
  assertEquals([...copy.answers], [...before]);
});

Deno.test("a cancelled request surely did not happen, unless so many came that one may be forgotten", () => {
  const table = createIdempotencyTable();
  const { key } = keyOf(0);
  storeIdempotentResult(
    table,
    { key, fingerprint: CANCELLED_FINGERPRINT },
    new Uint8Array(2),
  );
  for (let n = 1; n < MAX_IDEMPOTENCY_KEYS; n++) {
    assertEquals(stateOfChange(table, key).kind, "cancelled");
    storeIdempotentResult(table, keyOf(n), new Uint8Array(2));
  }
  assertEquals(stateOfChange(table, key).kind, "over");
});

Deno.test("large results make room for newer ones, and their requests are still not applied twice", () => {
  const table = createIdempotencyTable();
  const keyOf = (at: number): IdempotencyKey => ({
    key: new Uint8Array(16).fill(at),
    fingerprint: new Uint8Array(16).fill(9),
  });
  const result = new Uint8Array(1 << 20);
  for (let at = 0; at < 20; at++) {
    storeIdempotentResult(table, keyOf(at), result);
  }
  assertEquals(table.largeBytes, 16 << 20);
  assertEquals(lookUpIdempotencyKey(table, keyOf(0)), {
    kind: "repeated",
    result: Uint8Array.of(IDEMPOTENCY_KEY_REUSED),
  });
  assertEquals(lookUpIdempotencyKey(table, keyOf(19)), {
    kind: "repeated",
    result,
  });
});

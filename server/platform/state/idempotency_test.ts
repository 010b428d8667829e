import { assertEquals } from "@std/assert";
import {
  CANCELLED_FINGERPRINT,
  IDEMPOTENCY_KEY_REUSED,
  type IdempotencyKey,
  IdempotencyTable,
  MAX_IDEMPOTENCY_KEYS,
} from "./idempotency.ts";

function digest(n: number): Uint8Array {
  const bytes = new Uint8Array(16);
  new DataView(bytes.buffer).setUint32(4, n);
  return bytes;
}

/** The idempotency key number `n`, as sent with the request number `request`. */
function keyOf(n: number, request = 0): IdempotencyKey {
  return { key: digest(n), fingerprint: digest(request) };
}

function restored(pieces: Iterable<Uint8Array>): IdempotencyTable {
  const table = new IdempotencyTable();
  const restore = table.restore();
  for (const piece of pieces) restore.piece(piece);
  restore.done();
  return table;
}

Deno.test("lookUp() distinguishes a retry from a key reused for another request", () => {
  const table = new IdempotencyTable();
  assertEquals(table.lookUp(keyOf(1)), { kind: "new" });
  const result = Uint8Array.of(7, 8);
  table.store(keyOf(1), result);

  assertEquals(table.lookUp(keyOf(1)), { kind: "repeated", result });
  assertEquals(table.lookUp(keyOf(1, 5)), { kind: "reused" });
  assertEquals(table.lookUp(keyOf(2)), { kind: "new" });
});

Deno.test("the oldest key is evicted first, however often it is looked up", () => {
  const table = new IdempotencyTable();
  for (let n = 0; n < MAX_IDEMPOTENCY_KEYS; n++) {
    table.store(keyOf(n), Uint8Array.of(n & 255));
  }
  assertEquals(table.lookUp(keyOf(0)).kind, "repeated");

  table.store(keyOf(MAX_IDEMPOTENCY_KEYS), new Uint8Array());
  assertEquals(table.lookUp(keyOf(0)).kind, "new");
  assertEquals(table.lookUp(keyOf(1)).kind, "repeated");

  // A restored copy must evict in the same order, or the nodes would diverge.
  const copy = restored(table.snapshot());
  for (const replica of [table, copy]) {
    replica.store(keyOf(MAX_IDEMPOTENCY_KEYS + 1), new Uint8Array());
    assertEquals(replica.lookUp(keyOf(1)).kind, "new");
    assertEquals(replica.lookUp(keyOf(2)).kind, "repeated");
  }
});

Deno.test("a snapshot does not include keys that are stored while it is read", () => {
  const table = new IdempotencyTable();
  for (let n = 0; n < 1000; n++) {
    table.store(keyOf(n, n), new Uint8Array(n % 300).fill(n & 255));
  }
  const before = [...table.snapshot()];
  const pieces = table.snapshot()[Symbol.iterator]();
  const taken = [pieces.next().value ?? new Uint8Array()];
  table.store(keyOf(5000), new Uint8Array(1));
  for (let next = pieces.next(); !next.done; next = pieces.next()) {
    taken.push(next.value);
  }

  const copy = restored(taken);
  assertEquals([...copy.snapshot()], before);
  for (let n = 0; n < 1000; n++) {
    assertEquals(copy.lookUp(keyOf(n, n)), table.lookUp(keyOf(n, n)));
  }
  assertEquals(copy.lookUp(keyOf(5000)).kind, "new");
});

Deno.test("a key is reported as cancelled only until it may have been evicted", () => {
  const table = new IdempotencyTable();
  const { key } = keyOf(0);

  table.store({ key, fingerprint: CANCELLED_FINGERPRINT }, new Uint8Array(2));

  for (let n = 1; n < MAX_IDEMPOTENCY_KEYS; n++) {
    assertEquals(table.stateOf(key).kind, "cancelled");
    table.store(keyOf(n), new Uint8Array(2));
  }
  assertEquals(table.stateOf(key).kind, "expired");
});

Deno.test("old large results are dropped, but their keys still prevent a second application", () => {
  const table = new IdempotencyTable();
  const keyOf = (index: number): IdempotencyKey => ({
    key: new Uint8Array(16).fill(index),
    fingerprint: new Uint8Array(16).fill(9),
  });
  const result = new Uint8Array(1 << 20);

  for (let index = 0; index < 20; index++) {
    table.store(keyOf(index), result);
  }

  // The results of the newest 16 requests fit into the table.
  assertEquals(table.lookUp(keyOf(3)), { kind: "repeated", result: Uint8Array.of(IDEMPOTENCY_KEY_REUSED) });
  assertEquals(table.lookUp(keyOf(4)), { kind: "repeated", result });
});

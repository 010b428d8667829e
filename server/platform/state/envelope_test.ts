// The replicated state consists of numbered parts, and each Raft log entry is an operation on one of them. Its first
// byte has the part's ID in seven bits, and a flag for an optional idempotency key in the eighth.
import { assertEquals, assertThrows } from "@std/assert";
import { STATE_PARTS } from "../../node.ts";
import { decodePartOperation, encodePartOperation, type PartOperation } from "./envelope.ts";
import { NodeMachine } from "./machine.ts";

const KEY_BYTES = 16;
const MAX_PART_ID = 0x7f;
const KEY_FLAG = 0x80;

/** Asserts that operations with this key survive encoding, for the extremes of part ID and data. */
function assertRoundTrips(idempotencyKey: PartOperation["idempotencyKey"]): void {
  for (const part of [0, 1, MAX_PART_ID]) {
    for (const data of [new Uint8Array(), Uint8Array.of(0, 255, 7)]) {
      const operation = { part, idempotencyKey, data };
      assertEquals(decodePartOperation(encodePartOperation(operation)), operation);
    }
  }
}

function applyAsFirstEntry(data: Uint8Array): void {
  new NodeMachine(STATE_PARTS).applyOperation({ kind: "custom", data }, 1);
}

Deno.test("an operation without an idempotency key round-trips", () => {
  assertRoundTrips(null);
});

Deno.test("an operation with an idempotency key round-trips", () => {
  assertRoundTrips({ key: new Uint8Array(KEY_BYTES).fill(1), fingerprint: new Uint8Array(KEY_BYTES).fill(2) });
});

Deno.test("encodePartOperation() rejects an idempotency key of the wrong length", () => {
  const idempotencyKey = { key: new Uint8Array(KEY_BYTES - 1), fingerprint: new Uint8Array(KEY_BYTES) };

  assertThrows(() => encodePartOperation({ part: 1, idempotencyKey, data: new Uint8Array() }));
});

Deno.test("applyOperation() throws for an unknown part", () => {
  const unusedId = 62;

  assertThrows(() => applyAsFirstEntry(Uint8Array.of(unusedId)));
  assertThrows(() => applyAsFirstEntry(Uint8Array.of(MAX_PART_ID)));
  assertThrows(() => applyAsFirstEntry(Uint8Array.of(KEY_FLAG | MAX_PART_ID)));
});

Deno.test("applyOperation() throws for an empty entry", () => {
  assertThrows(() => applyAsFirstEntry(new Uint8Array()));
});

import { assertEquals, assertThrows } from "@std/assert";
import { STATE_PARTS } from "../../node.ts";
import { decodePartOperation, encodePartOperation, type PartOperation } from "./envelope.ts";
import { NodeMachine } from "./machine.ts";

const KEY = { key: new Uint8Array(16).fill(1), fingerprint: new Uint8Array(16).fill(2) };

for (const part of [0, 1, 127]) {
  for (const idempotencyKey of [null, KEY]) {
    for (const data of [new Uint8Array(), Uint8Array.of(0, 255, 7)]) {
      const operation: PartOperation = { part, idempotencyKey, data };
      Deno.test(`an operation for part ${part} with${idempotencyKey ? "" : "out"} an idempotency key and ${data.length} bytes round-trips`, () => {
        assertEquals(decodePartOperation(encodePartOperation(operation)), operation);
      });
    }
  }
}

Deno.test("encodePartOperation() rejects an idempotency key of the wrong length", () => {
  const idempotencyKey = { key: new Uint8Array(15), fingerprint: new Uint8Array(16) };
  assertThrows(() => encodePartOperation({ part: 1, idempotencyKey, data: new Uint8Array() }));
});

Deno.test("applyOperation() throws for an unknown part of the state, and for empty data", () => {
  // The first byte has the ID of the part.
  for (const data of [Uint8Array.of(62), Uint8Array.of(0x7f), Uint8Array.of(0xff), new Uint8Array()]) {
    assertThrows(() => new NodeMachine(STATE_PARTS).applyOperation({ kind: "custom", data }, 1));
  }
});

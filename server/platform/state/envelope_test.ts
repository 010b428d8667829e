import { assertEquals, assertThrows } from "@std/assert";
import { STATE_PARTS } from "../../node.ts";
import { decodePartOperation, encodePartOperation, type PartOperation, traceContextOf } from "./envelope.ts";
import { NodeMachine } from "./machine.ts";

const ONCE = { key: new Uint8Array(16).fill(1), fingerprint: new Uint8Array(16).fill(2) };

for (const part of [0, 1, 63]) {
  for (const once of [null, ONCE]) {
    for (const data of [new Uint8Array(), Uint8Array.of(0, 255, 7)]) {
      const operation: PartOperation = { part, once, data };
      Deno.test(`an operation of ${part} with${once ? "" : "out"} a once-key and ${data.length} bytes comes back`, () => {
        assertEquals(decodePartOperation(encodePartOperation(operation)), operation);
      });
    }
  }
}

Deno.test("encodePartOperation() refuses a once-key of another length", () => {
  const once = { key: new Uint8Array(15), fingerprint: new Uint8Array(16) };
  assertThrows(() => encodePartOperation({ part: 1, once, data: new Uint8Array() }));
});

Deno.test("an operation for an unknown part, or without any bytes, is not applied", () => {
  for (const data of [Uint8Array.of(62), Uint8Array.of(0x7f), Uint8Array.of(0xff), new Uint8Array()]) {
    assertThrows(() => new NodeMachine(STATE_PARTS).applyOperation({ kind: "custom", data }, 1));
  }
});

for (const once of [null, ONCE]) {
  Deno.test(`a mark is beside an operation with${once ? "" : "out"} a once-key, and no part of it`, () => {
    const mark = new Uint8Array(25).fill(9);
    const data = Uint8Array.of(5, 6);
    const bytes = encodePartOperation({ part: 6, once, mark, data });
    assertEquals(decodePartOperation(bytes), { part: 6, once, data });
    assertEquals(traceContextOf(bytes), mark);
    const plain = encodePartOperation({ part: 6, once, data });
    assertEquals([traceContextOf(plain), bytes.length - plain.length], [null, 25]);
  });
}

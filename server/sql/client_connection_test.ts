import { assertEquals, assertRejects } from "@std/assert";
import { rawTextOf } from "../../pg/protocol/mod.ts";
import { ClientConnection, ClientProtocolError } from "./client_connection.ts";

/** A fake connection that delivers `sent` in reads of at most `pieceBytes`. */
function fakeConn(sent: Uint8Array, pieceBytes: number): Deno.Conn {
  let offset = 0;
  const conn: Partial<Deno.Conn> = {
    read: (into: Uint8Array) => {
      const piece = sent.subarray(offset, offset + Math.min(pieceBytes, into.length));
      if (piece.length === 0) return Promise.resolve(null);
      into.set(piece);
      offset += piece.length;
      return Promise.resolve(piece.length);
    },
    close: () => {},
  };
  return conn as Deno.Conn;
}

/** A protocol message: one byte for the type, four for the length, and the body. */
function encodeMessage(type: string, body: Uint8Array): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(5 + body.length);
  bytes[0] = type.charCodeAt(0);
  new DataView(bytes.buffer).setUint32(1, 4 + body.length);
  bytes.set(body, 5);
  return bytes;
}

const MAX_BYTES = 1 << 20;
const TIMEOUT_MS = 1000;

for (const pieceBytes of [1, 7, 5000, 1 << 20]) {
  Deno.test(`ClientConnection reassembles messages from reads of ${pieceBytes} bytes`, async () => {
    const bodies = [0, 1, 4090, 4096, 20_000, 3].map((size, i) => new Uint8Array(size).fill(i + 1));
    const sent = new Blob(bodies.map((body) => encodeMessage("Q", body)));
    const connection = new ClientConnection(fakeConn(new Uint8Array(await sent.arrayBuffer()), pieceBytes));

    for (const body of bodies) {
      assertEquals(await connection.next(MAX_BYTES, TIMEOUT_MS), { type: "Q", body: rawTextOf(body) });
    }
    assertEquals(await connection.next(MAX_BYTES, TIMEOUT_MS), null);
  });
}

Deno.test("ClientConnection rejects a message length below 4 or above the limit", async () => {
  const maxBytes = 1000;
  for (const length of [0, 3, 1001]) {
    const sent = new Uint8Array(5);
    new DataView(sent.buffer).setUint32(1, length);
    const connection = new ClientConnection(fakeConn(sent, 100));
    await assertRejects(() => connection.next(maxBytes, TIMEOUT_MS), ClientProtocolError);
  }
});

Deno.test("ClientConnection returns null if the client disconnects in the middle of a message", async () => {
  const sent = encodeMessage("Q", new Uint8Array(100)).subarray(0, 50);
  assertEquals(await new ClientConnection(fakeConn(sent, 10)).next(MAX_BYTES, TIMEOUT_MS), null);
});

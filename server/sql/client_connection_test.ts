/**
 * `ClientConnection.next()` reads one message of PostgreSQL's protocol, and returns null at the end of the stream.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { rawTextOf } from "../../pg/protocol/mod.ts";
import { ClientConnection, ClientProtocolError } from "./client_connection.ts";

/** A fake connection that delivers `sent` in reads of at most `pieceBytes`. */
function fakeConn(sent: Uint8Array, { pieceBytes }: { pieceBytes: number }): Deno.Conn {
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

// Neither limit is reached, unless a test sets its own.
const MAX_BYTES = 1 << 20;
const TIMEOUT_MS = 1000;

// From one byte per read, to all messages in one read.
for (const pieceBytes of [1, 7, 5000, 1 << 20]) {
  Deno.test(`ClientConnection reassembles messages from reads of ${pieceBytes} bytes`, async () => {
    // Empty, tiny and large bodies, each filled with another byte.
    const bodies = [0, 1, 4090, 4096, 20_000, 3].map((size, i) => new Uint8Array(size).fill(i + 1));
    const sent = new Blob(bodies.map((body) => encodeMessage("Q", body)));
    const connection = new ClientConnection(fakeConn(new Uint8Array(await sent.arrayBuffer()), { pieceBytes }));

    for (const body of bodies) {
      assertEquals(await connection.next(MAX_BYTES, TIMEOUT_MS), { type: "Q", body: rawTextOf(body) });
    }
    assertEquals(await connection.next(MAX_BYTES, TIMEOUT_MS), null);
  });
}

// A message's length counts its own four bytes.
const SMALL_LIMIT = 1000;
const INVALID_LENGTHS = { "of 0": 0, "below 4": 3, "above the limit": SMALL_LIMIT + 1 };

for (const [name, length] of Object.entries(INVALID_LENGTHS)) {
  Deno.test(`ClientConnection rejects a message length ${name}`, async () => {
    const header = encodeMessage("Q", new Uint8Array());
    new DataView(header.buffer).setUint32(1, length);
    const connection = new ClientConnection(fakeConn(header, { pieceBytes: 100 }));

    await assertRejects(() => connection.next(SMALL_LIMIT, TIMEOUT_MS), ClientProtocolError);
  });
}

Deno.test("ClientConnection returns null if the client disconnects in the middle of a message", async () => {
  const truncated = encodeMessage("Q", new Uint8Array(100)).subarray(0, 50);
  const connection = new ClientConnection(fakeConn(truncated, { pieceBytes: 10 }));

  const message = await connection.next(MAX_BYTES, TIMEOUT_MS);

  assertEquals(message, null);
});

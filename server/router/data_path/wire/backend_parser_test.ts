// If the wait for synchronous standbys is cancelled, PostgreSQL sends a warning from SyncRepWaitForLSN and then
// reports the commit as successful. The parser must stop relaying before the client sees that success.
import { assert, assertEquals, assertGreaterOrEqual } from "@std/assert";
import { BackendParser } from "./backend_parser.ts";

/** Encodes a message of PostgreSQL's protocol: its type, a 32-bit length, and its body. */
function message(type: string, body: readonly number[] | string): number[] {
  const bytes = typeof body === "string" ? [...new TextEncoder().encode(body)] : body;
  const size = 4 + bytes.length;
  return [type.charCodeAt(0), size >>> 24, size >>> 16 & 0xff, size >>> 8 & 0xff, size & 0xff, ...bytes];
}

/** The process ID 0x0102, and the cancel key 0x09080706. */
const BACKEND_KEY_DATA = message("K", [0, 0, 1, 2, 9, 8, 7, 6]);
const READY = message("Z", "I");
const COMMAND_COMPLETE = message("C", "COMMIT\0");
/** The server speaks German, so only the field R, which names the routine, identifies this warning. */
const CANCELLED_WAIT = message(
  "N",
  "SWARNUNG\0VWARNING\0C01000\0Mder Wartevorgang\0Fsyncrep.c\0L300\0RSyncRepWaitForLSN\0\0",
);
/** The warning with which a backend exits after another has crashed. */
const CRASH = message("N", "SWARNING\0Rquickdie\0\0");
// These two mention the routine, but are not its warning.
const ROW = message("D", "RSyncRepWaitForLSN\0".repeat(40));
const OTHER_NOTICE = message("N", "SWARNING\0RProcessStuff\0MSyncRepWaitForLSN\0\0");

const ORDINARY_TRAFFIC = [...BACKEND_KEY_DATA, ...READY, ...ROW, ...OTHER_NOTICE, ...COMMAND_COMPLETE, ...READY];
const FINISHED_COMMIT = [...BACKEND_KEY_DATA, ...COMMAND_COMPLETE, ...READY];
const CHUNK_SIZES = [1, 2, 3, 5, 7, 64, 10_000];

/** Parses the bytes in chunks, by default in one, until the parser stops relaying. */
function parse(bytes: readonly number[], chunkSize = bytes.length): { relayedBytes: number; parser: BackendParser } {
  const parser = new BackendParser();
  let relayedBytes = 0;
  for (let offset = 0; offset < bytes.length; offset += chunkSize) {
    const chunk = Uint8Array.from(bytes.slice(offset, offset + chunkSize));
    const accepted = parser.parse(chunk, chunk.length);
    relayedBytes += accepted;
    if (accepted < chunk.length) break;
  }
  return { relayedBytes, parser };
}

for (const chunkSize of CHUNK_SIZES) {
  Deno.test(`BackendParser relays messages that only mention the routine, in chunks of ${chunkSize} bytes`, () => {
    const { relayedBytes } = parse(ORDINARY_TRAFFIC, chunkSize);

    assertEquals(relayedBytes, ORDINARY_TRAFFIC.length);
  });

  Deno.test(`BackendParser reads the backend's key data, in chunks of ${chunkSize} bytes`, () => {
    const { parser } = parse(ORDINARY_TRAFFIC, chunkSize);

    assertEquals(parser.pid, 0x0102);
    assertEquals(parser.key, "09080706");
  });

  Deno.test(`BackendParser counts ReadyForQuery, in chunks of ${chunkSize} bytes`, () => {
    const { parser } = parse(ORDINARY_TRAFFIC, chunkSize);

    assertEquals(parser.readyCount, 2);
  });

  Deno.test(`BackendParser withholds the success after a cancelled wait, in chunks of ${chunkSize} bytes`, () => {
    const before = [...BACKEND_KEY_DATA, ...READY, ...ROW];

    const { relayedBytes } = parse([...before, ...CANCELLED_WAIT, ...COMMAND_COMPLETE, ...READY], chunkSize);

    assertGreaterOrEqual(relayedBytes, before.length);
    assert(relayedBytes < before.length + CANCELLED_WAIT.length, "at most a part of the warning is relayed");
  });
}

// A warning flushes the server's buffer, which may hold the CommandComplete of a commit that is not confirmed yet.
for (const [name, warning] of Object.entries({ "a cancelled wait": CANCELLED_WAIT, "a crash": CRASH })) {
  Deno.test(`BackendParser withholds a CommandComplete that directly precedes the warning of ${name}`, () => {
    const { relayedBytes } = parse([...FINISHED_COMMIT, ...COMMAND_COMPLETE, ...COMMAND_COMPLETE, ...warning]);

    assertEquals(relayedBytes, FINISHED_COMMIT.length);
  });
}

Deno.test("BackendParser relays the warning of a crash if no commit is pending", () => {
  const bytes = [...FINISHED_COMMIT, ...CRASH];

  const { relayedBytes } = parse(bytes);

  assertEquals(relayedBytes, bytes.length);
});

Deno.test("BackendParser keeps relaying after an invalid message", () => {
  // Its length is 1, although the length field alone has 4 bytes.
  const invalid = [1, 0, 0, 0, 1, 5, 5];

  const { relayedBytes } = parse([...invalid, ...invalid], invalid.length);

  assertEquals(relayedBytes, 2 * invalid.length);
});

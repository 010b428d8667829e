// If the wait for synchronous standbys is cancelled, PostgreSQL sends a warning from SyncRepWaitForLSN and then
// reports the commit as successful. The parser must stop relaying before the client sees that success.
import { assertEquals } from "@std/assert";
import { BackendParser } from "./backend_parser.ts";

function message(type: string, body: readonly number[] | string): number[] {
  const bytes = typeof body === "string" ? [...new TextEncoder().encode(body)] : body;
  const size = 4 + bytes.length;
  return [type.charCodeAt(0), size >>> 24, size >>> 16 & 0xff, size >>> 8 & 0xff, size & 0xff, ...bytes];
}

const BACKEND_KEY_DATA = message("K", [0, 0, 1, 2, 9, 8, 7, 6]);
const READY = message("Z", "I");
// These two mention the routine, but are not its warning.
const ROW = message("D", "RSyncRepWaitForLSN\0".repeat(40));
const OTHER_NOTICE = message("N", "SWARNING\0RProcessStuff\0MSyncRepWaitForLSN\0\0");
const CANCELLED = message(
  "N",
  "SWARNUNG\0VWARNING\0C01000\0Mder Wartevorgang\0Fsyncrep.c\0L300\0RSyncRepWaitForLSN\0\0",
);
const COMMAND_COMPLETE = message("C", "COMMIT\0");

/** Feeds bytes in pieces; returns how many were let through. */
function feed(bytes: readonly number[], pieceSize: number): { passed: number; parser: BackendParser } {
  const parser = new BackendParser();
  let passed = 0;
  for (let offset = 0; offset < bytes.length; offset += pieceSize) {
    const piece = Uint8Array.from(bytes.slice(offset, offset + pieceSize));
    const accepted = parser.parse(piece, piece.length);
    passed += accepted;
    if (accepted < piece.length) break;
  }
  return { passed, parser };
}

for (const pieceSize of [1, 2, 3, 5, 7, 64, 10_000]) {
  Deno.test(`BackendParser reads the cancel key and counts ReadyForQuery in chunks of ${pieceSize} bytes`, () => {
    const bytes = [...BACKEND_KEY_DATA, ...READY, ...ROW, ...OTHER_NOTICE, ...COMMAND_COMPLETE, ...READY];
    const { passed, parser } = feed(bytes, pieceSize);

    assertEquals(passed, bytes.length);
    assertEquals([parser.pid, parser.key, parser.readyCount], [258, "09080706", 2]);
  });

  Deno.test(`BackendParser withholds the success after a cancelled wait, in chunks of ${pieceSize} bytes`, () => {
    const before = [...BACKEND_KEY_DATA, ...READY, ...ROW];
    const bytes = [...before, ...CANCELLED, ...COMMAND_COMPLETE, ...READY];
    const { passed } = feed(bytes, pieceSize);

    // Part of the warning may have been relayed, but nothing after it.
    const isStopped = passed >= before.length && passed < before.length + CANCELLED.length;

    assertEquals([isStopped, passed], [true, passed]);
  });
}

Deno.test("BackendParser withholds a CommandComplete that a warning flushed before the commit was confirmed", () => {
  const answered = [...BACKEND_KEY_DATA, ...COMMAND_COMPLETE, ...READY];
  const crash = message("N", "SWARNING\0Rquickdie\0\0");

  for (const warning of [CANCELLED, crash]) {
    assertEquals(
      feed([...answered, ...COMMAND_COMPLETE, ...COMMAND_COMPLETE, ...warning], 10_000).passed,
      answered.length,
    );
  }
  assertEquals(feed([...answered, ...crash], 10_000).passed, answered.length + crash.length);
});

Deno.test("BackendParser relays bytes that are not a valid message", () => {
  const parser = new BackendParser();
  const bytes = Uint8Array.of(1, 0, 0, 0, 1, 5, 5);

  assertEquals(parser.parse(bytes, bytes.length), bytes.length);
  assertEquals(parser.parse(bytes, bytes.length), bytes.length);
});

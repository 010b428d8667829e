import { assertEquals } from "@std/assert";
import type { HbaLogin } from "../../../../pg/protocol/mod.ts";
import { type FirstPacket, parseFirstPacket, readLogin } from "./startup.ts";

/** The protocol versions and request codes that a client's first packet can carry. */
const CODE = {
  v2: 131_072,
  v3: 196_608,
  v3_2: 196_610,
  v4: 262_144,
  cancel: 80_877_102,
  ssl: 80_877_103,
  gss: 80_877_104,
};

/** A first packet that declares the length `size`, whatever its real length. */
function packet(size: number, code: number, rest: readonly number[] = []): Uint8Array {
  const bytes = new Uint8Array(8 + rest.length);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, size);
  view.setUint32(4, code);
  bytes.set(rest, 8);
  return bytes;
}

const PARAMETERS = [...new TextEncoder().encode("user\0u\0\0")];
const STARTUP = packet(8 + PARAMETERS.length, CODE.v3, PARAMETERS);
const CANCEL = packet(16, CODE.cancel, [0, 0, 1, 2, 0xab, 0xcd, 0, 1]);

const CASES: readonly (readonly [string, Uint8Array, FirstPacket["kind"]])[] = [
  ["nothing", new Uint8Array(), "partial"],
  ["three bytes of a length", STARTUP.subarray(0, 3), "partial"],
  ["half a startup packet", STARTUP.subarray(0, 12), "partial"],
  ["a startup packet", STARTUP, "session"],
  ["a startup packet and more", new Uint8Array([...STARTUP, 1]), "session"],
  ["protocol 3.2", packet(8 + PARAMETERS.length, CODE.v3_2, PARAMETERS), "session"],
  ["protocol 2", packet(8 + PARAMETERS.length, CODE.v2, PARAMETERS), "session"],
  ["protocol 4", packet(8 + PARAMETERS.length, CODE.v4, PARAMETERS), "bad"],
  ["a request for TLS", packet(8, CODE.ssl), "encryption"],
  ["a request for GSS", packet(8, CODE.gss), "encryption"],
  ["a request for TLS with more", packet(9, CODE.ssl, [0]), "bad_length"],
  ["TLS from the first byte", Uint8Array.of(0x16, 3, 1), "tls"],
  ["HTTP", new TextEncoder().encode("GET / HTTP/1.1\r\n"), "bad_length"],
  ["two bytes of HTTP", new TextEncoder().encode("GE"), "bad_length"],
  ["a length of 4", packet(4, CODE.v3), "bad_length"],
  ["a length above the maximum", packet(10_001, CODE.v3), "bad_length"],
  ["half a cancel request", CANCEL.subarray(0, 12), "partial"],
  ["a cancel request without a key", packet(12, CODE.cancel, [0, 0, 0, 1]), "bad_length"],
];

for (const [what, bytes, kind] of CASES) {
  Deno.test(`parseFirstPacket() classifies ${what} as ${kind}`, () => {
    assertEquals(parseFirstPacket(bytes).kind, kind);
  });
}

Deno.test("parseFirstPacket() reads the process ID and key of a cancel request", () => {
  assertEquals(parseFirstPacket(CANCEL), { kind: "cancel", pid: 258, key: "abcd0001" });
});

/** Longer than the 63 bytes to which PostgreSQL truncates names. */
const LONG = "x".repeat(70);

const LOGINS: readonly (readonly [string, HbaLogin | null])[] = [
  ["user\0u\0\0", { user: "u", database: "u", isPhysical: false }],
  ["user\0u\0database\0d\0\0", { user: "u", database: "d", isPhysical: false }],
  ["user\0u\0user\0postgres\0database\0\0\0", { user: "postgres", database: "postgres", isPhysical: false }],
  ["user\0u\0replication\0true\0\0", { user: "u", database: "u", isPhysical: true }],
  ["user\0u\0replication\0database\0\0", { user: "u", database: "u", isPhysical: false }],
  ["user\0u\0replication\0of\0\0", { user: "u", database: "u", isPhysical: false }],
  [`user\0${LONG}\0\0`, { user: LONG.slice(0, 63), database: LONG.slice(0, 63), isPhysical: false }],
  ["user\0u", null],
  ["user", null],
];

for (const [text, expected] of LOGINS) {
  Deno.test(`readLogin() reads ${JSON.stringify(text)}`, () => {
    const bytes = [...new TextEncoder().encode(text)];
    assertEquals(
      readLogin(packet(8 + bytes.length, CODE.v3, bytes)),
      expected && { ...expected, isReplication: /replication\0(?:true|database)/.test(text) },
    );
  });
}

Deno.test("readLogin() does not read protocol 2", () => {
  assertEquals(readLogin(packet(8 + PARAMETERS.length, CODE.v2, PARAMETERS)), null);
});

// Tests how the router reads a client's first packet, which has a 32-bit length, a 32-bit code and a body.
import { assertEquals } from "@std/assert";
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

const HEADER_BYTES = 8;
/** PostgreSQL's limit on the length of a startup packet. */
const MAX_PACKET_BYTES = 10_000;

/** Encodes a first packet. Each character of the body is one byte. `length` overrides the true length. */
function packet(code: number, body = "", { length = HEADER_BYTES + body.length } = {}): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + body.length);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, length);
  view.setUint32(4, code);
  bytes.set([...body].map((char) => char.charCodeAt(0)), HEADER_BYTES);
  return bytes;
}

const PARAMETERS = "user\0u\0\0";
const STARTUP = packet(CODE.v3, PARAMETERS);
/** Its body is the process ID 0x0102, and the key 0xabcd0001. */
const CANCEL = packet(CODE.cancel, "\0\0\x01\x02\xab\xcd\0\x01");

const PACKETS: readonly { name: string; bytes: Uint8Array; kind: FirstPacket["kind"] }[] = [
  { name: "no bytes", bytes: new Uint8Array(), kind: "partial" },
  { name: "three bytes of a length", bytes: STARTUP.subarray(0, 3), kind: "partial" },
  { name: "a truncated startup packet", bytes: STARTUP.subarray(0, -4), kind: "partial" },
  { name: "a truncated cancel request", bytes: CANCEL.subarray(0, -4), kind: "partial" },
  { name: "a startup packet", bytes: STARTUP, kind: "session" },
  { name: "a startup packet that more bytes follow", bytes: Uint8Array.of(...STARTUP, 1), kind: "session" },
  { name: "protocol 3.2", bytes: packet(CODE.v3_2, PARAMETERS), kind: "session" },
  { name: "protocol 2", bytes: packet(CODE.v2, PARAMETERS), kind: "session" },
  { name: "protocol 4", bytes: packet(CODE.v4, PARAMETERS), kind: "bad" },
  { name: "an SSLRequest", bytes: packet(CODE.ssl), kind: "encryption" },
  { name: "a GSSENCRequest", bytes: packet(CODE.gss), kind: "encryption" },
  { name: "a direct TLS handshake", bytes: Uint8Array.of(0x16, 3, 1), kind: "tls" },
  { name: "an SSLRequest with a body", bytes: packet(CODE.ssl, "\0"), kind: "bad_length" },
  // Read as the start of a length, these letters are far above the maximum.
  { name: "HTTP", bytes: new TextEncoder().encode("GET / HTTP/1.1\r\n"), kind: "bad_length" },
  { name: "two bytes of HTTP", bytes: new TextEncoder().encode("GE"), kind: "bad_length" },
  { name: "a length below that of the header", bytes: packet(CODE.v3, "", { length: 4 }), kind: "bad_length" },
  {
    name: "a length above the maximum",
    bytes: packet(CODE.v3, "", { length: MAX_PACKET_BYTES + 1 }),
    kind: "bad_length",
  },
  { name: "a cancel request without a key", bytes: packet(CODE.cancel, "\0\0\0\x01"), kind: "bad_length" },
];

for (const { name, bytes, kind } of PACKETS) {
  Deno.test(`parseFirstPacket() classifies ${name} as ${kind}`, () => {
    assertEquals(parseFirstPacket(bytes).kind, kind);
  });
}

Deno.test("parseFirstPacket() reads the process ID and key of a cancel request", () => {
  assertEquals(parseFirstPacket(CANCEL), { kind: "cancel", pid: 0x0102, key: "abcd0001" });
});

const PLAIN_LOGIN = { user: "u", database: "u", isReplication: false, isPhysical: false };

/** A startup packet with these parameters, each given as "NAME=VALUE". */
function startupWith(...parameters: string[]): Uint8Array {
  const fields = parameters.flatMap((parameter) => parameter.split("="));
  return packet(CODE.v3, `${fields.join("\0")}\0\0`);
}

Deno.test("readLogin() reads the user and the database", () => {
  const login = readLogin(startupWith("user=u", "database=d"));

  assertEquals(login, { ...PLAIN_LOGIN, database: "d" });
});

Deno.test("readLogin() defaults the database to the user's name", () => {
  assertEquals(readLogin(startupWith("user=u")), PLAIN_LOGIN);
  assertEquals(readLogin(startupWith("user=u", "database=")), PLAIN_LOGIN);
});

Deno.test("readLogin() takes the last of two users", () => {
  const login = readLogin(startupWith("user=u", "user=postgres", "database="));

  assertEquals(login, { ...PLAIN_LOGIN, user: "postgres", database: "postgres" });
});

Deno.test("readLogin() recognizes physical replication", () => {
  const login = readLogin(startupWith("user=u", "replication=true"));

  assertEquals(login, { ...PLAIN_LOGIN, isReplication: true, isPhysical: true });
});

Deno.test("readLogin() recognizes logical replication", () => {
  const login = readLogin(startupWith("user=u", "replication=database"));

  assertEquals(login, { ...PLAIN_LOGIN, isReplication: true });
});

Deno.test("readLogin() accepts an abbreviation of off, as PostgreSQL does", () => {
  assertEquals(readLogin(startupWith("user=u", "replication=of")), PLAIN_LOGIN);
});

Deno.test("readLogin() truncates names to 63 bytes, as PostgreSQL does", () => {
  const truncated = "x".repeat(63);

  const login = readLogin(startupWith(`user=${"x".repeat(70)}`));

  assertEquals(login, { ...PLAIN_LOGIN, user: truncated, database: truncated });
});

Deno.test("readLogin() returns null for unterminated parameters", () => {
  assertEquals(readLogin(packet(CODE.v3, "user\0u")), null);
  assertEquals(readLogin(packet(CODE.v3, "user")), null);
});

Deno.test("readLogin() returns null for protocol 2", () => {
  assertEquals(readLogin(packet(CODE.v2, PARAMETERS)), null);
});

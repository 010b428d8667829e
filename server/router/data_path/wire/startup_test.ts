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
/** Its body is a process ID and a key. */
const CANCEL = packet(CODE.cancel, "\0\0\x01\x02\xab\xcd\0\x01");

const PACKETS: readonly (readonly [name: string, bytes: Uint8Array, kind: FirstPacket["kind"]])[] = [
  ["no bytes", new Uint8Array(), "partial"],
  ["three bytes of a length", STARTUP.subarray(0, 3), "partial"],
  ["a truncated startup packet", STARTUP.subarray(0, -4), "partial"],
  ["a truncated cancel request", CANCEL.subarray(0, -4), "partial"],
  ["a startup packet", STARTUP, "session"],
  ["a startup packet that more bytes follow", Uint8Array.of(...STARTUP, 1), "session"],
  ["protocol 3.2", packet(CODE.v3_2, PARAMETERS), "session"],
  ["protocol 2", packet(CODE.v2, PARAMETERS), "session"],
  ["protocol 4", packet(CODE.v4, PARAMETERS), "bad"],
  ["an SSLRequest", packet(CODE.ssl), "encryption"],
  ["a GSSENCRequest", packet(CODE.gss), "encryption"],
  ["a direct TLS handshake", Uint8Array.of(0x16, 3, 1), "tls"],
  ["an SSLRequest with a body", packet(CODE.ssl, "\0"), "bad_length"],
  ["HTTP", new TextEncoder().encode("GET / HTTP/1.1\r\n"), "bad_length"],
  ["two bytes of HTTP", new TextEncoder().encode("GE"), "bad_length"],
  ["a length below that of the header", packet(CODE.v3, "", { length: 4 }), "bad_length"],
  ["a length above the maximum", packet(CODE.v3, "", { length: MAX_PACKET_BYTES + 1 }), "bad_length"],
  ["a cancel request without a key", packet(CODE.cancel, "\0\0\0\x01"), "bad_length"],
];

for (const [name, bytes, kind] of PACKETS) {
  Deno.test(`parseFirstPacket() classifies ${name} as ${kind}`, () => {
    assertEquals(parseFirstPacket(bytes).kind, kind);
  });
}

Deno.test("parseFirstPacket() reads the process ID and key of a cancel request", () => {
  assertEquals(parseFirstPacket(CANCEL), { kind: "cancel", pid: 0x0102, key: "abcd0001" });
});

const PLAIN_LOGIN = { user: "u", database: "u", isReplication: false, isPhysical: false };

/** Reads a startup packet with these parameters, each given as "NAME=VALUE". */
function loginWith(...parameters: string[]): ReturnType<typeof readLogin> {
  const fields = parameters.flatMap((parameter) => parameter.split("="));
  return readLogin(packet(CODE.v3, `${fields.join("\0")}\0\0`));
}

Deno.test("readLogin() reads the user and the database", () => {
  assertEquals(loginWith("user=u", "database=d"), { ...PLAIN_LOGIN, database: "d" });
});

Deno.test("readLogin() defaults the database to the user's name", () => {
  assertEquals(loginWith("user=u"), PLAIN_LOGIN);
  assertEquals(loginWith("user=u", "database="), PLAIN_LOGIN);
});

Deno.test("readLogin() takes the last of two users", () => {
  const login = loginWith("user=u", "user=postgres", "database=");

  assertEquals(login, { ...PLAIN_LOGIN, user: "postgres", database: "postgres" });
});

Deno.test("readLogin() recognizes physical replication", () => {
  assertEquals(loginWith("user=u", "replication=true"), { ...PLAIN_LOGIN, isReplication: true, isPhysical: true });
});

Deno.test("readLogin() recognizes logical replication", () => {
  assertEquals(loginWith("user=u", "replication=database"), { ...PLAIN_LOGIN, isReplication: true });
});

Deno.test("readLogin() accepts an abbreviation of off, as PostgreSQL does", () => {
  assertEquals(loginWith("user=u", "replication=of"), PLAIN_LOGIN);
});

Deno.test("readLogin() truncates names to 63 bytes, as PostgreSQL does", () => {
  const truncated = "x".repeat(63);

  assertEquals(loginWith(`user=${"x".repeat(70)}`), { ...PLAIN_LOGIN, user: truncated, database: truncated });
});

Deno.test("readLogin() returns null for unterminated parameters", () => {
  assertEquals(readLogin(packet(CODE.v3, "user\0u")), null);
  assertEquals(readLogin(packet(CODE.v3, "user")), null);
});

Deno.test("readLogin() returns null for protocol 2", () => {
  assertEquals(readLogin(packet(CODE.v2, PARAMETERS)), null);
});

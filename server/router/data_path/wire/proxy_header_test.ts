// Tests the parser of version 2 of HAProxy's PROXY protocol. A header has 16 fixed bytes (a signature, a command, an
// address family and a length), followed by an address block. `size` is their total, and `from` is the client.
import { assertEquals } from "@std/assert";
import { readProxyHeader } from "./proxy_header.ts";

const FIXED_BYTES = 16;
const SIGNATURE = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];

/** The version (high four bits) and the command (low four bits). */
const COMMAND = { local: 0x20, proxy: 0x21, proxyOfVersion3: 0x31 };
const FAMILY = { unspecified: 0, tcp4: 0x11, tcp6: 0x21 };

function header(command: number, family: number, rest: readonly number[]): Uint8Array {
  return Uint8Array.of(...SIGNATURE, command, family, rest.length >> 8, rest.length & 0xff, ...rest);
}

function portBytes(port: number): number[] {
  return [port >> 8, port & 0xff];
}

function zeros(count: number): number[] {
  return Array<number>(count).fill(0);
}

// An address block has the source address, the destination address, the source port and the destination port.
const IPV4_BLOCK = [...[10, 1, 2, 3], ...[10, 9, 9, 9], ...portBytes(8080), ...portBytes(7432)];
const IPV4_CLIENT = { host: "10.1.2.3", port: 8080 };

/** The client's port is 80. */
function ipv6Block(source: readonly number[]): number[] {
  return [...source, ...zeros(16), ...portBytes(80), ...portBytes(81)];
}

Deno.test("readProxyHeader() reads an IPv4 client", () => {
  const bytes = header(COMMAND.proxy, FAMILY.tcp4, IPV4_BLOCK);

  assertEquals(readProxyHeader(bytes), { kind: "header", size: FIXED_BYTES + IPV4_BLOCK.length, from: IPV4_CLIENT });
});

Deno.test("readProxyHeader() reads an IPv6 client", () => {
  const block = ipv6Block([0x20, 0x01, 0x0d, 0xb8, ...zeros(11), 1]);
  const bytes = header(COMMAND.proxy, FAMILY.tcp6, block);

  assertEquals(readProxyHeader(bytes), {
    kind: "header",
    size: FIXED_BYTES + block.length,
    from: { host: "2001:db8:0:0:0:0:0:1", port: 80 },
  });
});

Deno.test("readProxyHeader() reads an IPv4-mapped address as IPv4", () => {
  const block = ipv6Block([...zeros(10), 0xff, 0xff, 10, 1, 2, 3]);
  const bytes = header(COMMAND.proxy, FAMILY.tcp6, block);

  assertEquals(readProxyHeader(bytes), {
    kind: "header",
    size: FIXED_BYTES + block.length,
    from: { host: "10.1.2.3", port: 80 },
  });
});

Deno.test("readProxyHeader() skips extra fields after the address block", () => {
  const paddingField = [4, 0, 1, 7];
  const bytes = header(COMMAND.proxy, FAMILY.tcp4, [...IPV4_BLOCK, ...paddingField]);

  assertEquals(readProxyHeader(bytes), {
    kind: "header",
    size: FIXED_BYTES + IPV4_BLOCK.length + paddingField.length,
    from: IPV4_CLIENT,
  });
});

Deno.test("readProxyHeader() names no client for a load balancer's own connection", () => {
  const bytes = header(COMMAND.local, FAMILY.unspecified, []);

  assertEquals(readProxyHeader(bytes), { kind: "header", size: FIXED_BYTES, from: null });
});

Deno.test("readProxyHeader() names no client if the address block is too short", () => {
  const bytes = header(COMMAND.proxy, FAMILY.tcp4, [1, 2]);

  assertEquals(readProxyHeader(bytes), { kind: "header", size: FIXED_BYTES + 2, from: null });
});

Deno.test("readProxyHeader() waits for the rest of an incomplete header", () => {
  const bytes = header(COMMAND.proxy, FAMILY.tcp4, IPV4_BLOCK);

  for (let length = 0; length < bytes.length; length++) {
    assertEquals(readProxyHeader(bytes.subarray(0, length)), { kind: "partial" }, `${length} bytes`);
  }
});

Deno.test("readProxyHeader() rejects other versions of the protocol", () => {
  const version1 = new TextEncoder().encode("PROXY TCP4");
  const version3 = header(COMMAND.proxyOfVersion3, FAMILY.tcp4, IPV4_BLOCK);

  assertEquals(readProxyHeader(version1), { kind: "bad" });
  assertEquals(readProxyHeader(version3), { kind: "bad" });
});

Deno.test("readProxyHeader() rejects the start of a PostgreSQL startup packet", () => {
  assertEquals(readProxyHeader(Uint8Array.of(0, 0, 0, 8)), { kind: "bad" });
});

Deno.test("readProxyHeader() rejects a header of more than 2 KB", () => {
  assertEquals(readProxyHeader(header(COMMAND.proxy, FAMILY.tcp4, zeros(3000))), { kind: "bad" });
});

// Tests the parser of version 2 of HAProxy's PROXY protocol.
import { assertEquals } from "@std/assert";
import { type ProxyHeader, readProxyHeader } from "./proxy_header.ts";

const SIGNATURE = [13, 10, 13, 10, 0, 13, 10, 81, 85, 73, 84, 10];

/** The version (high four bits) and the command (low four bits). */
const COMMAND = { local: 0x20, proxy: 0x21, proxyOfVersion3: 0x31 };
const FAMILY = { unspecified: 0, tcp4: 0x11, tcp6: 0x21 };

function header(command: number, family: number, rest: readonly number[]): Uint8Array {
  return Uint8Array.of(...SIGNATURE, command, family, rest.length >> 8, rest.length & 0xff, ...rest);
}

// Source address, destination address, source port, destination port.
const TCP4 = [10, 1, 2, 3, 10, 9, 9, 9, 0x1f, 0x90, 0x1d, 0x08];
const TCP6 = [...[0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], ...Array<number>(16).fill(0), 0, 80, 0, 81];

const CASES: readonly (readonly [string, Uint8Array, ProxyHeader])[] = [
  ["empty input", new Uint8Array(), { kind: "partial" }],
  ["half a signature", Uint8Array.from(SIGNATURE.slice(0, 5)), { kind: "partial" }],
  ["half an address", header(COMMAND.proxy, FAMILY.tcp4, TCP4).subarray(0, 20), { kind: "partial" }],
  ["an IPv4 client", header(COMMAND.proxy, FAMILY.tcp4, TCP4), {
    kind: "header",
    size: 28,
    from: { host: "10.1.2.3", port: 8080 },
  }],
  ["an IPv6 client", header(COMMAND.proxy, FAMILY.tcp6, TCP6), {
    kind: "header",
    size: 52,
    from: { host: "2001:db8:0:0:0:0:0:1", port: 80 },
  }],
  [
    "an IPv4-mapped client address",
    header(COMMAND.proxy, FAMILY.tcp6, [...Array<number>(10).fill(0), ...[255, 255, 10, 1, 2, 3], ...TCP6.slice(16)]),
    { kind: "header", size: 52, from: { host: "10.1.2.3", port: 80 } },
  ],
  ["extra fields after the address", header(COMMAND.proxy, FAMILY.tcp4, [...TCP4, 4, 0, 1, 7]), {
    kind: "header",
    size: 32,
    from: { host: "10.1.2.3", port: 8080 },
  }],
  ["a load balancer's own connection", header(COMMAND.local, FAMILY.unspecified, []), {
    kind: "header",
    size: 16,
    from: null,
  }],
  ["an address block that is too short", header(COMMAND.proxy, FAMILY.tcp4, [1, 2]), {
    kind: "header",
    size: 18,
    from: null,
  }],
  ["version 1", new TextEncoder().encode("PROXY TCP4"), { kind: "bad" }],
  ["another version", header(COMMAND.proxyOfVersion3, FAMILY.tcp4, TCP4), { kind: "bad" }],
  ["a startup packet", Uint8Array.of(0, 0, 0, 8), { kind: "bad" }],
  ["an oversized header", header(COMMAND.proxy, FAMILY.tcp4, Array<number>(3000).fill(0)), { kind: "bad" }],
];

for (const [what, bytes, expected] of CASES) {
  Deno.test(`readProxyHeader() returns "${expected.kind}" for ${what}`, () => {
    assertEquals(readProxyHeader(bytes), expected);
  });
}

// Tests the conversion between IP addresses and the C library's `struct sockaddr`.
import { assertEquals } from "@std/assert";
import { decodeAddress, encodeAddress } from "./sockaddr.ts";

const PORT = 7432;

/** Encodes and decodes an address, asserts that its port survives, and returns the resulting host. */
function roundTrip(host: string): string | undefined {
  const bytes = encodeAddress({ host, port: PORT });
  const decoded = bytes && decodeAddress(bytes);
  assertEquals(decoded?.port, PORT);
  return decoded?.host;
}

Deno.test("an IPv4 address round-trips unchanged", () => {
  assertEquals(roundTrip("127.0.0.1"), "127.0.0.1");
  assertEquals(roundTrip("0.0.0.0"), "0.0.0.0");
});

Deno.test("an IPv6 address round-trips with all eight groups written out", () => {
  assertEquals(roundTrip("::"), "0:0:0:0:0:0:0:0");
  assertEquals(roundTrip("::1"), "0:0:0:0:0:0:0:1");
  assertEquals(roundTrip("2001:db8::7:1"), "2001:db8:0:0:0:0:7:1");
  assertEquals(roundTrip("1:2:3:4:5:6:7:8"), "1:2:3:4:5:6:7:8");
});

Deno.test("an IPv6 address loses its zone", () => {
  assertEquals(roundTrip("fe80::1%eth0"), "fe80:0:0:0:0:0:0:1");
});

Deno.test("an IPv4-mapped address comes back as IPv4", () => {
  assertEquals(roundTrip("::ffff:10.1.2.3"), "10.1.2.3");
});

Deno.test("encodeAddress() returns null for a host name", () => {
  assertEquals(encodeAddress({ host: "db.example", port: PORT }), null);
});

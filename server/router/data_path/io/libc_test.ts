import { assertEquals } from "@std/assert";
import { decodeAddress, encodeAddress } from "./sockaddr.ts";

const CASES: readonly (readonly [host: string, decoded: string])[] = [
  ["127.0.0.1", "127.0.0.1"],
  ["0.0.0.0", "0.0.0.0"],
  ["::", "0:0:0:0:0:0:0:0"],
  ["::1", "0:0:0:0:0:0:0:1"],
  ["2001:db8::7:1", "2001:db8:0:0:0:0:7:1"],
  ["fe80::1%eth0", "fe80:0:0:0:0:0:0:1"],
  ["1:2:3:4:5:6:7:8", "1:2:3:4:5:6:7:8"],
  ["::ffff:10.1.2.3", "10.1.2.3"],
];

for (const [host, decoded] of CASES) {
  Deno.test(`encodeAddress() and decodeAddress() round-trip ${host}`, () => {
    const bytes = encodeAddress({ host, port: 7432 });
    assertEquals(bytes && decodeAddress(bytes), { host: decoded, port: 7432 });
  });
}

Deno.test("encodeAddress() returns null for a host name", () => {
  assertEquals(encodeAddress({ host: "db.example", port: 1 }), null);
});

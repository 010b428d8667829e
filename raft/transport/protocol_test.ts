import { assertEquals, assertThrows } from "@std/assert";
import { formatHostPort, InvariantError } from "../../base/mod.ts";
import { limitsFrom } from "./limits.ts";
import { parseAddress } from "./protocol.ts";

Deno.test("parseAddress() returns an IPv6 host without its brackets", () => {
  assertEquals(parseAddress("[::1]:7400"), { host: "::1", port: 7400 });
});

for (
  const [what, address] of [
    ["a host name", "node1:7400"],
    ["an IPv4 address", "10.0.0.1:1"],
    ["an IPv6 address with a zone", "[fe80::1%2]:1"],
    ["the highest port", "[fe80::1]:65535"],
  ] as const
) {
  Deno.test(`parseAddress() round-trips ${what} with formatHostPort()`, () => {
    assertEquals(formatHostPort(parseAddress(address)), address);
  });
}

for (
  const [what, address] of [
    ["an empty string", ""],
    ["a host without a port", "node1"],
    ["an empty port", "node1:"],
    ["an empty host", ":7400"],
    ["an IPv6 address without brackets", "::1:7400"],
    ["a host name in brackets", "[node]:1"],
    ["port 0", "a:0"],
    ["a port above 65535", "a:65536"],
    ["a space in the host", "a b:1"],
    ["a URL", "http://a:1"],
    ["a path", "a:1/x"],
  ] as const
) {
  Deno.test(`parseAddress() refuses ${what}`, () => {
    assertThrows(() => parseAddress(address), TypeError);
  });
}

Deno.test("limitsFrom() refuses a queue that is smaller than the largest frame", () => {
  assertThrows(() => limitsFrom({ maxQueueBytes: 1000, maxFrameBytes: 1001 }), InvariantError);
});

Deno.test("limitsFrom() refuses an idle timeout of less than two ping intervals", () => {
  assertThrows(() => limitsFrom({ silenceMs: 499, pingIntervalMs: 250 }), InvariantError);
});

Deno.test("limitsFrom() refuses a limit of 0", () => {
  assertThrows(() => limitsFrom({ pingIntervalMs: 0 }), InvariantError);
});

Deno.test("limitsFrom() refuses a fractional limit", () => {
  assertThrows(() => limitsFrom({ openTimeoutMs: 1.5 }), InvariantError);
});

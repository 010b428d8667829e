import { assertEquals, assertThrows } from "@std/assert";
import { formatHostPort, InvariantError } from "../../base/mod.ts";
import { limitsFrom } from "./limits.ts";
import { parseAddress } from "./protocol.ts";

Deno.test("parseAddress() parses names, IPv4 and IPv6, and formatHostPort() reverses it", () => {
  for (const text of ["node1:7400", "10.0.0.1:1", "[fe80::1%2]:1", "[fe80::1]:65535"]) {
    assertEquals(formatHostPort(parseAddress(text)), text);
  }
  assertEquals(parseAddress("[::1]:7400"), { host: "::1", port: 7400 });
});

Deno.test("parseAddress() refuses what is not host:port", async (t) => {
  const wrong = ["", "node1", "node1:", ":7400", "::1:7400", "a:0", "a:65536"];
  for (const text of [...wrong, "a b:1", "http://a:1", "[node]:1", "a:1/x"]) {
    await t.step(JSON.stringify(text), () => {
      assertThrows(() => parseAddress(text), TypeError);
    });
  }
});

Deno.test("limitsFrom() refuses limits that cannot work together", async (t) => {
  const wrong = [{ maxQueueBytes: 1000 }, { silenceMs: 100 }, { pingIntervalMs: 0 }, { openTimeoutMs: 1.5 }];
  for (const limits of wrong) {
    await t.step(JSON.stringify(limits), () => {
      assertThrows(() => limitsFrom(limits), InvariantError);
    });
  }
});

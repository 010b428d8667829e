import { assertEquals } from "@std/assert";
import { defaultNodeName } from "./init_settings.ts";

const ADDRESS = { host: "10.0.0.1" };

Deno.test("defaultNodeName() returns the host name without its domain", () => {
  assertEquals(defaultNodeName(ADDRESS, "db1"), "db1");
  assertEquals(defaultNodeName(ADDRESS, "db1.example.com"), "db1");
});

Deno.test("defaultNodeName() has no name on loopback, where several nodes would share it", () => {
  assertEquals(defaultNodeName({ host: "127.0.0.1" }, "db1"), undefined);
});

Deno.test("defaultNodeName() ignores a host name that looks like the numbered name of another node", () => {
  assertEquals(defaultNodeName(ADDRESS, "node3"), undefined);
});

Deno.test("defaultNodeName() ignores a host name that is only a placeholder or an address", () => {
  assertEquals(defaultNodeName(ADDRESS, "localhost.localdomain"), undefined);
  assertEquals(defaultNodeName(ADDRESS, "(none)"), undefined);
  assertEquals(defaultNodeName(ADDRESS, "10.0.0.1"), undefined);
});

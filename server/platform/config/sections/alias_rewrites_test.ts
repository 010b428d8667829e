// Tests the conversion of values that are given under the older names of settings.
import { assertEquals } from "@std/assert";
import { addressFromUrl, membersFromPeers, modeFromBoolean } from "./alias_rewrites.ts";

Deno.test("membersFromPeers() numbers the peers by position if none has an ID", () => {
  assertEquals(membersFromPeers("127.0.0.1:7400,127.0.0.1:7401"), "1@127.0.0.1:7400, 2@127.0.0.1:7401");
  assertEquals(membersFromPeers("[::1]:7400"), "1@[::1]:7400");
});

Deno.test("membersFromPeers() keeps an ID before a colon or an at sign", () => {
  assertEquals(membersFromPeers("1:10.0.0.1:7400, 3:10.0.0.3:7400"), "1@10.0.0.1:7400, 3@10.0.0.3:7400");
  assertEquals(membersFromPeers("2@10.0.0.2:7400"), "2@10.0.0.2:7400");
});

Deno.test("membersFromPeers() converts etcd's list of named URLs", () => {
  assertEquals(membersFromPeers("a=http://h1:2380,b=https://h2:2380/"), "1@h1:2380, 2@h2:2380");
});

Deno.test("membersFromPeers() invents no ID if only some peers have one", () => {
  assertEquals(membersFromPeers("1@a:1, b:2"), "1@a:1, b:2");
});

Deno.test("membersFromPeers() keeps an empty list empty", () => {
  assertEquals(membersFromPeers(""), "");
});

Deno.test("modeFromBoolean() maps booleans to synchronous modes", () => {
  assertEquals(modeFromBoolean("true"), "quorum");
  assertEquals(modeFromBoolean("ON"), "quorum");
  assertEquals(modeFromBoolean("off"), "off");
  assertEquals(modeFromBoolean("0"), "off");
});

Deno.test("modeFromBoolean() leaves other values unchanged", () => {
  assertEquals(modeFromBoolean("strict"), "strict");
});

Deno.test("addressFromUrl() strips the scheme and the trailing slash", () => {
  assertEquals(addressFromUrl("http://localhost:2380"), "localhost:2380");
  assertEquals(addressFromUrl("https://[::1]:2380/"), "[::1]:2380");
  assertEquals(addressFromUrl("h:1"), "h:1");
});

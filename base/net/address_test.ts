import { assert, assertEquals } from "@std/assert";
import { formatHostPort, isLoopback, isUnspecified, parseHost, parseHostPort } from "./address.ts";

Deno.test("parseHostPort() accepts a host name or an IP address with a port", () => {
  for (const text of ["10.0.0.1:7400", "0.0.0.0:7400", "localhost:1", "my_node:7400", "[::1]:7400"]) {
    const address = parseHostPort(text);

    assert(address !== null, text);
    assertEquals(formatHostPort(address), text);
  }
});

Deno.test("parseHostPort() normalizes the spelling of the host", () => {
  const normalForms = {
    "Node-1.Example.org:65535": "node-1.example.org:65535",
    "[0:0::1]:7400": "[::1]:7400",
    "[2001:DB8::5]:7400": "[2001:db8::5]:7400",
  };

  for (const [text, normalForm] of Object.entries(normalForms)) {
    const address = parseHostPort(text);

    assert(address !== null, text);
    assertEquals(formatHostPort(address), normalForm);
  }
});

Deno.test("parseHostPort() rejects a missing or invalid port", () => {
  for (const text of ["", "[::1]", "10.0.0.1", "10.0.0.1:", "10.0.0.1:0", "10.0.0.1:65536", "10.0.0.1:+1"]) {
    assertEquals(parseHostPort(text), null, text);
  }
});

Deno.test("parseHostPort() rejects an IPv6 address that is malformed, lacks brackets or has a zone", () => {
  for (const text of ["[zz]:7400", "::1:7400", "[::1:7400", "[fe80::1%eth0]:7400"]) {
    assertEquals(parseHostPort(text), null, text);
  }
});

Deno.test("parseHostPort() rejects a malformed IPv4 address", () => {
  for (const text of ["10.0.0.256:1", "10.0.1:1", "01.2.3.4:1"]) {
    assertEquals(parseHostPort(text), null, text);
  }
});

Deno.test("parseHostPort() rejects a malformed host name", () => {
  for (const text of [":7400", "*:7400", "a..b:7400", "a b:7400", "-a:7400"]) {
    assertEquals(parseHostPort(text), null, text);
  }
});

Deno.test("parseHost() accepts IPv6 with and without brackets", () => {
  assertEquals(parseHost("::1"), "::1");
  assertEquals(parseHost("[::1]"), "::1");
});

Deno.test("parseHost() rejects a name longer than the 253 characters of DNS", () => {
  assertEquals(parseHost("a".repeat(254)), null);
});

const LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "127.8.9.10", "::1", "::ffff:127.0.0.1"];
const WILDCARD_HOSTS = ["0.0.0.0", "::"];
const OTHER_HOSTS = ["10.0.0.1", "::ffff:10.0.0.1", "::ffff:localhost", "127.example.org"];

Deno.test("isLoopback() accepts only loopback addresses", () => {
  for (const host of LOOPBACK_HOSTS) assert(isLoopback(host), host);
  for (const host of [...WILDCARD_HOSTS, ...OTHER_HOSTS]) assert(!isLoopback(host), host);
});

Deno.test("isUnspecified() accepts only wildcard addresses", () => {
  for (const host of WILDCARD_HOSTS) assert(isUnspecified(host), host);
  for (const host of [...LOOPBACK_HOSTS, ...OTHER_HOSTS]) assert(!isUnspecified(host), host);
});

import { assertEquals } from "@std/assert";
import { defaultNodeName } from "./init_settings.ts";

Deno.test("defaultNodeName() returns the short host name, unless it is invalid or ambiguous", () => {
  const cases: [address: string, hostname: string, expected: string | undefined][] = [
    ["10.0.0.1", "db1", "db1"],
    ["10.0.0.1", "db1.example.com", "db1"],
    // Several nodes on loopback would share the host name.
    ["127.0.0.1", "db1", undefined],
    ["10.0.0.1", "localhost.localdomain", undefined],
    // This looks like the default name of another node.
    ["10.0.0.1", "node3", undefined],
    ["10.0.0.1", "10.0.0.1", undefined],
    ["10.0.0.1", "(none)", undefined],
  ];

  for (const [host, hostname, expected] of cases) assertEquals(defaultNodeName({ host }, hostname), expected, hostname);
});

import { assertEquals } from "@std/assert";
import { defaultNodeName } from "./init_settings.ts";

Deno.test("a node is named after its host, unless that name is invalid or ambiguous", () => {
  const cases = [
    ["10.0.0.1", "db1", "db1"],
    ["10.0.0.1", "db1.example.com", "db1"],
    ["127.0.0.1", "db1", undefined],
    ["10.0.0.1", "localhost.localdomain", undefined],
    ["10.0.0.1", "node3", undefined],
    ["10.0.0.1", "10.0.0.1", undefined],
    ["10.0.0.1", "(none)", undefined],
  ] as const;
  for (const [host, hostname, expected] of cases) assertEquals(defaultNodeName({ host }, hostname), expected, hostname);
});

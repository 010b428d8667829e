import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { memberSettings } from "./members.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("memberSettings() derives the node ID from the host name", () => {
  const cases = [
    ["3f9a", "", { "node.id": "1", "cluster.members": "1@3f9a:7400" }],
    ["pg2", "pg1, pg2", { "node.id": "2", "node.name": "pg2", "cluster.members": "1@pg1:7400, 2@pg2:7400" }],
    // A StatefulSet counts from 0, and node IDs count from 1.
    ["db-0", "db-1.db,db-0.db", {
      "node.id": "1",
      "node.name": "db-0",
      "cluster.members": "2@db-1.db:7400, 1@db-0.db:7400",
    }],
    // A host that is not in the list joins the cluster.
    ["db-3", "db-0.db", {
      "node.id": "4",
      "node.name": "db-3",
      "cluster.join": "db-0.db:7400",
      "raft.advertise": "db-3.db:7400",
    }],
  ] as const;
  for (const [hostname, nodes, expected] of cases) {
    assertEquals(memberSettings(hostname, nodes), expected);
  }
});

Deno.test("memberSettings() uses an IP address for a single node whose host name has only digits", () => {
  assertMatch(memberSettings("123456789012", "")["cluster.members"] ?? "", /^1@\d+\.\d+\.\d+\.\d+:7400$/);
});

Deno.test("memberSettings() rejects host names that yield no unique node ID", async (t) => {
  const cases = [
    ["pg1", "pg1,pg1"],
    ["pg1", "pg1,db"],
    ["c0ffee42", "pg1,pg2"],
  ] as const;
  const messages: Record<string, string> = {};

  for (const [hostname, nodes] of cases) {
    messages[`${hostname} in ${nodes}`] = assertThrows(() => memberSettings(hostname, nodes), Error).message;
  }

  await assertWording(t, messages);
});

// `memberSettings(hostname, nodes)` configures a container from its own host name and from PGRAFT_NODES, which lists
// the hosts of the cluster. A member is written as ID@HOST:PORT, and 7400 is the port of Raft.

import { assertEquals, assertMatch, assertStringIncludes, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { memberSettings } from "./members.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const NO_NODES = "";

Deno.test("memberSettings() configures a single node if no nodes are listed", () => {
  assertEquals(memberSettings("3f9a", NO_NODES), { "node.id": "1", "cluster.members": "1@3f9a:7400" });
});

Deno.test("memberSettings() uses an IP address for a single node whose host name has only digits", () => {
  const settings = memberSettings("123456789012", NO_NODES);

  assertMatch(settings["cluster.members"] ?? "", /^1@\d+\.\d+\.\d+\.\d+:7400$/);
});

Deno.test("memberSettings() takes each node ID from the number that ends the host name", () => {
  assertEquals(memberSettings("pg2", "pg1, pg2"), {
    "node.id": "2",
    "node.name": "pg2",
    "cluster.members": "1@pg1:7400, 2@pg2:7400",
  });
});

Deno.test("memberSettings() adds 1 to host numbers that count from 0, as in a StatefulSet", () => {
  assertEquals(memberSettings("db-0", "db-1.db,db-0.db"), {
    "node.id": "1",
    "node.name": "db-0",
    "cluster.members": "2@db-1.db:7400, 1@db-0.db:7400",
  });
});

Deno.test("memberSettings() has an unlisted host join the listed ones", () => {
  // The listed host counts from 0, so db-3 is node 4. It takes its domain from that host too.
  assertEquals(memberSettings("db-3", "db-0.db"), {
    "node.id": "4",
    "node.name": "db-3",
    "cluster.join": "db-0.db:7400",
    "raft.advertise": "db-3.db:7400",
  });
});

Deno.test("memberSettings() rejects two hosts with the same number", async (t) => {
  const error = assertThrows(() => memberSettings("pg1", "pg1,pg1"), Error);

  assertStringIncludes(error.message, "pg1 and pg1 end in the same node number");
  await assertWording(t, error.message);
});

Deno.test("memberSettings() rejects a listed host without a number", async (t) => {
  const error = assertThrows(() => memberSettings("pg1", "pg1,db"), Error);

  assertStringIncludes(error.message, "db must end in a node number");
  await assertWording(t, error.message);
});

Deno.test("memberSettings() rejects an unlisted host whose name looks generated", async (t) => {
  const error = assertThrows(() => memberSettings("c0ffee42", "pg1,pg2"), Error);

  assertStringIncludes(error.message, "c0ffee42 does not match the naming pattern");
  await assertWording(t, error.message);
});

// The commands that control failover, against a fake node. `seen` lists the requests that it has received. As in
// Patroni, a node's tags say which roles it may take.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { fakeProblem, type FakeResponder } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The tags that the node reports for node 3, whatever it was sent. */
const TAGS = {
  nofailover: true,
  nosync: false,
  failover_priority: 100,
  noloadbalance: false,
  clonefrom: false,
  cascade_from: null,
};

const NODE = fakeRoutes({
  "POST /v1/pause": { paused: true },
  "POST /v1/resume": { paused: false },
  "PUT /v1/synchronous-mode": { mode: "strict" },
  "PUT /v1/nodes/3/tags": { id: 3, tags: TAGS },
  "GET /v1/explain": { mode: "quorum" },
  // Node 4 has no tags, because it runs no PostgreSQL.
  "GET /v1/cluster": { members: [{ id: 3, tags: TAGS }, { id: 4, tags: {} }] },
});

const COMMANDS = [
  {
    name: "failover pause pauses automatic failover",
    line: "failover pause",
    route: "POST /v1/pause",
    body: {},
    output: "Paused automatic failover",
  },
  {
    name: "failover resume ends the pause",
    line: "failover resume",
    route: "POST /v1/resume",
    body: {},
    output: "Resumed automatic failover",
  },
  {
    name: "replication mode sets the synchronous mode",
    line: "replication mode strict",
    route: "PUT /v1/synchronous-mode",
    body: { mode: "strict", author: "" },
    output: "Set synchronous_mode to strict",
  },
  {
    name: "replication mode without an argument reads the mode",
    line: "replication mode",
    route: "GET /v1/explain",
    body: null,
    output: "quorum",
  },
  {
    name: "node tags sends each value with its tag's type",
    line: "node tags 3 nofailover=true nosync=no failover_priority=0",
    route: "PUT /v1/nodes/3/tags",
    body: { nofailover: true, nosync: false, failover_priority: 0 },
    output: "node 3: nofailover=true nosync=false",
  },
  {
    name: "node tags takes a tag without a value for true",
    line: "node tags 3 nofailover",
    route: "PUT /v1/nodes/3/tags",
    body: { nofailover: true },
    output: "node 3: nofailover=true nosync=false",
  },
  {
    name: "node tags without a tag reads the tags",
    line: "node tags 3",
    route: "GET /v1/cluster",
    body: null,
    output: "node 3: nofailover=true nosync=false",
  },
];

for (const { name, line, route, body, output } of COMMANDS) {
  Deno.test(name, async (t) => {
    const { code, out, err, seen: [request] } = await ctl(line.split(" "), NODE);

    assertEquals(`${request?.method} ${request?.path}`, route);
    assertEquals(request?.body, body);
    assertEquals(code, EXIT.ok);
    assertEquals(err, "");
    assertStringIncludes(out, output);
    await assertWording(t, out);
  });
}

const USAGE_ERRORS = [
  { name: "node tags rejects a value that is not a boolean", line: "node tags 3 nofailover=maybe" },
  { name: "node tags rejects an unknown tag", line: "node tags 3 nofailovr=true" },
  { name: "node tags rejects a priority above 1000", line: "node tags 3 failover_priority=1001" },
  { name: "node tags rejects a priority without a value", line: "node tags 3 failover_priority" },
  { name: "node tags rejects a tag with two values", line: "node tags 3 nosync=true=false" },
  { name: "replication mode rejects an unknown mode", line: "replication mode auto" },
];

for (const { name, line } of USAGE_ERRORS) {
  Deno.test(name, async () => {
    const { code, seen } = await ctl(line.split(" "), NODE);

    assertEquals(code, EXIT.usage);
    assertEquals(seen, []);
  });
}

Deno.test("replication mode off warns of the consequences", async (t) => {
  const { err } = await ctl(["replication", "mode", "off"], NODE);

  assertStringIncludes(err, "there is no automatic failover from a lost host");
  await assertWording(t, err);
});

Deno.test("replication mode off does not warn with -q", async () => {
  const { err } = await ctl(["replication", "mode", "off", "-q"], NODE);

  assertEquals(err, "");
});

Deno.test("node tags --json prints the API's response", async () => {
  const { out } = await ctl(["node", "tags", "3", "nosync=true", "--json"], NODE);

  assertEquals(JSON.parse(out), { id: 3, tags: TAGS });
});

Deno.test("node tags fails with a hint for a node without PostgreSQL", async (t) => {
  const { code, err } = await ctl(["node", "tags", "4"], NODE);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "Node 4 is not a database node");
  assertStringIncludes(err, "Run pgraft ctl status");
  await assertWording(t, err);
});

Deno.test("failover pause -j prints the API's response", async () => {
  const { out } = await ctl(["failover", "pause", "-j"], NODE);

  assertEquals(JSON.parse(out), { paused: true });
});

Deno.test("failover pause is retried after an unknown outcome, because it is idempotent", async () => {
  const node: FakeResponder = (_request, requestNumber) =>
    requestNumber === 1 ? fakeProblem(504, "outcome_unknown") : Response.json({ paused: true });

  const { code, seen } = await ctl(["failover", "pause"], node);

  assertEquals(code, EXIT.ok);
  assertEquals(seen.length, 2);
});

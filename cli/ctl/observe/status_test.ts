// `ctl status` and its relatives, against a fake node. The command prints two responses: the state of the cluster, and
// that of the contacted node. `sampleOf()` fills the fields that a fixture omits.

import { assert, assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { STATUS_RESPONSE } from "../../../server/platform/http/schemas.ts";
import { AGENT_UNREACHABLE_TEXT, CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { type FakeIoOptions, fakeProblem, type FakeResponder, maskVolatile } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const ESC = "\x1b";
const RED = `${ESC}[31m`;
const GREEN = `${ESC}[32m`;
const CLEAR_SCREEN = `${ESC}[H${ESC}[2J`;

const CONTACTED_NODE = sampleOf(STATUS_RESPONSE, {
  id: 1,
  name: "node1",
  version: "1.2.3",
  state: "running",
  waiting_for: "",
  uptime_ms: 1500,
  disk_full: false,
  raft: { role: "leader", commit_index: 9, applied_index: 9 },
});

const LEADER = {
  id: 1,
  name: "node1",
  kind: "database",
  role: "none",
  state: "running",
  raft: "leader",
  last_contact_ms: 0,
};
/** A witness votes in Raft, but runs no PostgreSQL. A stopped one is shown as unreachable. */
const DOWN_WITNESS = {
  id: 2,
  name: "node2",
  kind: "witness",
  role: "none",
  state: "stopped",
  raft: "follower",
  last_contact_ms: 12_345,
};
/** A cluster that runs Raft, but no PostgreSQL. */
const RAFT_CLUSTER = sampleOf(CLUSTER_RESPONSE, {
  name: "c1",
  leader_id: 1,
  term: 3,
  has_quorum: true,
  paused: false,
  primary: null,
  sync: null,
  members: [LEADER, DOWN_WITNESS],
});

/** A database node that is a streaming standby. */
function standby(id: number): object {
  return {
    id,
    name: `node${id}`,
    kind: "database",
    host: `db${id}`,
    port: 5432,
    role: "standby",
    state: "streaming",
    timeline: 2,
    lag_bytes: 0,
    status_message: null,
    raft: "follower",
  };
}

const PRIMARY = { ...standby(1), role: "primary", state: "running", raft: "leader" };
/** A primary, and two standbys of which one must confirm each commit. */
const HEALTHY_CLUSTER = {
  ...RAFT_CLUSTER,
  service: { writable: true, text: "Writable on node1. Survives the loss of one node" },
  primary: { id: 1, epoch: 3, timeline: 2 },
  sync: { mode: "quorum", standbys: [2, 3], required: 1 },
  backup: null,
  members: [PRIMARY, standby(2), standby(3)],
};

function nodeIn(cluster: object): FakeResponder {
  return fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": CONTACTED_NODE });
}

/** Returns what `ctl status` prints for a cluster. */
async function statusOf(cluster: object, ...flags: string[]): Promise<string> {
  const { out } = await ctl(["status", ...flags], nodeIn(cluster));
  return out;
}

/** Presses Ctrl-C once the command has printed this many lines. */
function interruptAfterLines(count: number): FakeIoOptions {
  return {
    onOut: (out, interrupt) => {
      const completeLines = out.split("\n").length - 1;
      if (completeLines >= count) interrupt();
    },
  };
}

Deno.test("status reports a healthy cluster", async (t) => {
  const out = await statusOf(HEALTHY_CLUSTER);

  assertStringIncludes(out, "Healthy. Writable on node1");
  assertStringIncludes(out, "commits wait for node2 or node3");
  await assertWording(t, out);
});

Deno.test("status --wide adds the details of PostgreSQL and Raft", async (t) => {
  const out = await statusOf(HEALTHY_CLUSTER, "--wide");

  assertStringIncludes(out, "PostgreSQL: epoch 3, timeline 2, mode quorum");
  assertStringIncludes(out, "Raft: leader node1, term 3");
  await assertWording(t, out);
});

const DOWN_NODE3 = {
  ...standby(3),
  role: "none",
  state: "stopped",
  status_message: AGENT_UNREACHABLE_TEXT,
  status_code: "unreachable",
};
const DEGRADED_CLUSTER = {
  ...HEALTHY_CLUSTER,
  members: [PRIMARY, standby(2), DOWN_NODE3],
  findings: [{ severity: "warning", title: "node3 does not answer", text: "Start it", command: "start it" }],
};

Deno.test("status prints a finding with its remedy right below the summary", async () => {
  const out = await statusOf(DEGRADED_CLUSTER, "--wide");

  const [_summary, finding = "", command = ""] = out.split("\n");
  assertStringIncludes(finding, "node3 does not answer. Start it");
  assertStringIncludes(command, "start it");
});

Deno.test("status does not show a node that is down as a Raft follower", async (t) => {
  const out = await statusOf(DEGRADED_CLUSTER, "--wide");

  assertNotMatch(out, /node3 .*follower/);
  await assertWording(t, out);
});

const COMMITS_BLOCKED = {
  code: "commits_blocked",
  writable: false,
  spare_nodes: 0,
  text: "Reads work on node 1, commits wait",
};

Deno.test("status starts with the availability for clients", async () => {
  const out = await statusOf({ ...RAFT_CLUSTER, service: COMMITS_BLOCKED });

  const [summary] = out.split("\n");
  assertEquals(summary, COMMITS_BLOCKED.text);
});

Deno.test("status notes each node's tags, maintenance and configuration problems", async (t) => {
  const tags = { nofailover: true, nosync: false, cascade_from: null };
  const config = { pending_restart: ["shared_buffers"], error: "no memory" };
  const members = [{ ...LEADER, tags, config }, { ...DOWN_WITNESS, maintenance: true }];

  const out = await statusOf({ ...RAFT_CLUSTER, service: COMMITS_BLOCKED, members });

  assertStringIncludes(out, "node1: restart pending, configuration rejected, nofailover");
  assertStringIncludes(out, "node2: maintenance");
  await assertWording(t, out);
});

Deno.test("status names a synchronous standby that was just removed", async () => {
  // Node 3 is no longer a member, but still one of the standbys in `sync`.
  const out = await statusOf({ ...HEALTHY_CLUSTER, members: [PRIMARY, standby(2)] });

  assertStringIncludes(out, "node2 or removed node 3");
});

Deno.test("status fails without a leader, but still lists the nodes", async (t) => {
  const { code, out } = await ctl(["status"], nodeIn({ ...RAFT_CLUSTER, leader_id: 0, has_quorum: false }));

  assertEquals(code, EXIT.noLeader);
  assertStringIncludes(out, "there is no Raft leader");
  assertEquals(out.match(/node\d/g), ["node1", "node2"]);
  await assertWording(t, out);
});

Deno.test("status --json prints the API's responses", async () => {
  const out = await statusOf(RAFT_CLUSTER, "--json");

  assertEquals(JSON.parse(out), { cluster: RAFT_CLUSTER, node: CONTACTED_NODE });
});

Deno.test("status uses no colors if they are disabled, even on a terminal", async () => {
  const { out } = await ctl(["status"], nodeIn(RAFT_CLUSTER), { isTerminal: true, color: false });

  assert(!out.includes(ESC));
});

Deno.test("status colors the states if colors are enabled", async (t) => {
  const { out } = await ctl(["status"], nodeIn(RAFT_CLUSTER), { color: true });

  assertStringIncludes(out, `${GREEN}running`);
  assertStringIncludes(out, `${RED}unreachable`);
  await assertWording(t, out.replaceAll(ESC, "<ESC>"));
});

Deno.test("status escapes control characters in node names", async () => {
  const out = await statusOf({ ...RAFT_CLUSTER, members: [{ ...LEADER, name: `a${CLEAR_SCREEN}b` }] });

  assert(!out.includes(ESC));
});

/** What a later version of pgraft might send: the fields `region` and `zone`, and a new state. */
const FUTURE_CLUSTER = {
  region: "b",
  ...RAFT_CLUSTER,
  members: [{ zone: "a", ...RAFT_CLUSTER.members[0], state: "upgrading" }],
};

Deno.test("status shows a state that only a later version knows", async () => {
  assertStringIncludes(await statusOf(FUTURE_CLUSTER), "upgrading");
});

Deno.test("status --json passes on the fields of a later version, in their order", async () => {
  const { cluster } = JSON.parse(await statusOf(FUTURE_CLUSTER, "--json"));

  assertEquals(JSON.stringify(cluster), JSON.stringify(FUTURE_CLUSTER));
});

Deno.test("status --watch writes lines of JSON to a pipe until Ctrl-C", async () => {
  const { code, out } = await ctl(["status", "--watch", "50ms"], nodeIn(RAFT_CLUSTER), interruptAfterLines(3));

  assertEquals(code, EXIT.interrupted);
  // The tests' clock stands at 0.
  const update = { time: "1970-01-01T00:00:00.000Z", cluster: RAFT_CLUSTER, node: CONTACTED_NODE };
  assertEquals(out.trim().split("\n").map((line) => JSON.parse(line)), [update, update, update]);
});

Deno.test("status --watch continues after it has reported a failed request", async () => {
  const node: FakeResponder = (request, requestNumber) =>
    requestNumber === 1 ? fakeProblem(403, "forbidden") : nodeIn(RAFT_CLUSTER)(request, requestNumber);

  const { out } = await ctl(["status", "-w0.05"], node, interruptAfterLines(2));

  const [first, second] = out.trim().split("\n").map((line) => JSON.parse(line));
  assertEquals(first.error.code, "forbidden");
  assertEquals(second.cluster, RAFT_CLUSTER);
});

Deno.test("node list --watch clears the screen on a terminal", async (t) => {
  const nodes = [{ id: 1, name: "n1", leader: true }];
  const node = fakeRoutes({ "GET /v1/nodes": { nodes }, "GET /v1/cluster": RAFT_CLUSTER });

  const { code, out } = await ctl(["node", "list", "-w"], node, { isTerminal: true, ...interruptAfterLines(1) });

  assertEquals(code, EXIT.interrupted);
  assert(out.startsWith(CLEAR_SCREEN));
  await assertWording(t, out.replaceAll(ESC, "<ESC>"));
});

Deno.test("health --wait keeps waiting while fault tolerance is unknown", async () => {
  const text = "Writable on node1. Fault tolerance is unknown";
  const unknown = { ...HEALTHY_CLUSTER, service: { code: "fault_tolerance_unknown", writable: true, text } };
  const firstPolls = [unknown, unknown];
  const node: FakeResponder = ({ path }) =>
    Response.json(path === "/v1/cluster" ? firstPolls.shift() ?? HEALTHY_CLUSTER : CONTACTED_NODE);

  const { code, out } = await ctl(["health", "--wait"], node);

  assertEquals(firstPolls, []);
  assertEquals(code, EXIT.ok);
  assertEquals(out, "Healthy\n");
});

Deno.test("a malformed response to a read is reported by its field, without the value", async (t) => {
  const { code, out, err } = await ctl(["kv", "get", "k"], () => Response.json({ revision: "secret" }));

  assertEquals(code, EXIT.failure);
  assertEquals(out, "");
  assert(!err.includes("secret"));
  assertStringIncludes(err, "revision is not of type number");
  await assertWording(t, maskVolatile(err));
});

Deno.test("a malformed response to a write leaves its outcome unknown", async (t) => {
  // The response lacks the revision.
  const { code, err } = await ctl(["kv", "put", "k", "v"], () => new Response("{}"));

  assertEquals(code, EXIT.unknown);
  assertStringIncludes(err, "pgraft ctl raft change ");
  await assertWording(t, maskVolatile(err));
});

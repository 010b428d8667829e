import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { STATUS_RESPONSE } from "../../../server/platform/http/schemas.ts";
import { AGENT_UNREACHABLE_TEXT, CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { fakeProblem, type FakeResponder, maskVolatile } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const MEMBERS = [
  { id: 1, name: "node1", kind: "database", role: "none", state: "running", raft: "leader", last_contact_ms: 0 },
  {
    id: 2,
    name: "node2",
    kind: "witness",
    role: "none",
    state: "stopped",
    raft: "follower",
    last_contact_ms: 12_345,
  },
];

const CLUSTER = sampleOf(CLUSTER_RESPONSE, {
  name: "c1",
  leader_id: 1,
  term: 3,
  has_quorum: true,
  paused: false,
  primary: null,
  sync: null,
  members: MEMBERS,
});
const STATUS = sampleOf(STATUS_RESPONSE, {
  id: 1,
  name: "node1",
  version: "1.2.3",
  state: "running",
  waiting_for: "",
  uptime_ms: 1500,
  disk_full: false,
  raft: { role: "leader", commit_index: 9, applied_index: 9 },
});
const NODE = fakeRoutes({ "GET /v1/cluster": CLUSTER, "GET /v1/status": STATUS });

const STANDBY = {
  role: "standby",
  state: "streaming",
  timeline: 2,
  lag_bytes: 0,
  status_message: null,
  raft: "follower",
};
const DATABASE_NODES = [
  { ...STANDBY, role: "primary", state: "running", raft: "leader" },
  STANDBY,
  STANDBY,
].map((member, index) => ({
  ...member,
  id: index + 1,
  name: `node${index + 1}`,
  kind: "database",
  host: `db${index + 1}`,
  port: 5432,
}));
const HEALTHY = {
  ...CLUSTER,
  service: { writable: true, text: "Writable on node1. Survives the loss of one node" },
  primary: { id: 1, epoch: 3, timeline: 2 },
  sync: { mode: "quorum", standbys: [2, 3], required: 1 },
  backup: null,
  members: DATABASE_NODES,
};

async function statusOf(cluster: object, ...flags: string[]): Promise<string> {
  return (await ctl(["status", ...flags], fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": STATUS }))).out;
}

Deno.test("status reports a healthy cluster, and shows epochs and terms only with --wide", async (t) => {
  await assertWording(t, await statusOf(HEALTHY));
  await assertWording(t, await statusOf(HEALTHY, "--wide"));
});

Deno.test("status prints a finding and its remedy below the summary, and does not show a down node as a follower", async (t) => {
  const dead = {
    ...DATABASE_NODES[2],
    role: "none",
    state: "stopped",
    status_message: AGENT_UNREACHABLE_TEXT,
    status_code: "unreachable",
  };
  const findings = [{ severity: "warning", title: "node3 does not answer", text: "Start it", command: "start it" }];
  const out = await statusOf({ ...HEALTHY, findings, members: [...DATABASE_NODES.slice(0, 2), dead] }, "--wide");

  assertMatch(out, /^.*\n.*node3 does not answer.*Start it\n.*start it\n/);
  assertNotMatch(out, /node3 .*follower/);
  await assertWording(t, out);
});

Deno.test("status starts with the availability for clients, and notes tags, maintenance and pending restarts", async (t) => {
  const service = {
    code: "commits_blocked",
    writable: false,
    spare_nodes: 0,
    text: "Reads work on node 1, commits wait",
  };
  const members = [
    {
      ...MEMBERS[0],
      tags: { nofailover: true, nosync: false, cascade_from: null },
      config: { pending_restart: ["shared_buffers"], error: "no memory" },
    },
    { ...MEMBERS[1], maintenance: true },
  ];
  const cluster = { ...CLUSTER, service, members };
  const { out } = await ctl(["status"], fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": STATUS }));

  const [summary] = out.split("\n");
  assertEquals(summary, service.text);
  await assertWording(t, out);
});

Deno.test("status names a synchronous standby that was just removed", async () => {
  assertStringIncludes(await statusOf({ ...HEALTHY, members: DATABASE_NODES.slice(0, 2) }), "node2 or removed node 3");
});

Deno.test("status --json prints the API's responses", async () => {
  const { out } = await ctl(["status", "--json"], NODE);

  assertEquals(JSON.parse(out), { cluster: CLUSTER, node: STATUS });
});

Deno.test("status exits 3 without a leader, and still lists the nodes", async (t) => {
  const leaderless = { ...CLUSTER, leader_id: 0, has_quorum: false };
  const { code, out } = await ctl(["status"], fakeRoutes({ "GET /v1/cluster": leaderless, "GET /v1/status": STATUS }));

  assertEquals(code, 3);
  await assertWording(t, out);
});

Deno.test("status uses colors only when they are enabled", async (t) => {
  const plain = await ctl(["status"], NODE, { isTerminal: true });
  const coloured = await ctl(["status"], NODE, { color: true });

  assertEquals(plain.out.includes("\x1b"), false);
  for (const color of ["\x1b[31m", "\x1b[32m"]) assertStringIncludes(coloured.out, color);
  await assertWording(t, coloured.out.replaceAll("\x1b", "<ESC>"));
});

Deno.test("status escapes control characters in node names", async () => {
  const evil = { ...CLUSTER, members: [{ ...MEMBERS[0], name: "a\x1b[2Jb" }] };
  const { out } = await ctl(["status"], fakeRoutes({ "GET /v1/cluster": evil, "GET /v1/status": STATUS }));

  assertEquals(out.includes("\x1b"), false);
});

Deno.test("status --watch writes lines of JSON until Ctrl-C, and exits 130", async () => {
  const { code, out } = await ctl(["status", "--watch", "50ms"], NODE, {
    onOut: (text, interrupt) => {
      if (text.split("\n").length > 3) interrupt();
    },
  });
  const lines = out.trim().split("\n").map((line) => JSON.parse(line));

  assertEquals(code, 130);
  assertEquals(lines, Array(3).fill({ time: "1970-01-01T00:00:00.000Z", cluster: CLUSTER, node: STATUS }));
});

Deno.test("status --watch reports a failed request and continues", async () => {
  const answer: FakeResponder = (seen, count) => count === 1 ? fakeProblem(403, "forbidden") : NODE(seen, count);
  const { out } = await ctl(["status", "-w0.05"], answer, {
    onOut: (text, interrupt) => {
      if (text.split("\n").length > 2) interrupt();
    },
  });
  const [first, second] = out.trim().split("\n").map((line) => JSON.parse(line));

  assertEquals(first.error.code, "forbidden");
  assertEquals(second.cluster, CLUSTER);
});

Deno.test("node list --watch clears the screen on a terminal", async (t) => {
  const nodes = { nodes: [{ id: 1, name: "n1", leader: true }] };
  const { code, out } = await ctl(
    ["node", "list", "-w"],
    fakeRoutes({ "GET /v1/nodes": nodes, "GET /v1/cluster": CLUSTER }),
    { isTerminal: true, onOut: (_out, interrupt) => interrupt() },
  );

  assertEquals(code, 130);
  assert(out.startsWith("\x1b[H\x1b[2J"));
  await assertWording(t, out.replaceAll("\x1b", "<ESC>"));
});

Deno.test("a response that does not fit its schema is refused with the field's name", async (t) => {
  const malformed = (): Response => Response.json({ revision: "secret" });
  const read = await ctl(["kv", "get", "k"], malformed);
  assertEquals([read.code, read.out], [1, ""]);
  await assertWording(t, maskVolatile(read.err));
  assertEquals(read.err.includes("secret"), false);

  const change = await ctl(["kv", "put", "k", "v"], () => new Response("{}"));
  assertEquals(change.code, 4);
  await assertWording(t, maskVolatile(change.err));
  assertStringIncludes(change.err, "pgraft ctl raft change ");
});

Deno.test("status accepts the new fields and states of a later version, and --json prints them", async () => {
  const members = [{ zone: "a", ...CLUSTER.members[0], state: "upgrading" }];
  const cluster = { region: "b", ...CLUSTER, members };
  const node = fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": STATUS });

  assertStringIncludes((await ctl(["status"], node)).out, "upgrading");
  const { out } = await ctl(["status", "--json"], node);
  assertEquals(JSON.stringify(JSON.parse(out).cluster), JSON.stringify(cluster));
});

Deno.test("health --wait keeps waiting while fault tolerance is unknown", async () => {
  const text = "Writable on node1. Fault tolerance is unknown";
  const unknown = { ...HEALTHY, service: { code: "fault_tolerance_unknown", writable: true, text } };
  let polls = 0;
  const respond: FakeResponder = (seen, count) => {
    if (seen.path === "/v1/cluster") polls += 1;
    return fakeRoutes({ "GET /v1/cluster": polls < 3 ? unknown : HEALTHY, "GET /v1/status": STATUS })(seen, count);
  };
  const { code, out } = await ctl(["health", "--wait"], respond);

  assertEquals([code, out], [0, "Healthy\n"]);
});

// `ctl switchover`, `failover` and `history`, against a fake node. `seen` lists the requests that it has received.
//
// An epoch is the term of one primary. A synchronous rule says how many of which standbys must confirm a commit. A
// failover that can't reach enough of them may lose commits, so it needs --allow-data-loss to override the rule.

import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { setTimeout } from "node:timers/promises";
import { HISTORY_RESPONSE } from "../../../server/status/schemas.ts";
import { freePort } from "../../../tests/kits/base/ports.ts";
import {
  type CliResult,
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  type RecordedRequest,
  runMain,
  startFakeNode,
} from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../../tests/wording/patterns/command_line.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const MENTIONS_DATA_LOSS = /may be lost/;
const SYNC_RULE = "node 1 needs 1 of 2, 3 (epoch 3)";

/** The history's record of a switchover from node 1 to node 2. Its figures are arbitrary. */
const RECORD = sampleOf(HISTORY_RESPONSE.entries.history.item, {
  epoch: 4,
  kind: "switchover",
  reason: "switchover",
  from: 1,
  to: 2,
  timeline: 3,
  selection_reason: "node 2 was asked for",
  overridden_sync_rules: [],
  writes_stopped_at_ms: 0,
  phases_ms: { detect: 0, compare: 31, promote: 20, verify: 8, open: 1 },
  downtime_ms: 77,
  discarded_wal: [{ id: 1, bytes: 2048, commits: 3 }],
});
/** The node's response to every switchover and failover: node 2 has become the primary. */
const PRIMARY_CHANGE = { primary: 2, epoch: 4, record: RECORD };

const PRIMARY = { node_id: 1, code: "primary", text: "node 1 is the primary" };
const UNREACHABLE = { node_id: 2, code: "node_unreachable", text: "node 2 can't: its agent is gone" };
const STANDBY = { node_id: 3, code: "standby", text: "node 3 stands by at 3/0/3000060" };

/** The node's account of the cluster's state, which `failover status` prints. */
const EXPLANATION = {
  phase: "running",
  epoch: 3,
  paused: false,
  mode: "quorum",
  sync_rules: [SYNC_RULE],
  next_action: null,
  explanations: [{ node_id: null, code: "well", text: "Nothing is to be done" }],
  nodes: [PRIMARY, UNREACHABLE, STANDBY],
};

/** What the node's dry run of a failover says about the WAL archive. */
const ARCHIVE_WARNING = "The archive has more";

const NODE = fakeRoutes({
  "GET /v1/explain": EXPLANATION,
  "GET /v1/cluster": { primary: { id: 1 } },
  "POST /v1/switchover": PRIMARY_CHANGE,
  "POST /v1/failover": PRIMARY_CHANGE,
  "POST /v1/dry-run": { nodes: [1], archive: ARCHIVE_WARNING },
});

/** Answers reads as `NODE` does, and a request for a change with `respond`. */
function nodeAnsweringChangeWith(respond: FakeResponder): FakeResponder {
  return (request, count) => request.method === "GET" ? NODE(request, count) : respond(request, count);
}

/** Returns the requests other than reads. */
function changesIn(seen: readonly RecordedRequest[]): { route: string; body: unknown }[] {
  return seen.filter(({ method }) => method !== "GET").map(({ method, path, body }) => ({
    route: `${method} ${path}`,
    body,
  }));
}

const REQUESTS = [
  { line: "switchover --yes", route: "POST /v1/switchover", body: {} },
  { line: "switchover --yes 2", route: "POST /v1/switchover", body: { target: 2 } },
  { line: "cluster switchover --yes 2", route: "POST /v1/switchover", body: { target: 2 } },
  { line: "failover --yes", route: "POST /v1/failover", body: {} },
  { line: "failover 2 -y", route: "POST /v1/failover", body: { target: 2 } },
];

for (const { line, route, body } of REQUESTS) {
  Deno.test(`ctl ${line} requests one change of primary`, async (t) => {
    const { code, out, err, seen } = await ctl(line.split(" "), NODE);

    assertEquals(changesIn(seen), [{ route, body }]);
    assertEquals(code, EXIT.ok);
    assertEquals(err, "");
    assertStringIncludes(out, "node 2 is the primary now");
    await assertWording(t, out);
  });
}

Deno.test("switchover --json prints the API's response", async () => {
  const { out } = await ctl(["switchover", "--yes", "--json"], NODE);

  assertEquals(JSON.parse(out), PRIMARY_CHANGE);
});

// Confirmation. `typed` is the user's answer to the prompt. Without it, there is no terminal.

Deno.test("switchover without a terminal needs --yes", async () => {
  const { code } = await ctl(["switchover"], NODE);

  assertEquals(code, EXIT.usage);
});

Deno.test("a confirmed switchover applies only to the primary that the prompt named", async (t) => {
  const { err, seen } = await ctl(["switchover"], NODE, { typed: "y" });

  assertStringIncludes(err, "will replace node 1 as the primary");
  await assertWording(t, err);
  assertEquals(seen.at(-1)?.body, { from: 1 });
});

Deno.test("failover without a terminal needs --yes", async (t) => {
  const { code, err, seen } = await ctl(["failover"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(changesIn(seen), []);
  assertStringIncludes(err, "--yes");
  await assertWording(t, err);
});

for (const answer of ["y", "YES"]) {
  Deno.test(`failover proceeds on the answer "${answer}"`, async (t) => {
    const { code, err, seen } = await ctl(["failover"], NODE, { typed: `${answer}\n` });

    assertEquals(code, EXIT.ok);
    assertEquals(changesIn(seen).length, 1);
    assertStringIncludes(err, "Continue? [y/N]");
    await assertWording(t, err);
  });
}

for (const answer of ["n", "", "yesterday"]) {
  Deno.test(`failover is canceled by the answer "${answer}"`, async (t) => {
    const { code, err, seen } = await ctl(["failover"], NODE, { typed: `${answer}\n` });

    assertEquals(code, EXIT.failure);
    assertEquals(changesIn(seen), []);
    assertStringIncludes(err, "Canceled; nothing was changed");
    await assertWording(t, err);
  });
}

Deno.test("the prompt of failover names a node that can't take over", async () => {
  const { err } = await ctl(["failover"], NODE, { typed: "n\n" });

  assertStringIncludes(err, UNREACHABLE.text);
});

// Data loss

Deno.test("the prompt of an ordinary failover does not warn of data loss", async () => {
  const { err } = await ctl(["failover"], NODE, { typed: "n\n" });

  assertNotMatch(err, MENTIONS_DATA_LOSS);
});

Deno.test("the prompt of failover --allow-data-loss says what is at risk", async (t) => {
  const { err } = await ctl(["failover", "--allow-data-loss"], NODE, { typed: "no\n" });

  assertMatch(err, MENTIONS_DATA_LOSS);
  assertStringIncludes(err, ARCHIVE_WARNING);
  assertStringIncludes(err, `  ${SYNC_RULE}`);
  await assertWording(t, err);
});

Deno.test("failover --allow-data-loss passes the permission on to the node", async (t) => {
  const { code, out, seen } = await ctl(["failover", "2", "--allow-data-loss", "--yes"], NODE);

  assertEquals(changesIn(seen), [{ route: "POST /v1/failover", body: { target: 2, allow_data_loss: true } }]);
  assertEquals(code, EXIT.ok);
  await assertWording(t, out);
});

Deno.test("failover --allow-data-loss warns to power off the old primary, even with --yes", async (t) => {
  const { err } = await ctl(["failover", "2", "--allow-data-loss", "--yes"], NODE);

  assertStringIncludes(err, "its host must be powered off");
  await assertWording(t, err);
});

Deno.test("failover --allow-data-loss lists the synchronous rules that it overrode", async (t) => {
  const record = { ...RECORD, overridden_sync_rules: [SYNC_RULE] };
  const node = fakeRoutes({ "GET /v1/explain": EXPLANATION, "POST /v1/failover": { ...PRIMARY_CHANGE, record } });

  const { out } = await ctl(["failover", "--allow-data-loss", "--yes"], node);

  assertStringIncludes(out, SYNC_RULE);
  await assertWording(t, out);
});

Deno.test("failover names the nodes and the rules when it is refused because commits could be lost", async (t) => {
  const detail = "Acknowledged commits could be lost";
  const refusal = fakeProblem(409, "conflict", { detail, missing: [1, 2], rules: [SYNC_RULE] });
  const node = fakeRoutes({ "GET /v1/explain": EXPLANATION, "POST /v1/failover": refusal });

  const { code, err } = await ctl(["failover", "--yes"], node);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, detail);
  assertStringIncludes(err, "stopped receiving WAL: node 1, node 2");
  assertStringIncludes(err, SYNC_RULE);
  await assertWording(t, maskVolatile(err));
});

// Interruptions and timeouts

for (const command of ["switchover", "failover"]) {
  Deno.test(`${command} reports an unknown outcome when its connection breaks`, async () => {
    const node = nodeAnsweringChangeWith(() => {
      const brokenBody = new ReadableStream({ start: (controller) => controller.error("cut") });
      return new Response(brokenBody);
    });

    const { code, err, seen } = await ctl([command, "--yes"], node);

    assertEquals(code, EXIT.unknown);
    assertEquals(changesIn(seen).length, 1);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
    assertStringIncludes(err, "pgraft ctl history");
  });
}

/** Runs a switchover, and presses Ctrl-C while the node is handling the request. */
async function interruptSwitchover(): Promise<CliResult> {
  let pressCtrlC = (): void => {};
  const response = Promise.withResolvers<Response>();
  await using node = startFakeNode(nodeAnsweringChangeWith(() => {
    pressCtrlC();
    return response.promise;
  }));

  const result = await runMain(["ctl", "--api", node.api, "switchover", "--yes"], {
    onListen: (interrupt) => pressCtrlC = interrupt,
  });

  // The node can't shut down while a request is unanswered.
  response.resolve(Response.json({}));
  return result;
}

Deno.test("an interrupted switchover points to ctl history", async (t) => {
  const { code, err } = await interruptSwitchover();

  assertEquals(code, EXIT.interrupted);
  assertStringIncludes(err, "pgraft ctl history");
  await assertWording(t, maskVolatile(err));
});

Deno.test("switchover gives its whole timeout to the node that responds", async () => {
  // An even share of 10 s among 20 addresses would be 500 ms, and this node takes longer.
  await using node = startFakeNode(nodeAnsweringChangeWith(() => setTimeout(600, Response.json(PRIMARY_CHANGE))));
  const [firstClosed, ...otherClosed] = Array.from({ length: 19 }, () => `127.0.0.1:${freePort()}`);
  const addresses = [firstClosed, node.api, ...otherClosed].join(",");

  const { code, err } = await runMain(["ctl", "--api", addresses, "switchover", "--yes", "--timeout", "10s"]);

  assertEquals(err, "");
  assertEquals(code, EXIT.ok);
});

for (const [command, timeout] of Object.entries({ switchover: "5min", failover: "75s" })) {
  Deno.test(`${command} --help shows its own default timeout in place of the general one`, async () => {
    const { out } = await runMain(["ctl", command, "--help"]);

    assertEquals(out.match(/--timeout TIME/g)?.length, 1);
    assertStringIncludes(out, `default ${timeout}`);
  });
}

// ctl history

function nodeWithHistory(...history: object[]): FakeResponder {
  return fakeRoutes({ "GET /v1/failover/history": { history } });
}

Deno.test("history shows the changes as an aligned table", async (t) => {
  const node = nodeWithHistory({ ...RECORD, kind: "switchover", from: 1, to: 2, timeline: 3, downtime_ms: 77 });

  const { code, out } = await ctl(["history", "--wide"], node);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "KIND        FROM    TO      TIMELINE  DOWNTIME");
  assertStringIncludes(out, "switchover  node 1  node 2  3         77 ms");
  await assertWording(t, out);
});

Deno.test("history shows a forced change that ended without a primary", async (t) => {
  const node = nodeWithHistory({
    ...RECORD,
    to: 0, // No node was promoted, so there is no new timeline either.
    timeline: 0,
    downtime_ms: null,
    phases_ms: { detect: 5, compare: null },
    overridden_sync_rules: [SYNC_RULE],
    discarded_wal: [{ id: 1, bytes: 10, commits: 1, may_be_acknowledged: true }],
  });

  const { out } = await ctl(["history", "--wide"], node);

  assertStringIncludes(out, "FROM    TO  TIMELINE  DOWNTIME");
  assertStringIncludes(out, "node 1  -   -         -");
  assertStringIncludes(out, "commits confirmed only by unavailable nodes");
  await assertWording(t, out);
});

Deno.test("history warns that a failover with synchronous mode off may have lost commits", async (t) => {
  const node = nodeWithHistory({ ...RECORD, discarded_wal: [], possible_loss: "the synchronous mode was off" });

  const { out } = await ctl(["history"], node);

  assertStringIncludes(out, "the latest commits, because the synchronous mode was off");
  await assertWording(t, out);
});

Deno.test("history -n limits the records of --json too", async () => {
  const newest = { ...RECORD, epoch: 4 };
  const older = { ...RECORD, epoch: 3 };
  const oldest = { ...RECORD, epoch: 2 };

  const { out } = await ctl(["history", "-n2", "--json"], nodeWithHistory(newest, older, oldest));

  assertEquals(JSON.parse(out), { history: [newest, older] });
});

// ctl failover status

/** A node whose explanation differs from `EXPLANATION` in these fields. */
function nodeExplaining(fields: object): FakeResponder {
  return fakeRoutes({ "GET /v1/explain": { ...EXPLANATION, ...fields } });
}

Deno.test("failover status shows the phase, the nodes, the synchronous rules and the findings", async (t) => {
  const { code, out } = await ctl(["failover", "status"], NODE);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "State: primary established"); // The phase "running".
  for (const { text } of EXPLANATION.nodes) assertStringIncludes(out, text);
  assertStringIncludes(out, SYNC_RULE);
  assertStringIncludes(out, "Findings:\n  Nothing is to be done");
  await assertWording(t, out);
});

Deno.test("failover status shows only the last known state without a quorum", async (t) => {
  const node = nodeExplaining({
    service: { code: "no_quorum", writable: false, spare_nodes: 0, text: "Not writable" },
    next_action: "start_primary_change",
  });

  const { out } = await ctl(["failover", "status"], node);

  assertStringIncludes(out, STANDBY.text);
  // The findings and the next action may be out of date.
  assertNotMatch(out, /Nothing is to be done|attempt|Next action/);
  await assertWording(t, out);
});

Deno.test("failover status describes a failover in progress without protocol terms", async (t) => {
  const protocolTerms = /epoch|seal|grant/i;
  const node = nodeExplaining({
    phase: "selecting_primary",
    next_action: "promote",
    sync_rules: [],
    nodes: [],
    explanations: [],
  });

  const { out } = await ctl(["failover", "status"], node);

  assertNotMatch(out, protocolTerms);
  assertStringIncludes(out, "stopping replication to select a new primary");
  await assertWording(t, out);
});

Deno.test("failover status escapes terminal control characters", async (t) => {
  const node = nodeExplaining({ explanations: [{ node_id: 1, code: "x", text: "a\x1b[2J" }], paused: true });

  const { out } = await ctl(["failover", "status"], node);

  assert(!out.includes("\x1b"));
  await assertWording(t, out);
});

Deno.test("failover status NODE shows only that node", async () => {
  const { code, out } = await ctl(["failover", "status", String(UNREACHABLE.node_id)], NODE);

  assertEquals(code, EXIT.ok);
  assertEquals(out, `${UNREACHABLE.text}\n`);
});

Deno.test("failover status NODE shows only that node in JSON", async () => {
  const { out } = await ctl(["failover", "status", String(UNREACHABLE.node_id), "-j"], NODE);

  assertEquals(JSON.parse(out).nodes, [UNREACHABLE]);
});

Deno.test("failover status NODE fails for an unknown node", async (t) => {
  const { code, err } = await ctl(["failover", "status", "9"], NODE);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "Node 9 is not a database node");
  await assertWording(t, err);
});

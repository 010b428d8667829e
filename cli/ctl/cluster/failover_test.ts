// `ctl switchover`, `failover` and `history`, against a fake node. Exit codes: 1 is a failure, 2 a usage error, 4 an
// unknown outcome, 130 Ctrl-C.

import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { HISTORY_RESPONSE } from "../../../server/status/schemas.ts";
import { freePort } from "../../../tests/kits/base/ports.ts";
import {
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  runMain,
  startFakeNode,
} from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../../tests/wording/patterns/command_line.ts";

const optionDefaultMessage = (value: string): string => `default ${value}`;
const MENTIONS_DATA_LOSS = /may be lost/;

const assertWording = wordingOf(import.meta.url);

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
const PRIMARY_CHANGE = { primary: 2, epoch: 4, record: RECORD };

const EXPLANATION = {
  phase: "running",
  epoch: 3,
  paused: false,
  mode: "quorum",
  sync_rules: ["node 1 needs 1 of 2, 3 (epoch 3)"],
  next_action: null,
  explanations: [{ node_id: null, code: "well", text: "Nothing is to be done" }],
  nodes: [
    { node_id: 1, code: "primary", text: "node 1 is the primary" },
    { node_id: 2, code: "node_unreachable", text: "node 2 can't: its agent is gone" },
    { node_id: 3, code: "standby", text: "node 3 stands by at 3/0/3000060" },
  ],
};

const NODE = fakeRoutes({
  "GET /v1/explain": EXPLANATION,
  "GET /v1/failover/history": { history: [RECORD] },
  "GET /v1/cluster": { primary: { id: 1 } },
  "POST /v1/switchover": PRIMARY_CHANGE,
  "POST /v1/failover": PRIMARY_CHANGE,
  "POST /v1/dry-run": { nodes: [1], archive: "The archive has more" },
});

const requests: Array<[string[], string, unknown]> = [
  [["switchover", "--yes"], "POST /v1/switchover", {}],
  [["switchover", "--yes", "2"], "POST /v1/switchover", { target: 2 }],
  [["cluster", "switchover", "--yes", "2"], "POST /v1/switchover", { target: 2 }],
  [["failover", "--yes"], "POST /v1/failover", {}],
  [["failover", "2", "-y"], "POST /v1/failover", { target: 2 }],
  [["failover", "2", "--allow-data-loss", "--yes"], "POST /v1/failover", { target: 2, allow_data_loss: true }],
];

for (const [args, route, body] of requests) {
  Deno.test(`ctl ${args.join(" ")} sends ${route} once, and reports the result`, async (t) => {
    const { code, out, err, seen } = await ctl(args, NODE);
    const changes = seen.filter(({ method }) => method !== "GET");

    assertEquals(code, 0);
    await assertWording(t, out);
    if (args.includes("--allow-data-loss")) await assertWording(t, err);
    else assertEquals(err, "");
    assertEquals(changes.map(({ method, path }) => `${method} ${path}`), [route]);
    assertEquals(changes[0]?.body, body);
  });
}

Deno.test("a confirmed switchover applies only to the primary that the prompt named", async (t) => {
  assertEquals((await ctl(["switchover"], NODE)).code, 2);
  const { err, seen } = await ctl(["switchover"], NODE, { typed: "y" });
  await assertWording(t, err);
  assertEquals(seen.at(-1)?.body, { from: 1 });
});

Deno.test("switchover --json prints the API's response", async () => {
  const { out } = await ctl(["switchover", "--yes", "--json"], NODE);
  assertEquals(JSON.parse(out), PRIMARY_CHANGE);
});

Deno.test("failover --allow-data-loss lists the synchronous rules that it overrode", async (t) => {
  const record = { ...RECORD, overridden_sync_rules: EXPLANATION.sync_rules };
  const { out } = await ctl(
    ["failover", "--allow-data-loss", "--yes"],
    fakeRoutes({ "GET /v1/explain": EXPLANATION, "POST /v1/failover": { ...PRIMARY_CHANGE, record } }),
  );

  assertStringIncludes(out, "node 1 needs 1 of 2, 3 (epoch 3)");
  await assertWording(t, out);
});

const CONFIRMATIONS: Array<[typed: string, exitCode: number, changes: number]> = [
  ["y\n", 0, 1],
  ["YES\n", 0, 1],
  ["n\n", 1, 0],
  ["\n", 1, 0],
  ["yesterday\n", 1, 0],
];

for (const [typed, exitCode, changes] of CONFIRMATIONS) {
  Deno.test(`failover prompts, and takes ${JSON.stringify(typed)} for ${exitCode === 0 ? "yes" : "no"}`, async (t) => {
    const { code, err, seen } = await ctl(["failover"], NODE, { typed });

    assertEquals(code, exitCode);
    assertEquals(seen.filter(({ method }) => method === "POST").length, changes);
    await assertWording(t, err);
    assertStringIncludes(err, "node 2 can't: its agent is gone");
    assertNotMatch(err, MENTIONS_DATA_LOSS);
  });
}

Deno.test("failover --allow-data-loss shows the rules before it asks", async (t) => {
  const { err } = await ctl(["failover", "--allow-data-loss"], NODE, { typed: "no\n" });
  assertMatch(err, MENTIONS_DATA_LOSS);
  assertStringIncludes(err, "The archive has more");
  assertStringIncludes(err, "  node 1 needs 1 of 2, 3 (epoch 3)");
  await assertWording(t, err);
});

Deno.test("failover without a terminal needs --yes, and says what would happen", async (t) => {
  const { code, err, seen } = await ctl(["failover"], NODE);

  assertEquals(code, 2);
  assertEquals(seen.filter(({ method }) => method === "POST"), []);
  assertStringIncludes(err, "--yes");
  await assertWording(t, err);
});

Deno.test("failover that could lose commits names the nodes and the rules", async (t) => {
  const refusal = fakeProblem(409, "conflict", {
    detail: "Acknowledged commits could be lost",
    missing: [1, 2],
    rules: EXPLANATION.sync_rules,
  });
  const { code, err } = await ctl(
    ["failover", "--yes"],
    fakeRoutes({ "GET /v1/explain": EXPLANATION, "POST /v1/failover": refusal }),
  );

  assertEquals(code, 1);
  assertStringIncludes(err, "Acknowledged commits could be lost");
  await assertWording(t, maskVolatile(err));
});

for (const verb of ["switchover", "failover"]) {
  Deno.test(`${verb} reports an unknown outcome when its connection breaks`, async () => {
    const answer: FakeResponder = (seen, count) =>
      seen.method === "GET" ? NODE(seen, count) : new Response(new ReadableStream({ start: (c) => c.error("cut") }));
    const { code, err, seen } = await ctl([verb, "--yes"], answer);

    assertEquals(code, 4);
    assertEquals(seen.filter(({ method }) => method === "POST").length, 1);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
    assertStringIncludes(err, "pgraft ctl history");
  });
}

Deno.test("an interrupted switchover points to ctl history", async (t) => {
  const { code, err } = await interruptedSwitchover();

  assertEquals(code, 130);
  await assertWording(t, maskVolatile(err));
  assertStringIncludes(err, "pgraft ctl history");
});

/** Runs a switchover, and presses Ctrl-C while the node is handling the request. */
async function interruptedSwitchover(): Promise<{ readonly code: number; readonly err: string }> {
  const terminal: { interrupt: () => void } = { interrupt: () => {} };
  const { promise, resolve } = Promise.withResolvers<Response>();
  const answer: FakeResponder = (seen, count) => {
    if (seen.method === "GET") return NODE(seen, count);
    terminal.interrupt();
    return promise;
  };
  await using node = startFakeNode(answer);
  const result = await runMain(["ctl", "--api", node.api, "switchover", "--yes"], {
    onListen: (interrupt) => {
      terminal.interrupt = interrupt;
    },
  });
  resolve(Response.json({}));
  return result;
}

Deno.test("switchover gives its whole timeout to the node that responds", async () => {
  const { promise, resolve } = Promise.withResolvers<void>();
  await using node = startFakeNode(async (seen, count) => {
    // Longer than a twentieth of the time, which is what one of twenty addresses would get.
    if (seen.method === "POST") await promise;
    return NODE(seen, count);
  });
  const timer = setTimeout(resolve, 600);
  const dead = Array.from({ length: 19 }, () => `127.0.0.1:${freePort()}`);
  const api = dead.toSpliced(1, 0, node.api).join();
  const { code, err } = await runMain(["ctl", "--api", api, "switchover", "--yes", "--timeout", "10s"]);
  clearTimeout(timer);

  assertEquals([code, err], [0, ""]);
});

Deno.test("help of switchover and failover shows one timeout, longer than a node takes", async () => {
  for (const [verb, timeout] of Object.entries({ switchover: "5min", failover: "75s" })) {
    const { out } = await runMain(["ctl", verb, "--help"]);
    assertEquals(out.match(/--timeout TIME/g)?.length, 1);
    assertStringIncludes(out, optionDefaultMessage(timeout));
  }
});

Deno.test("history shows the changes as an aligned table", async (t) => {
  const { code, out } = await ctl(["history", "--wide"], NODE);

  assertEquals(code, 0);
  await assertWording(t, out);
});

Deno.test("history shows an epoch without a primary, and overridden synchronous rules", async (t) => {
  const record = {
    ...RECORD,
    to: 0,
    timeline: 0,
    downtime_ms: null,
    phases_ms: { detect: 5, compare: null },
    overridden_sync_rules: EXPLANATION.sync_rules,
    discarded_wal: [{ id: 1, bytes: 10, commits: 1, may_be_acknowledged: true }],
  };
  const { out } = await ctl(["history", "--wide"], fakeRoutes({ "GET /v1/failover/history": { history: [record] } }));

  await assertWording(t, out);
});

Deno.test("history --limit cuts the list, also with --json", async () => {
  const history = [4, 3, 2].map((epoch) => ({ ...RECORD, epoch }));
  const { out } = await ctl(["history", "-n2", "--json"], fakeRoutes({ "GET /v1/failover/history": { history } }));

  assertEquals(JSON.parse(out), { history: history.slice(0, 2) });
});

Deno.test("failover status shows the phase, the nodes, the synchronous rules and the findings", async (t) => {
  const { code, out } = await ctl(["failover", "status"], NODE);

  assertEquals(code, 0);
  await assertWording(t, out);
});

Deno.test("failover status shows only the last known state without a quorum", async (t) => {
  const service = { code: "no_quorum", writable: false, spare_nodes: 0, text: "Not writable" };
  const { out } = await ctl(
    ["failover", "status"],
    fakeRoutes({ "GET /v1/explain": { ...EXPLANATION, service, next_action: "start_primary_change" } }),
  );

  assertStringIncludes(out, "node 3 stands by at 3/0/3000060");
  assertNotMatch(out, /Nothing is to be done|attempt|Next action/);
  await assertWording(t, out);
});

Deno.test("failover status describes a failover in progress without protocol terms", async (t) => {
  const explanation = {
    ...EXPLANATION,
    phase: "selecting_primary",
    next_action: "promote",
    sync_rules: [],
    nodes: [],
    explanations: [],
  };
  const { out } = await ctl(["failover", "status"], fakeRoutes({ "GET /v1/explain": explanation }));

  assertNotMatch(out, /epoch|seal|grant/i);
  await assertWording(t, out);
});

Deno.test("failover status NODE shows only that node", async (t) => {
  const known = await ctl(["failover", "status", "2"], NODE);
  assertEquals([known.code, known.out], [0, "node 2 can't: its agent is gone\n"]);
  const json = JSON.parse((await ctl(["failover", "status", "2", "-j"], NODE)).out);
  assertEquals(json.nodes, [EXPLANATION.nodes[1]]);

  const unknown = await ctl(["failover", "status", "9"], NODE);
  assertEquals(unknown.code, 1);
  await assertWording(t, unknown.err);
});

Deno.test("failover status escapes terminal control characters", async (t) => {
  const explanations = [{ node_id: 1, code: "x", text: "a\x1b[2J" }];
  const { out } = await ctl(
    ["failover", "status"],
    fakeRoutes({ "GET /v1/explain": { ...EXPLANATION, explanations, paused: true } }),
  );

  assert(!out.includes("\x1b"));
  await assertWording(t, out);
});

Deno.test("history warns that a failover with synchronous mode off may have lost commits", async (t) => {
  const record = { ...RECORD, discarded_wal: [], possible_loss: "the synchronous mode was off" };
  const { out } = await ctl(["history"], fakeRoutes({ "GET /v1/failover/history": { history: [record] } }));

  await assertWording(t, out);
});

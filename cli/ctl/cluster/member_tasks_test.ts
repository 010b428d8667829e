// The commands that give a node a task, such as a restart, against a fake cluster. The API answers such a request with
// the task's number. ctl then polls the cluster's status until the node reports that task as done or refused.

import { assertEquals, assertStringIncludes } from "@std/assert";
import {
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  type RecordedRequest,
} from "../../../tests/kits/cli/cli_kit.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const TASK_NUMBER = 1;
const DONE = { number: TASK_NUMBER, state: "done", reason: "" };

const MEMBERS = [
  { id: 1, kind: "database", role: "primary", state: "running" },
  { id: 2, kind: "database", role: "standby", state: "streaming" },
  { id: 3, kind: "database", role: "standby", state: "streaming" },
];

/** Accepts a request to /v1/nodes/ID/ACTION. */
function acceptTask({ path }: RecordedRequest): Response {
  const id = Number(/^\/v1\/nodes\/(\d+)/.exec(path)?.[1]);
  return Response.json({ id, task_number: TASK_NUMBER, maintenance: true });
}

/** A cluster of `MEMBERS` that accepts any task. Once it has one, each member's status has the fields of `outcome`. */
function fakeCluster(outcome: object = { task: DONE }): FakeResponder {
  let members = MEMBERS;
  return (request) => {
    if (request.method === "GET") return Response.json({ members });
    members = MEMBERS.map((member) => ({ ...member, ...outcome }));
    return acceptTask(request);
  };
}

/** Returns the requests other than reads. */
function changesIn(seen: readonly RecordedRequest[]): string[] {
  return seen.filter(({ method }) => method !== "GET").map(({ method, path }) => `${method} ${path}`);
}

const REQUEST_OF_COMMAND = {
  "config reload 2": "POST /v1/nodes/2/reload",
  "replication password 2": "POST /v1/nodes/2/password",
  "node reinit 3 --yes": "POST /v1/nodes/3/reinit",
  "maintenance 2 on": "PUT /v1/nodes/2/maintenance",
};

for (const [line, request] of Object.entries(REQUEST_OF_COMMAND)) {
  Deno.test(`ctl ${line} addresses only that node`, async () => {
    const { code, seen } = await ctl(line.split(" "), fakeCluster());

    assertEquals(code, EXIT.ok);
    assertEquals(changesIn(seen), [request]);
  });
}

const USAGE_ERRORS = [
  { name: "restart needs --yes without a terminal", line: "restart 2" },
  { name: "reinit needs --yes without a terminal", line: "node reinit 2" },
  { name: "maintenance of the primary needs --yes without a terminal", line: "maintenance 1 on" },
  { name: "maintenance accepts only on or off", line: "maintenance 2 maybe" },
  { name: "restart rejects a node together with --all", line: "restart 2 --all" },
  { name: "restart rejects --all together with --pending", line: "restart --all --pending" },
  { name: "config reload rejects a node together with --all", line: "config reload 2 --all" },
];

for (const { name, line } of USAGE_ERRORS) {
  Deno.test(name, async () => {
    const { code, seen } = await ctl(line.split(" "), fakeCluster());

    assertEquals(code, EXIT.usage);
    assertEquals(changesIn(seen), []);
  });
}

Deno.test("restart fails if the node comes back with its former settings", async (t) => {
  const cluster = fakeCluster({ task: DONE, config: { pending_restart: ["shared_buffers"], error: "no memory" } });

  const { code, err, seen } = await ctl(["restart", "2", "--yes"], cluster);

  assertEquals(changesIn(seen), ["POST /v1/nodes/2/restart"]);
  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "no memory");
  await assertWording(t, maskVolatile(err));
});

Deno.test("reinit prints the reason when the node refuses the task", async (t) => {
  const cluster = fakeCluster({ task: { number: TASK_NUMBER, state: "refused", reason: "It is the primary" } });

  const { code, err } = await ctl(["node", "reinit", "2", "--yes"], cluster);

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "It is the primary");
  await assertWording(t, maskVolatile(err));
});

/** The status of a node that has cloned this much of node 1. */
function cloning({ percent }: { percent: number }): object {
  return {
    state: "cloning",
    task: { number: TASK_NUMBER, state: "running" },
    transfer_progress: {
      source: "node1",
      remaining_ms: null,
      done_bytes: percent,
      sent_bytes: percent,
      total_bytes: 100,
    },
  };
}

Deno.test("reinit reports the clone's progress in steps of 10 % until the node streams again", async (t) => {
  const progress = [cloning({ percent: 25 }), cloning({ percent: 26 }), cloning({ percent: 75 })];
  const streaming = { state: "streaming", task: DONE, transfer_progress: null };
  const cluster: FakeResponder = (request) => {
    if (request.method !== "GET") return acceptTask(request);
    const status = progress.shift() ?? streaming;
    return Response.json({ members: [{ id: 2, kind: "database", ...status }] });
  };

  const { code, err } = await ctl(["node", "reinit", "2", "--yes"], cluster);

  assertEquals(code, EXIT.ok);
  // 25 % and 26 % both round down to 20 %, which is printed once.
  assertEquals(err.match(/cloning \d+ %|streaming/g), ["cloning 20 %", "cloning 70 %", "streaming"]);
  await assertWording(t, maskVolatile(err));
});

Deno.test("restart --check only reports that a node may be restarted", async (t) => {
  const cluster = fakeRoutes({ "GET /v1/restart?node=2": { allowed: true } });

  const { code, out, seen } = await ctl(["restart", "--check", "2"], cluster);

  assertEquals(code, EXIT.ok);
  assertEquals(seen.map(({ method }) => method), ["GET"]);
  assertStringIncludes(out, "node 2 can be restarted");
  await assertWording(t, out);
});

Deno.test("restart --check fails with the reason if a restart is blocked", async () => {
  const blocker = "PostgreSQL on node 3 is cloning";
  const cluster = fakeRoutes({ "GET /v1/restart": fakeProblem(409, "conflict", { detail: blocker }) });

  const { code, out, err, seen } = await ctl(["restart", "--check"], cluster);

  assertEquals(code, EXIT.failure);
  assertEquals(seen.map(({ method }) => method), ["GET"]);
  assertEquals(out, "");
  assertStringIncludes(err, blocker);
});

Deno.test("restart --check rejects --all before it sends a request", async () => {
  const { code, seen } = await ctl(["restart", "--check", "--all"], fakeCluster());

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});

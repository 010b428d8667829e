// Tests how node 2, a standby, runs an operator's task: a reinit, which replaces its data with a clone, or a restart.
// `runTask()` is called repeatedly, and does the next step each time.

import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { type ClusterCommand, patchMember } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";
import { type JobParts, Jobs } from "./jobs.ts";
import { RejoinTracker } from "./rejoin_state.ts";
import { OperatorTasks, type TaskParts } from "./tasks.ts";

const REINIT = { number: 1, kind: "reinit", inPlace: false, atMs: 0, outcome: null } as const;
const RESTART = { ...REINIT, kind: "restart" } as const;

/** The parts of a node's context that the tests change or inspect. */
interface FakeNode {
  nowMs: number;
  server: { kind: "standby" | "primary" };
  /** Whether pg_hba.conf admits clients. */
  view: { rendered: { hba: "open" | "closed" } };
  /** How the node has reported the end of its task to the cluster. */
  outcomes: ("done" | "failed")[];
}

/** Runs the first step of a reinit. `jobs.mustClone` says whether the node is going to replace its data. */
async function beginReinit(): Promise<{ node: FakeNode; tasks: OperatorTasks; jobs: Jobs }> {
  const { node, context } = createNode(REINIT);
  const jobs = new Jobs(context, new RejoinTracker(context), {} as JobParts);
  const tasks = new OperatorTasks(context, { jobs } as TaskParts);
  await tasks.runTask(REINIT);
  return { node, tasks, jobs };
}

/** Begins a restart, after which the server is up again but admits no clients yet. */
async function beginRestart(): Promise<{ node: FakeNode; tasks: OperatorTasks }> {
  const { node, context } = createNode(RESTART);
  const parts = { jobs: { cancelClone: () => {} }, starts: { forgetCrashes: () => {} }, server: { stop: () => {} } };
  const tasks = new OperatorTasks(context, parts as unknown as TaskParts);
  await tasks.runTask(RESTART);
  return { node, tasks };
}

Deno.test("a reinit of a standby stays pending until it is cloned", async () => {
  const { node, jobs } = await beginReinit();

  assertEquals(jobs.mustClone, true);
  assertEquals(node.outcomes, []);
});

Deno.test("a reinit fails when its node becomes the primary, so that no later demotion discards its data", async () => {
  const { node, tasks, jobs } = await beginReinit();

  node.server.kind = "primary";
  await tasks.runTask(REINIT);

  assertEquals(jobs.mustClone, false);
  assertEquals(node.outcomes, ["failed"]);
});

Deno.test("a restart stays pending while the standby admits no clients", async () => {
  const { node, tasks } = await beginRestart();
  assertEquals(tasks.startedTask, RESTART.number);

  await tasks.runTask(RESTART);

  assertEquals(node.outcomes, []);
});

Deno.test("a restart is done when the standby admits clients", async () => {
  const { node, tasks } = await beginRestart();
  await tasks.runTask(RESTART);

  node.view.rendered.hba = "open";
  node.nowMs = 1;
  await tasks.runTask(RESTART);

  assertEquals(node.outcomes, ["done"]);
});

Deno.test("a restart is done after a minute even if the standby admits no clients", async () => {
  const { node, tasks } = await beginRestart();
  // This step starts the wait for clients, which is limited to 10 s.
  await tasks.runTask(RESTART);

  node.nowMs = 60_000;
  await tasks.runTask(RESTART);

  assertEquals(node.outcomes, ["done"]);
});

/** Stubs the context of node 2, which has been given a task. */
function createNode(task: typeof REINIT | typeof RESTART): { node: FakeNode; context: Context } {
  const node: FakeNode = { nowMs: 0, server: { kind: "standby" }, view: { rendered: { hba: "closed" } }, outcomes: [] };
  const propose = (command: ClusterCommand): void => {
    assert(command.type === "fulfil");
    node.outcomes.push(command.outcome.done ? "done" : "failed");
  };
  const context = Object.assign(node, {
    state: patchMember(openState(), 2, { ...present(openState().members.get(2), "node 2"), task }),
    isUp: true,
    saved: {},
    options: { id: 2 },
    ports: { propose, wallMs: () => 0, areSessionsHeld: () => true },
    waker: { wake: () => {} },
    log: () => {},
  });
  return { node, context: context as unknown as Context };
}

/**
 * Tests how the leader advances a scheduled job: a rolling restart or a switchover. Node 1 is the primary in epoch 1,
 * where an epoch is the tenure of one primary. Nodes 2 and 3 are standbys.
 *
 * A job's next step is to wait, to update its progress, or to act. A rolling restart works through a queue of node IDs,
 * and gives each node a numbered task. Before the primary's turn, the standbys "warm" their caches with its hot pages.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { applyAccepted, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, primaryReport, report } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { WarmingJson } from "../platform/http/schemas.ts";
import { type JobStep, type JobView, membersToRestart, nextJobStep } from "./jobs.ts";
import {
  applySchedule,
  dueJob,
  type JobAction,
  type JobProgress,
  type RestartAction,
  type ScheduledJob,
} from "./schedule.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** No filter by node, role or pending settings. The primary switches over first, instead of restarting in place. */
const RESTART_ALL: RestartAction = { kind: "restart", nodes: null, role: null, pending: false, inPlace: false };
const SWITCHOVER: JobAction = { kind: "switchover", target: 2, from: 1 };
const MINUTE_MS = 60_000;
/** Arbitrary, but so early that `nowMs` in minutes is also how late the job is. */
const DUE_AT_MS = 5;

/** A job that is due, but has not started. */
function job(action: JobAction, overrides: Partial<ScheduledJob> = {}): ScheduledJob {
  const request = { action, atMs: DUE_AT_MS, createdAtMs: 0, author: "" };
  const logIndex = 1;
  const { state: jobs } = applySchedule([], { type: "add", request }, logIndex);
  return { ...present(jobs[0], "the job"), ...overrides };
}

function runningRestart(progress: Partial<ScheduledJob>): ScheduledJob {
  return job(RESTART_ALL, { state: "running", ...progress });
}

interface ViewOptions {
  readonly state?: ClusterState;
  readonly nowMs?: number;
  readonly node2?: Partial<AgentReport>;
  readonly node2Config?: Partial<AgentReport["config"]>;
  readonly node3Warming?: WarmingJson;
}

/** What the leader sees. By default, the job has just become due, all nodes are healthy, and none is warming. */
function view({ state = openState(), nowMs = DUE_AT_MS, node2, node2Config, node3Warming }: ViewOptions = {}): JobView {
  const config = { ...report(2).config, ...node2Config };
  const reports = [primaryReport(), report(2, { config, ...node2 }), report(3)];
  const observations = new Map(reports.map((item) => [item.id, alive(item)]));
  return { state, nodes: [], nowMs, observations, warmingOf: (id) => id === 3 ? node3Warming ?? null : null };
}

/** A standby that has loaded 47 % of the hot pages. */
const WARMING: WarmingJson = { state: "loading", share: 0.47, error: null };

/** The state while node 2 has task 1, which is to restart. */
const RESTART_REQUESTED = applyAccepted(openState(), { type: "task", id: 2, kind: "restart", inPlace: false, atMs: 0 });

/** The state after node 2 has carried out task 1, or has refused it. */
function afterTask1({ done }: { done: boolean }): ClusterState {
  return applyAccepted(RESTART_REQUESTED, { type: "fulfil", id: 2, number: 1, outcome: { done, why: "" } });
}

const NODE_2_RESTARTED = afterTask1({ done: true });
const NODE_2_REFUSED = afterTask1({ done: false });

/** Asserts that a step updates the job, and returns the update. */
function progressOf(step: JobStep): Partial<JobProgress> {
  assert(step.kind === "update", `expected an update, got ${step.kind}`);
  return step.progress;
}

/** Asserts that a step fails the job for this reason. */
async function assertFails(t: Deno.TestContext, step: JobStep, reason: string): Promise<void> {
  assertEquals(progressOf(step).state, "failed");
  assertStringIncludes(progressOf(step).text ?? "", reason);
  await assertWording(t, step);
}

function assertRestartsNode(step: JobStep, id: number): void {
  assertEquals(step, { kind: "restart", id, inPlace: false });
}

Deno.test("a job fails instead of starting an hour late", async (t) => {
  const step = nextJobStep(job(RESTART_ALL), view({ nowMs: 60 * MINUTE_MS }));

  await assertFails(t, step, "Timed out after waiting 10 minutes");
});

Deno.test("a job fails instead of continuing an hour late", async (t) => {
  const step = nextJobStep(runningRestart({ queue: [2] }), view({ nowMs: 60 * MINUTE_MS }));

  await assertFails(t, step, "Timed out after waiting 10 minutes");
});

Deno.test("a job does not start during a pause", async (t) => {
  const step = nextJobStep(job(SWITCHOVER), view({ state: openState({ paused: true }) }));

  await assertFails(t, step, "paused at the scheduled time");
});

Deno.test("a job fails if failover is paused meanwhile", async (t) => {
  const step = nextJobStep(runningRestart({ queue: [2] }), view({ state: openState({ paused: true }) }));

  await assertFails(t, step, "paused while the job was running");
});

Deno.test("a job waits for a primary", () => {
  const duringFailover = sealingState();

  const step = nextJobStep(job(SWITCHOVER), view({ state: duringFailover }));

  assertEquals(step.kind, "wait");
});

Deno.test("a rolling restart queues the primary last", () => {
  const step = nextJobStep(job(RESTART_ALL), view());

  assertEquals(progressOf(step).queue, [2, 3, 1]);
});

Deno.test("a rolling restart begins with the first node in its queue", () => {
  const step = nextJobStep(runningRestart({ queue: [2, 3] }), view());

  assertRestartsNode(step, 2);
});

Deno.test("a rolling restart does not repeat a request, as a new leader might", () => {
  const step = nextJobStep(runningRestart({ queue: [2, 3] }), view({ state: RESTART_REQUESTED }));

  assertEquals(step.kind, "wait");
});

Deno.test("a rolling restart does not count a restart from before the node's turn", () => {
  const turnBeganAfterTask1 = runningRestart({ queue: [2], afterTask: 1 });

  const step = nextJobStep(turnBeganAfterTask1, view({ state: NODE_2_RESTARTED }));

  assertRestartsNode(step, 2);
});

Deno.test("a rolling restart waits until the restarted node streams", () => {
  const stillStarting = view({ state: NODE_2_RESTARTED, node2: { state: "starting" } });

  const step = nextJobStep(runningRestart({ queue: [2, 3] }), stillStarting);

  assertEquals(step.kind, "wait");
});

Deno.test("a rolling restart waits while another node is down", () => {
  const step = nextJobStep(runningRestart({ queue: [3] }), view({ node2: { state: "stopped" } }));

  assertEquals(step.kind, "wait");
});

Deno.test("a rolling restart begins the next node's turn after a restart", () => {
  const step = nextJobStep(runningRestart({ queue: [2, 3] }), view({ state: NODE_2_RESTARTED }));

  assertEquals(progressOf(step).queue, [3]);
  // Only a task after node 2's task 1 will count as node 3's restart.
  assertEquals(progressOf(step).afterTask, 1);
});

Deno.test("a rolling restart fails if a node refuses to restart", async (t) => {
  const step = nextJobStep(runningRestart({ queue: [2, 3] }), view({ state: NODE_2_REFUSED }));

  await assertFails(t, step, "node 2 rejected the restart");
});

Deno.test("a rolling restart fails if a node cannot apply its settings", () => {
  const faulty = view({ state: NODE_2_RESTARTED, node2Config: { fault: "no memory" } });

  const step = nextJobStep(runningRestart({ queue: [2, 3] }), faulty);

  assertEquals(progressOf(step).state, "failed");
  assertMatch(progressOf(step).text ?? "", /no memory/);
});

Deno.test("a rolling restart of the standbys skips one that has become the primary", () => {
  const ofStandbys = runningRestart({ queue: [1, 3], action: { ...RESTART_ALL, role: "standby" } });

  const step = nextJobStep(ofStandbys, view());

  assertEquals(progressOf(step).queue, [3]);
});

Deno.test("a rolling restart for pending settings waits until each node knows what is pending", () => {
  const step = nextJobStep(job({ ...RESTART_ALL, pending: true }), view({ node2Config: { isStale: true } }));

  assertEquals(step.kind, "wait");
});

Deno.test("a rolling restart for pending settings plans a second pass", () => {
  const step = nextJobStep(job({ ...RESTART_ALL, pending: true }), view());

  // A standby can lower a limit such as max_connections only after the primary, which restarts last.
  assertEquals(progressOf(step).hasSecondPass, true);
});

Deno.test("a second pass waits until the primary has lowered its limits", () => {
  const awaitingPrimary = view({ node2Config: { pendingPrimary: ["max_connections"] } });

  const step = nextJobStep(runningRestart({ queue: [], hasSecondPass: true }), awaitingPrimary);

  assertEquals(step.kind, "wait");
});

Deno.test("a standby restarts while another is warming", () => {
  const step = nextJobStep(runningRestart({ queue: [2, 1] }), view({ node3Warming: WARMING }));

  assertRestartsNode(step, 2);
});

Deno.test("the primary's restart waits while a standby is warming", () => {
  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming: WARMING }));

  assert(step.kind === "wait");
  // The progress of 47 % is rounded down to tens.
  assertMatch(step.why, / 40 %/);
});

Deno.test("the primary's restart waits for a standby's first result of warming", () => {
  const node3Warming: WarmingJson = { state: "unknown", share: null, error: null };

  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming }));

  assertEquals(step.kind, "wait");
});

Deno.test("the primary restarts once the standby's cache is loaded", () => {
  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming: { ...WARMING, state: "loaded" } }));

  assertRestartsNode(step, 1);
});

Deno.test("the primary restarts if warming has failed", () => {
  const node3Warming: WarmingJson = { ...WARMING, state: "unknown", error: "no" };

  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming }));

  assertRestartsNode(step, 1);
});

Deno.test("the primary restarts if warming takes more than five minutes", () => {
  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming: WARMING, nowMs: 6 * MINUTE_MS }));

  assertRestartsNode(step, 1);
});

Deno.test("the wait for warming does not count towards the ten minutes that a job may be late", () => {
  // 14 minutes are more than those 10, but less than 10 plus the 5 for warming.
  const step = nextJobStep(runningRestart({ queue: [1] }), view({ node3Warming: WARMING, nowMs: 14 * MINUTE_MS }));

  assertRestartsNode(step, 1);
});

Deno.test("a switchover job switches over in the epoch in which it started", () => {
  const step = nextJobStep(job(SWITCHOVER, { state: "running", epoch: 1 }), view());

  assertEquals(step.kind, "switchover");
});

Deno.test("a switchover job does not switch over again in a later epoch", async (t) => {
  // The job began in epoch 0. The cluster is now in epoch 1, whose primary is not the job's target.
  const step = nextJobStep(job(SWITCHOVER, { state: "running", epoch: 0 }), view());

  await assertFails(t, step, "The target was not promoted");
});

Deno.test("membersToRestart() selects the members that meet all conditions", () => {
  const onlyNode2Pending = view({ node2Config: { pendingRestart: ["shared_buffers"] } });
  const select = (conditions: Partial<RestartAction>): number[] =>
    membersToRestart({ ...RESTART_ALL, ...conditions }, onlyNode2Pending);

  assertEquals(select({ role: "standby" }), [2, 3]);
  assertEquals(select({ role: "primary" }), [1]);
  assertEquals(select({ pending: true }), [2]);
  assertEquals(select({ pending: true, nodes: [3] }), []);
});

Deno.test("dueJob() returns no job before its time", () => {
  assertEquals(dueJob([job(RESTART_ALL)], DUE_AT_MS - 1), null);
});

Deno.test("dueJob() returns the running job instead of starting another", () => {
  const running = runningRestart({ queue: [2] });

  assertEquals(dueJob([job(RESTART_ALL), running], DUE_AT_MS), running);
});

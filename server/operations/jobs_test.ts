/**
 * Tests how the leader advances a scheduled job: a rolling restart or a switchover. Node 1 is the primary, nodes 2 and
 * 3 are standbys, and every job is due at 5 ms.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { present } from "../../base/mod.ts";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { applyAccepted, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, primaryReport, report } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { WarmingJson } from "../platform/http/schemas.ts";
import { type JobView, membersToRestart, nextJobStep } from "./jobs.ts";
import { applySchedule, dueJob, type JobAction, type RestartAction, type ScheduledJob } from "./schedule.ts";

const assertWording = wordingOf(import.meta.url);

const RESTART_ALL: RestartAction = { kind: "restart", nodes: null, role: null, pending: false, inPlace: false };
const SWITCHOVER: JobAction = { kind: "switchover", target: 2, from: 1 };
const AN_HOUR_LATER = { nowMs: 3_600_000 };

function job(action: JobAction, overrides: Partial<ScheduledJob> = {}): ScheduledJob {
  const { state: jobs } = applySchedule(
    [],
    { type: "add", request: { action, atMs: 5, createdAtMs: 0, author: "" } },
    1,
  );
  return { ...present(jobs[0], "the job"), ...overrides };
}

/** What the leader sees: all nodes are healthy, except for the overrides of node 2's report. */
function view(state = openState(), node2: Partial<AgentReport> = {}): JobView {
  const reports = [primaryReport(), report(2, node2), report(3)];
  const observations = new Map(reports.map((item, index) => [index + 1, alive(item)]));
  return { state, nodes: [], nowMs: 5, observations, warmingOf: () => null };
}

/** A view in which only node 3 reports cache warming, by default at 47 %. */
function warming(status: Partial<WarmingJson>): JobView {
  return { ...view(), warmingOf: (id) => id === 3 ? { state: "loading", share: 0.47, error: null, ...status } : null };
}

function config(overrides: Partial<AgentReport["config"]>): Partial<AgentReport> {
  return { config: { ...report(2).config, ...overrides } };
}

const RESTART_REQUESTED = applyAccepted(openState(), { type: "task", id: 2, kind: "restart", inPlace: false, atMs: 0 });
/** The state after node 2 has carried out or refused its restart. */
const afterRestart = ({ done }: { done: boolean }): ClusterState =>
  applyAccepted(RESTART_REQUESTED, { type: "fulfil", id: 2, number: 1, outcome: { done, why: "" } });
/** A rolling restart in progress, with the IDs of the nodes that remain. */
const running = (queue: number[], overrides = {}): ScheduledJob =>
  job(RESTART_ALL, { state: "running", queue, ...overrides });
const AWAITING_LOWER_LIMIT = view(openState(), config({ pendingPrimary: ["max_connections"] }));
const FAILED = /"state":"failed"/;

/** The pattern is matched against the JSON of the job's next step. */
const CASES: readonly [name: string, job: ScheduledJob, view: JobView, nextStep: RegExp][] = [
  ["restarts the primary last", job(RESTART_ALL), view(), /"queue":\[2,3,1\]/],
  ["fails instead of starting an hour late", job(RESTART_ALL), { ...view(), ...AN_HOUR_LATER }, FAILED],
  ["fails instead of continuing an hour late", running([2]), { ...view(), ...AN_HOUR_LATER }, FAILED],
  ["does not start during a pause", job(SWITCHOVER), view(openState({ paused: true })), FAILED],
  ["waits for a primary", job(SWITCHOVER), view(sealingState()), /"kind":"wait"/],
  ["fails if failover is paused meanwhile", running([2]), view(openState({ paused: true })), FAILED],
  [
    "for standbys skips one that has become the primary",
    running([1, 3], { action: { ...RESTART_ALL, role: "standby" } }),
    view(),
    /"queue":\[3\]/,
  ],
  [
    "waits until each node knows what is pending",
    job({ ...RESTART_ALL, pending: true }),
    view(openState(), config({ isStale: true })),
    /"kind":"wait"/,
  ],
  ["lets a standby warm up before the switchover", running([1]), warming({}), /"kind":"wait".* 40 %/],
  ["waits for a standby's first result", running([1]), warming({ state: "unknown", share: null }), /"kind":"wait"/],
  ["switches over once the standby's cache is loaded", running([1]), warming({ state: "loaded" }), /"restart"/],
  ["does not wait for failed warming", running([1]), warming({ state: "unknown", error: "no" }), /"restart"/],
  ["stops waiting for warming after a timeout", running([1]), { ...warming({}), nowMs: 400_000 }, /"restart"/],
  ["does not count the wait for warming as being late", running([1]), { ...warming({}), nowMs: 800_000 }, /"restart"/],
  ["restarts a standby while another warms up", running([2, 1]), warming({}), /"restart"/],
  ["requests the restart of the first node in its queue", running([2, 3]), view(), /"restart","id":2/],
  ["does not repeat a request under a new leader", running([2, 3]), view(RESTART_REQUESTED), /"kind":"wait"/],
  [
    "does not count an earlier restart",
    running([2], { afterTask: 1 }),
    view(afterRestart({ done: true })),
    /"restart","id":2/,
  ],
  [
    "waits until the node streams",
    running([2, 3]),
    view(afterRestart({ done: true }), { state: "starting" }),
    /"kind":"wait"/,
  ],
  ["waits while another node is down", running([3]), view(openState(), { state: "stopped" }), /"kind":"wait"/],
  ["continues with the next node", running([2, 3]), view(afterRestart({ done: true })), /"queue":\[3\].*"afterTask":1/],
  ["fails if a node refuses to restart", running([2, 3]), view(afterRestart({ done: false })), FAILED],
  [
    "fails if a node cannot apply its settings",
    running([2, 3]),
    view(afterRestart({ done: true }), config({ fault: "no memory" })),
    /failed.*no memory/,
  ],
  ["plans a second pass for lower limits", job({ ...RESTART_ALL, pending: true }), view(), /"hasSecondPass":true/],
  ["waits for the lower limits", running([], { hasSecondPass: true }), AWAITING_LOWER_LIMIT, /"kind":"wait"/],
  ["switches over", job(SWITCHOVER, { state: "running", epoch: 1 }), view(), /"switchover"/],
  ["does not switch over twice", job(SWITCHOVER, { state: "running", epoch: 0 }), view(), FAILED],
];

for (const [name, scheduledJob, jobView, expected] of CASES) {
  Deno.test(`a job ${name}`, async (t) => {
    const step = nextJobStep(scheduledJob, jobView);
    assertMatch(JSON.stringify(step), expected);
    if (expected === FAILED) await assertWording(t, step);
  });
}

Deno.test("membersToRestart() selects the members that meet all conditions", () => {
  const jobView = view(openState(), config({ pendingRestart: ["shared_buffers"] }));
  const select = (conditions: Partial<RestartAction>) => membersToRestart({ ...RESTART_ALL, ...conditions }, jobView);

  assertEquals(select({ role: "standby" }), [2, 3]);
  assertEquals(select({ role: "primary" }), [1]);
  assertEquals(select({ pending: true }), [2]);
  assertEquals(select({ pending: true, nodes: [3] }), []);
});

Deno.test("dueJob() returns no job before its time", () => {
  assertEquals(dueJob([job(RESTART_ALL)], 4), null);
});

Deno.test("dueJob() returns the running job instead of starting another", () => {
  assertEquals(dueJob([job(RESTART_ALL), running([2])], 5), running([2]));
});

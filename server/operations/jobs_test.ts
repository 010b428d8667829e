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

const ALL: RestartAction = { kind: "restart", nodes: null, role: null, pending: false, inPlace: false };
const SWITCH: JobAction = { kind: "switchover", target: 2, from: 1 };
const LATE = { nowMs: 3_600_000 };

function job(action: JobAction, more: Partial<ScheduledJob> = {}): ScheduledJob {
  const { state: jobs } = applySchedule(
    [],
    { type: "add", request: { action, atMs: 5, createdAtMs: 0, author: "" } },
    1,
  );
  return { ...present(jobs[0], "the job"), ...more };
}

function view(state = openState(), second: Partial<AgentReport> = {}): JobView {
  const reports = [primaryReport(), report(2, second), report(3)];
  const observations = new Map(reports.map((one, at) => [at + 1, alive(one)]));
  return { state, nodes: [], nowMs: 5, observations, warmingOf: () => null };
}

/** A view in which only node 3 is warmed. */
function warming(status: Partial<WarmingJson>): JobView {
  return { ...view(), warmingOf: (id) => id === 3 ? { state: "loading", share: 0.47, error: null, ...status } : null };
}

function config(more: Partial<AgentReport["config"]>): Partial<AgentReport> {
  return { config: { ...report(2).config, ...more } };
}

const ASKED = applyAccepted(openState(), { type: "task", id: 2, kind: "restart", inPlace: false, atMs: 0 });
const answered = (done: boolean): ClusterState =>
  applyAccepted(ASKED, { type: "fulfil", id: 2, number: 1, outcome: { done, why: "" } });
const running = (queue: number[], more = {}): ScheduledJob => job(ALL, { state: "running", queue, ...more });
const LOWERS = view(openState(), config({ pendingPrimary: ["max_connections"] }));
const FAILED = /"state":"failed"/;

const CASES: readonly [string, ScheduledJob, JobView, RegExp][] = [
  ["restarts the primary last", job(ALL), view(), /"queue":\[2,3,1\]/],
  ["does not start late", job(ALL), { ...view(), ...LATE }, FAILED],
  ["does not go on late", running([2]), { ...view(), ...LATE }, FAILED],
  ["does not start during a pause", job(SWITCH), view(openState({ paused: true })), FAILED],
  ["waits for a primary", job(SWITCH), view(sealingState()), /"kind":"wait"/],
  ["ends at a pause", running([2]), view(openState({ paused: true })), FAILED],
  [
    "for standbys skips one that has become the primary",
    running([1, 3], { action: { ...ALL, role: "standby" } }),
    view(),
    /"queue":\[3\]/,
  ],
  [
    "waits until each node knows what is pending",
    job({ ...ALL, pending: true }),
    view(openState(), config({ isStale: true })),
    /"kind":"wait"/,
  ],
  ["lets a standby warm up before the switchover", running([1]), warming({}), /"kind":"wait".* 40 %/],
  ["waits for a standby's first result", running([1]), warming({ state: "unknown", share: null }), /"kind":"wait"/],
  ["switches over to a standby that holds what it can", running([1]), warming({ state: "loaded" }), /"restart"/],
  ["does not wait for failed warming", running([1]), warming({ state: "unknown", error: "no" }), /"restart"/],
  ["waits for warming only for a while", running([1]), { ...warming({}), nowMs: 400_000 }, /"restart"/],
  ["has its full time after that wait", running([1]), { ...warming({}), nowMs: 800_000 }, /"restart"/],
  ["restarts a standby while another warms up", running([2, 1]), warming({}), /"restart"/],
  ["asks the first node", running([2, 3]), view(), /"restart","id":2/],
  ["does not ask again under a new leader", running([2, 3]), view(ASKED), /"kind":"wait"/],
  [
    "does not count an earlier restart",
    running([2], { afterTask: 1 }),
    view(answered(true)),
    /"restart","id":2/,
  ],
  ["waits until the node streams", running([2, 3]), view(answered(true), { state: "starting" }), /"kind":"wait"/],
  ["waits while another node is down", running([3]), view(openState(), { state: "stopped" }), /"kind":"wait"/],
  ["goes on to the next node", running([2, 3]), view(answered(true)), /"queue":\[3\].*"afterTask":1/],
  ["ends at a refusal", running([2, 3]), view(answered(false)), FAILED],
  [
    "ends when settings fail",
    running([2, 3]),
    view(answered(true), config({ fault: "no memory" })),
    /failed.*no memory/,
  ],
  ["plans a second pass for lower limits", job({ ...ALL, pending: true }), view(), /"hasSecondPass":true/],
  ["waits for the lower limits", running([], { hasSecondPass: true }), LOWERS, /"kind":"wait"/],
  ["switches over", job(SWITCH, { state: "running", epoch: 1 }), view(), /"switchover"/],
  ["does not switch over twice", job(SWITCH, { state: "running", epoch: 0 }), view(), FAILED],
];

for (const [name, given, now, expected] of CASES) {
  Deno.test(`a job ${name}`, async (t) => {
    const step = nextJobStep(given, now);
    assertMatch(JSON.stringify(step), expected);
    if (expected === FAILED) await assertWording(t, step);
  });
}

Deno.test("a restart takes the members that meet all its conditions", () => {
  const now = view(openState(), config({ pendingRestart: ["shared_buffers"] }));
  const cases: Partial<RestartAction>[] = [{ role: "standby" }, { role: "primary" }, { pending: true }, {
    pending: true,
    nodes: [3],
  }];
  assertEquals(cases.map((one) => membersToRestart({ ...ALL, ...one }, now)), [[2, 3], [1], [2], []]);
});

Deno.test("no job starts early, or beside another", () => {
  assertEquals(dueJob([job(ALL)], 4), null);
  assertEquals(dueJob([job(ALL), running([2])], 5), running([2]));
});

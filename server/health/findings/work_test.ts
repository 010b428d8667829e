// Tests which findings are expected side effects of planned work, and so raise no alert. Planned work is a bootstrap, a
// switchover, or a join: a new standby is cloned and catches up. The cluster's primary is n1. A finding with the
// code "server" says that PostgreSQL on a node is not working. `factsWith()` describes a healthy cluster with changes,
// in which `member` is n2.

import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { beginRecord, type ClusterState, EMPTY_STATE, type HistoryRecord } from "../../../pg/cluster/mod.ts";
import { member, membersById, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { report } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { factsWith } from "../../../tests/kits/server/facts_kit.ts";
import { troubleCodeOf } from "../../ha/policy_messages.ts";
import type { FindingJson } from "../../status/finding_schemas.ts";
import type { ServiceJson } from "../../status/schemas.ts";
import { workOf } from "../rules/planned_work.ts";
import { findingsToAnnounce } from "../webhook/notifications.ts";
import { Findings } from "./findings.ts";
import { FINDINGS_GAUGE } from "./metrics.ts";

const SECOND_MS = 1000;
const MINUTE_MS = 60_000;
const CLONING = {
  role: "none",
  state: "cloning",
  status_message: "Under way: clone",
  status_code: "in_progress",
} as const;

/** A cluster whose last change of primary began at time 0. `openedAtMs` is when it ended, or null if it has not. */
function stateAfter(kind: HistoryRecord["kind"], { openedAtMs }: { openedAtMs: number | null }): ClusterState {
  const start = {
    epoch: 1,
    kind,
    reason: "requested",
    detail: { kind: "stopped" },
    from: 2,
    lostAtMs: 0,
    detectedAtMs: 0,
  } as const;
  return beginRecord(openState(), start, { openedAtMs });
}

// `workOf(state, nowMs, uptimeMs)` has `isForAll` while planned work excuses findings on all nodes. A bootstrap is
// overdue after two minutes of uptime, and a switchover after 30 seconds. A switchover that has ended counts for
// another 10 seconds.

Deno.test("a bootstrap is planned work until it is overdue", () => {
  const [earlyMs, overdueMs] = [5 * SECOND_MS, 10 * MINUTE_MS];

  assert(workOf(EMPTY_STATE, earlyMs, earlyMs).isForAll);
  assert(!workOf(EMPTY_STATE, overdueMs, overdueMs).isForAll);
});

Deno.test("a switchover is planned work until it is overdue", () => {
  const switching = stateAfter("switchover", { openedAtMs: null });
  const [earlyMs, overdueMs] = [5 * SECOND_MS, MINUTE_MS];

  assert(workOf(switching, earlyMs, earlyMs).isForAll);
  assert(!workOf(switching, overdueMs, overdueMs).isForAll);
});

Deno.test("a switchover that has ended is no longer planned work", () => {
  const switched = stateAfter("switchover", { openedAtMs: SECOND_MS });
  const nowMs = 20 * SECOND_MS;

  assert(!workOf(switched, nowMs, nowMs).isForAll);
});

Deno.test("a switchover is not planned work for a node whose clock is far behind", () => {
  const switching = stateAfter("switchover", { openedAtMs: null });
  const nowMs = -10 * MINUTE_MS;

  assert(!workOf(switching, nowMs, nowMs).isForAll);
});

Deno.test("a failover is not planned work", () => {
  const failingOver = stateAfter("failover", { openedAtMs: null });
  const nowMs = SECOND_MS;

  assert(!workOf(failingOver, nowMs, nowMs).isForAll);
});

/** The findings during the first clone of n2, the only standby. */
function findingsDuringJoin(service: Pick<ServiceJson, "code" | "writable">): FindingJson[] {
  const facts = factsWith({
    ids: [1, 2],
    member: CLONING,
    cluster: { service: { ...service, spare_nodes: 0, text: "" } },
  });
  return new Findings().of({ ...facts, work: { isForAll: false, joining: [2] } });
}

Deno.test("a join is expected, so it is announced as a notice", () => {
  const findings = findingsDuringJoin({ code: "writable", writable: true });

  assertEquals(findings.map(({ code }) => code), ["server"]);
  assertEquals(findings[0]?.is_expected, true);
  assertEquals(findingsToAnnounce(findings).map(({ severity }) => severity), ["notice"]);
});

Deno.test("a join that blocks commits is announced as a problem", () => {
  const findings = findingsDuringJoin({ code: "commits_blocked", writable: false });

  assertEquals(findings.map(({ code }) => code), ["server"]);
  assertEquals(findings[0]?.is_expected, undefined);
  // The outage is announced besides its cause.
  assertEquals(findingsToAnnounce(findings).map(({ severity }) => severity), ["problem", "problem"]);
});

/**
 * The severity that the metrics give to the lack of a synchronous standby ("degraded"), while the only standby n2 is
 * cloned. `joining` lists the nodes that are cloned for the first time.
 */
function severityWithoutStandby({ joining }: { joining: number[] }): string | undefined {
  const facts = factsWith({ ids: [1, 2], member: CLONING });
  const sync = { ...present(facts.sync, "a sync rule"), degraded: true };
  const series = FINDINGS_GAUGE.read(new Findings().of({ ...facts, sync, work: { isForAll: false, joining } }));
  assert(Array.isArray(series));
  return series.find(({ labels }) => labels.code === "degraded")?.labels.severity;
}

Deno.test("the lack of a synchronous standby is expected while the first one joins", () => {
  assertEquals(severityWithoutStandby({ joining: [2] }), "expected");
});

Deno.test("the lack of a synchronous standby is a problem while an old one is cloned again", () => {
  assertEquals(severityWithoutStandby({ joining: [] }), "problem");
});

Deno.test("a standby is joining until it has caught up, unless it will never be synchronous", () => {
  // `counted` is set once a new standby has caught up.
  const members = membersById(
    member(1),
    member(2, { counted: false }),
    member(3, { counted: false, tags: { nosync: true } }),
  );

  const { joining } = workOf(openState({ members }), 0, 0);

  assertEquals(joining, [2]);
});

Deno.test("a standby that starts or replays a backlog reports progress, not an error", () => {
  const starting = report(2, { trouble: { kind: "starting" } });
  const replaying = report(2, { trouble: { kind: "replay_backlog", bytes: 1024 ** 3 } });

  assertEquals(troubleCodeOf(starting), "in_progress");
  assertEquals(troubleCodeOf(replaying), "in_progress");
});

Deno.test("a node's unknown state is expected while its first measurement is pending", () => {
  const findings = new Findings().of(factsWith({ each: { 2: { server: null, failure: null } } }));

  assertEquals(findings.map(({ code }) => code), ["state_unknown"]);
  assertEquals(findings[0]?.is_expected, true);
});

Deno.test("a node's unknown state is not expected after a failed measurement", () => {
  const findings = new Findings().of(factsWith({ each: { 2: { server: null, failure: "It timed out" } } }));

  assertEquals(findings.map(({ code }) => code), ["state_unknown"]);
  assertEquals(findings[0]?.is_expected, undefined);
});

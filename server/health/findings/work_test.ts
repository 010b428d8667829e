// Tests which findings count as expected work, such as a join or a switchover, and so raise no alert.

import { assertEquals } from "@std/assert";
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

/** A cluster whose last change of primary began at time 0. */
function stateAfter(kind: HistoryRecord["kind"], openedAtMs: number | null): ClusterState {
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

Deno.test("only a requested change of primary that is on time counts as expected", () => {
  const cases = [
    ["a bootstrap", EMPTY_STATE, 5000, true],
    ["a late bootstrap", EMPTY_STATE, 600_000, false],
    ["a switchover", stateAfter("switchover", null), 5000, true],
    ["a late switchover", stateAfter("switchover", null), 60_000, false],
    ["a switchover that is over", stateAfter("switchover", 1000), 20_000, false],
    ["a switchover, by a clock that is far behind", stateAfter("switchover", null), -600_000, false],
    ["a failover", stateAfter("failover", null), 1000, false],
  ] as const;

  for (const [name, state, nowMs, expected] of cases) {
    assertEquals(workOf(state, nowMs, nowMs).isForAll, expected, name);
  }
});

/** The findings during the first clone of n2. */
function duringJoin(service: Pick<ServiceJson, "code" | "writable">): FindingJson[] {
  const facts = factsWith({
    ids: [1, 2],
    member: { role: "none", state: "cloning", status_message: "Under way: clone", status_code: "in_progress" },
    cluster: { service: { ...service, spare_nodes: 0, text: "" } },
  });
  return new Findings().of({ ...facts, work: { isForAll: false, joining: [2] } });
}

Deno.test("a join is expected, and the webhook announces it as a notice", () => {
  const findings = duringJoin({ code: "writable", writable: true });
  assertEquals(findings.map(({ code, is_expected }) => [code, is_expected]), [["server", true]]);
  assertEquals(findingsToAnnounce(findings).map(({ severity }) => severity), ["notice"]);
});

Deno.test("running without a standby is expected while the first one joins, and a problem otherwise", () => {
  const facts = factsWith({
    ids: [1, 2],
    member: { role: "none", state: "cloning", status_message: "Under way: clone", status_code: "in_progress" },
  });
  const sync = { ...present(facts.sync, "a sync rule"), degraded: true };
  const severityWith = (joining: number[]): unknown => {
    const samples = FINDINGS_GAUGE.read(new Findings().of({ ...facts, sync, work: { isForAll: false, joining } }));
    return Array.isArray(samples) && samples.find(({ labels }) => labels.code === "degraded")?.labels.severity;
  };

  assertEquals([severityWith([2]), severityWith([])], ["expected", "problem"]);
});

Deno.test("a join that commits wait for is a problem", () => {
  const findings = duringJoin({ code: "commits_blocked", writable: false });
  assertEquals(findings.map(({ code, is_expected }) => [code, is_expected]), [["server", undefined]]);
  assertEquals(findingsToAnnounce(findings).map(({ severity }) => severity), ["problem", "problem"]);
});

Deno.test("a join lasts until the standby has started, replayed its WAL and caught up", () => {
  const members = membersById(
    member(1),
    member(2, { counted: false }),
    member(3, { counted: false, tags: { nosync: true } }),
  );

  assertEquals(workOf(openState({ members }), 0, 0).joining, [2]);

  for (const trouble of [{ kind: "starting" }, { kind: "replay_backlog", bytes: 1 << 30 }] as const) {
    assertEquals(troubleCodeOf(report(2, { trouble })), "in_progress", trouble.kind);
  }
});

Deno.test("a pending first measurement is work, and a failed one is not", () => {
  for (const [failure, expected] of [[null, true], ["It timed out", undefined]] as const) {
    const findings = new Findings().of(factsWith({ each: { 2: { server: null, failure } } }));
    assertEquals(findings.map(({ code, is_expected }) => [code, is_expected]), [["state_unknown", expected]]);
  }
});

import { assertEquals } from "@std/assert";
import { beginRecord, type ClusterState, EMPTY_STATE, type HistoryRecord } from "../../pg/cluster/mod.ts";
import { openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { workOf } from "./work.ts";

/** A cluster whose last change of primary began at time 0. */
function after(kind: HistoryRecord["kind"], openedAtMs: number | null): ClusterState {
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

Deno.test("only a change that was asked for and is on time is work", () => {
  const cases = [
    ["a bootstrap", EMPTY_STATE, 5000, true],
    ["a late bootstrap", EMPTY_STATE, 600_000, false],
    ["a switchover", after("switchover", null), 5000, true],
    ["a late switchover", after("switchover", null), 60_000, false],
    ["a switchover that is over", after("switchover", 1000), 20_000, false],
    ["a switchover, by a clock that is far behind", after("switchover", null), -600_000, false],
    ["a failover", after("failover", null), 1000, false],
  ] as const;
  for (const [name, state, nowMs, expected] of cases) {
    assertEquals(workOf(state, nowMs, nowMs).isForAll, expected, name);
  }
});

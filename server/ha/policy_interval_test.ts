import { assertEquals } from "@std/assert";
import type { ClusterPhase } from "../../pg/cluster/mod.ts";
import {
  POLICY_FAST_POLL_MS,
  POLICY_IDLE_POLL_MS,
  POLICY_SLOW_POLL_MS,
  policyPollIntervalMs,
} from "./policy_interval.ts";

const OPEN: ClusterPhase = { kind: "open", epoch: 1, switchover: null };
const SWITCHOVER: ClusterPhase = { kind: "open", epoch: 1, switchover: { number: 1, target: null } };
const SEALING: ClusterPhase = { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null };

/** Node 1 was just heard; node 2 for as long ago as is said, or never. */
function paceMs(phase: ClusterPhase, phaseMs: number, silentMs: number | null, away = false): number {
  const members = new Map([[1, { away: false }], [2, { away }]]);
  const observations = new Map([[1, { silentMs: 10 }]]);
  if (silentMs !== null) observations.set(2, { silentMs });
  return policyPollIntervalMs({ phase, members }, observations, phaseMs);
}

for (
  const [title, expected, pace] of [
    ["rarely while all are heard", POLICY_IDLE_POLL_MS, paceMs(OPEN, 60_000, 500)],
    ["often once one is late", POLICY_FAST_POLL_MS, paceMs(OPEN, 60_000, 600)],
    ["less often when that lasts", POLICY_SLOW_POLL_MS, paceMs(OPEN, 60_000, 3000)],
    ["less often at whom nobody heard", POLICY_SLOW_POLL_MS, paceMs(OPEN, 9000, null)],
    ["rarely at who is away", POLICY_IDLE_POLL_MS, paceMs(OPEN, 60_000, 900, true)],
    ["often while an epoch begins", POLICY_FAST_POLL_MS, paceMs(SEALING, 0, 10)],
    ["less often when none begins", POLICY_SLOW_POLL_MS, paceMs(SEALING, 3000, 10)],
    ["often at a switchover", POLICY_FAST_POLL_MS, paceMs(SWITCHOVER, 0, 10)],
  ] as const
) {
  Deno.test(`a leader looks ${title}`, () => assertEquals(pace, expected));
}

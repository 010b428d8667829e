import { assertEquals } from "@std/assert";
import type { ClusterPhase } from "../../pg/cluster/mod.ts";
import { POLICY_FAST_POLL_MS, POLICY_IDLE_POLL_MS, policyPollIntervalMs } from "./policy_loop.ts";

const OPEN: ClusterPhase = { kind: "open", epoch: 1, switchover: null };
const SWITCHOVER: ClusterPhase = { kind: "open", epoch: 1, switchover: { number: 1, target: null } };
const SEALING: ClusterPhase = { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null };

/** The poll interval if node 1 has just reported, and node 2 last did `silentMs` ago (null for never). */
function pollIntervalMs(phase: ClusterPhase, silentMs: number | null, { away } = { away: false }): number {
  const members = new Map([[1, { away: false }], [2, { away }]]);
  const observations = new Map([[1, { silentMs: 10 }]]);
  if (silentMs !== null) observations.set(2, { silentMs });
  return policyPollIntervalMs({ phase, members }, observations);
}

for (
  const [title, expected, actual] of [
    ["rarely while all nodes report", POLICY_IDLE_POLL_MS, pollIntervalMs(OPEN, 500)],
    ["often once a report is overdue", POLICY_FAST_POLL_MS, pollIntervalMs(OPEN, 600)],
    ["often if a node has never reported", POLICY_FAST_POLL_MS, pollIntervalMs(OPEN, null)],
    [
      "rarely if an absent node has announced its shutdown",
      POLICY_IDLE_POLL_MS,
      pollIntervalMs(OPEN, 900, { away: true }),
    ],
    ["often during a failover", POLICY_FAST_POLL_MS, pollIntervalMs(SEALING, 10)],
    ["often while a switchover is pending", POLICY_FAST_POLL_MS, pollIntervalMs(SWITCHOVER, 10)],
  ] as const
) {
  Deno.test(`the leader evaluates the policy ${title}`, () => assertEquals(actual, expected));
}

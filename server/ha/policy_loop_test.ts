// The Raft leader regularly evaluates the failover policy. These tests check how often it does.

import { assertEquals } from "@std/assert";
import type { ClusterPhase } from "../../pg/cluster/mod.ts";
import { POLICY_FAST_POLL_MS, POLICY_IDLE_POLL_MS, policyPollIntervalMs } from "./policy_loop.ts";

/** The phases of a cluster: with a primary, with a requested switchover, and at the start of a failover. */
const STABLE: ClusterPhase = { kind: "open", epoch: 1, switchover: null };
const SWITCHOVER: ClusterPhase = { kind: "open", epoch: 1, switchover: { number: 1, target: null } };
const FAILOVER: ClusterPhase = { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null };

/** A node's report is overdue after this time. */
const OVERDUE_MS = 600;
const JUST_NOW_MS = 10;

interface Node2 {
  /** How long ago it has reported, or null if it never has. */
  readonly silentMs: number | null;
  /** Whether it has announced its shutdown. */
  readonly away?: boolean;
}

/** The interval in a cluster of two nodes, of which node 1 has just reported. */
function pollIntervalMs(phase: ClusterPhase, { silentMs, away = false }: Node2): number {
  const members = new Map([[1, { away: false }], [2, { away }]]);
  const observations = new Map([[1, { silentMs: JUST_NOW_MS }]]);
  if (silentMs !== null) observations.set(2, { silentMs });
  return policyPollIntervalMs({ phase, members }, observations);
}

Deno.test("the leader polls rarely while all nodes report", () => {
  assertEquals(pollIntervalMs(STABLE, { silentMs: OVERDUE_MS - 100 }), POLICY_IDLE_POLL_MS);
});

Deno.test("the leader polls often once a report is overdue", () => {
  assertEquals(pollIntervalMs(STABLE, { silentMs: OVERDUE_MS }), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls often if a node has never reported", () => {
  assertEquals(pollIntervalMs(STABLE, { silentMs: null }), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls rarely if a silent node has announced its shutdown", () => {
  assertEquals(pollIntervalMs(STABLE, { silentMs: OVERDUE_MS + 300, away: true }), POLICY_IDLE_POLL_MS);
});

Deno.test("the leader polls often during a failover", () => {
  assertEquals(pollIntervalMs(FAILOVER, { silentMs: JUST_NOW_MS }), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls often while a switchover is pending", () => {
  assertEquals(pollIntervalMs(SWITCHOVER, { silentMs: JUST_NOW_MS }), POLICY_FAST_POLL_MS);
});

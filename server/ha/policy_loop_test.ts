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

/** Nodes by their IDs. A node is `away` if it has announced its shutdown. */
const TWO_NODES = new Map([[1, { away: false }], [2, { away: false }]]);

/** How long ago each node has reported, by its ID. */
function silentFor(msById: Record<number, number>): Map<number, { silentMs: number }> {
  return new Map(Object.entries(msById).map(([id, silentMs]) => [Number(id), { silentMs }]));
}

Deno.test("the leader polls rarely while all nodes report", () => {
  const reports = silentFor({ 1: JUST_NOW_MS, 2: OVERDUE_MS - 100 });

  assertEquals(policyPollIntervalMs({ phase: STABLE, members: TWO_NODES }, reports), POLICY_IDLE_POLL_MS);
});

Deno.test("the leader polls often once a report is overdue", () => {
  const reports = silentFor({ 1: JUST_NOW_MS, 2: OVERDUE_MS });

  assertEquals(policyPollIntervalMs({ phase: STABLE, members: TWO_NODES }, reports), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls often if a node has never reported", () => {
  const reports = silentFor({ 1: JUST_NOW_MS });

  assertEquals(policyPollIntervalMs({ phase: STABLE, members: TWO_NODES }, reports), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls rarely if a silent node has announced its shutdown", () => {
  const members = new Map([[1, { away: false }], [2, { away: true }]]);
  const reports = silentFor({ 1: JUST_NOW_MS, 2: OVERDUE_MS + 300 });

  assertEquals(policyPollIntervalMs({ phase: STABLE, members }, reports), POLICY_IDLE_POLL_MS);
});

Deno.test("the leader polls often during a failover", () => {
  const reports = silentFor({ 1: JUST_NOW_MS, 2: JUST_NOW_MS });

  assertEquals(policyPollIntervalMs({ phase: FAILOVER, members: TWO_NODES }, reports), POLICY_FAST_POLL_MS);
});

Deno.test("the leader polls often while a switchover is pending", () => {
  const reports = silentFor({ 1: JUST_NOW_MS, 2: JUST_NOW_MS });

  assertEquals(policyPollIntervalMs({ phase: SWITCHOVER, members: TWO_NODES }, reports), POLICY_FAST_POLL_MS);
});

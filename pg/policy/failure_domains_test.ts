// Tests the decisions that depend on zones and sites. A site is a remote data center, and a zone a part of a site that
// may fail alone.
//
// Node 1 is the primary. A witness votes in Raft, but runs no PostgreSQL. `rule(standbys, required)` is a sync rule:
// each commit waits for that many of those standbys.
//
// See docs/internals/rules.md for the loss of a zone (R45), standbys in another site (R46), a switch of site (R47), and
// a leader that is cut off from the primary (R7).

import { assertEquals, assertMatch } from "@std/assert";
import { groupByNearness } from "../../server/router/compute_routes.ts";
import { chooseSiteTarget, whyUnfitForZones } from "../../server/status/preflight.ts";
import {
  alive,
  applyAccepted,
  copy,
  member,
  membersById,
  openState,
  policyInput,
  primaryReport,
  report,
  rule,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { addConfig, type ClusterState, isInOneZone, type SyncRule, withActiveSite } from "../cluster/mod.ts";
import { whyZoneLossStops } from "./availability/fault_tolerance.ts";
import type { Observations } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";
import { relayFor } from "./site_relay.ts";
import { betterConnectedLeader, nextVoteChange, type PlacedNode } from "./voters.ts";

/** Changes to the reports of healthy nodes, by node ID. */
type Reports = Record<number, Partial<AgentReport>>;

interface Layout {
  /** The zones of the database nodes, whose IDs count from 1. */
  readonly zones: readonly (string | undefined)[];
  /** The zones of the witnesses, which get the next IDs. */
  readonly witnesses?: readonly string[];
  /** The sync rules in effect, oldest first. */
  readonly rules?: readonly SyncRule[];
  /** The loss that the cluster is configured to survive; by default that of a zone. */
  readonly survive?: "node" | "zone";
  /** In mode "strict", commits never stop waiting for a standby. */
  readonly mode?: "quorum" | "strict";
  readonly onlyWitnessesVote?: boolean;
}

const THREE_ZONES: Layout = { zones: ["a", "b", "c"], rules: [rule([2, 3], 1)] };

/** Each commit waits for a standby in the other zone than the primary's. */
const TWO_ZONES: Layout = { zones: ["a", "a", "b", "b"], witnesses: ["c"], rules: [rule([3, 4], 1)] };

Deno.test("three nodes in three zones survive the loss of a zone", () => {
  assertEquals(fatalZone({ ...THREE_ZONES, survive: "node" }), null);
});

Deno.test("two nodes and a witness in three zones survive the loss of a zone", () => {
  const layout: Layout = { zones: ["a", "b"], witnesses: ["c"], rules: [rule([2], 1)], survive: "node" };

  assertEquals(fatalZone(layout), null);
});

Deno.test("two zones of two nodes survive the loss of a zone if commits wait for the other zone", () => {
  assertEquals(fatalZone(TWO_ZONES), null);
});

Deno.test("a zone's loss is survived although bulk writes keep an asynchronous standby 4 MB behind", () => {
  const standbys = [2, 3, 4].map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));

  assertEquals(fatalZone(TWO_ZONES, { 1: primaryReport({ flushLsn: 4 << 20, standbys }) }), null);
});

Deno.test("a zone's loss blocks commits that wait for more standbys than remain", () => {
  // Without zone a, one of nodes 3 and 4 is the primary, which leaves one standby where two are required.
  const verdict = fatalZone({ ...TWO_ZONES, survive: "node", rules: [rule([2, 3, 4], 2)] });

  assertEquals(verdict, { zone: "a", obstacle: { kind: "commits_blocked" } });
});

Deno.test("the loss of one of two zones blocks commits in mode strict", () => {
  // Without zone a, the new primary in zone b has no standby in another zone.
  const verdict = fatalZone({ ...TWO_ZONES, mode: "strict" });

  assertEquals(verdict, { zone: "a", obstacle: { kind: "commits_blocked" } });
});

Deno.test("a zone's loss blocks commits if the only standby in the other zone is stopped", () => {
  // Node 2, the other node in zone a, would have to confirm commits once zone b is lost.
  const verdict = fatalZone(TWO_ZONES, { 2: { state: "stopped" } });

  assertEquals(verdict, { zone: "b", obstacle: { kind: "commits_blocked" } });
});

Deno.test("a zone's loss may lose commits while an older sync rule within that zone is in effect", () => {
  // Under the older rule, a commit may be only on nodes 1 and 2, both in zone a. The survivors do not "cover" it.
  const verdict = fatalZone({ ...TWO_ZONES, rules: [rule([2], 1), rule([3, 4], 1)] });

  assertEquals(verdict, { zone: "a", obstacle: { kind: "uncovered" } });
});

Deno.test("a zone's loss is not survived if the successor refuses logins", () => {
  const verdict = fatalZone(THREE_ZONES, { 3: { loginsRefused: "No rule" } });

  assertEquals(verdict, { zone: "a", obstacle: { kind: "logins_refused", member: 3 } });
});

Deno.test("a zone's loss is not survived if the other standby can't connect to the successor", () => {
  const verdict = fatalZone(THREE_ZONES, { 2: { unreachable: [3] } });

  assertEquals(verdict, { zone: "a", obstacle: { kind: "unreachable", member: 3 } });
});

Deno.test("a zone is checked even if none of its nodes votes", () => {
  // A commit may be only on nodes 1 and 2, both in zone x.
  const verdict = fatalZone({
    zones: ["x", "x", "y"],
    witnesses: ["a", "b", "c"],
    onlyWitnessesVote: true,
    rules: [rule([2, 3], 1)],
    survive: "node",
  });

  assertEquals(verdict?.zone, "x");
});

Deno.test("two zones with equal votes need a witness", () => {
  assertMatch(flawOf({ zones: ["a", "a", "b", "b"] }) ?? "", /Add a witness/);
});

Deno.test("a zone with a majority of the votes needs enough witnesses to outvote it", () => {
  // With two more votes, three of five remain without zone a.
  assertMatch(flawOf({ zones: ["a", "a", "b"] }) ?? "", /zone a has 2 of the 3 votes. Add 2 witnesses/);
});

Deno.test("a cluster with all its data in one zone needs another database node", () => {
  assertMatch(flawOf({ zones: ["a", "a"], witnesses: ["b", "c", "d"] }) ?? "", /Add a database node/);
});

Deno.test("a node without a zone is reported", () => {
  assertMatch(flawOf({ zones: ["a", "b", undefined] }) ?? "", /zone of node 3 is unknown/);
});

Deno.test("isInOneZone() holds while any sync rule can be met within the primary's zone", () => {
  // Nodes 1 and 2 are in zone a, and nodes 3 and 4 in zone b.
  assertEquals(isInOneZone(stateOf({ ...TWO_ZONES, rules: [rule([], 0)] })), true);
  assertEquals(isInOneZone(stateOf({ ...TWO_ZONES, rules: [rule([2], 1), rule([3], 1)] })), true);
});

Deno.test("isInOneZone() does not hold if every commit reaches another zone", () => {
  assertEquals(isInOneZone(stateOf({ ...TWO_ZONES, rules: [rule([3], 1)] })), false);
  assertEquals(isInOneZone(stateOf({ ...TWO_ZONES, rules: [rule([2, 3, 4], 2)] })), false);
});

Deno.test("groupByNearness() prefers the own zone to the own site, and that to another site", () => {
  const ownZone = { zone: "a" };
  const ownSite = { zone: "b" };
  const otherSite = { site: "west", zone: "a" };

  const groups = groupByNearness(ownZone, [otherSite, ownSite, ownZone, ownSite]);

  assertEquals(groups, [[ownZone], [ownSite, ownSite], [otherSite]]);
});

/** Nodes 1 and 2 are in the active site "main", and nodes 3 and 4 in the site "west". */
const SITES = withActiveSite(
  openState({
    members: membersById(member(1), member(2), member(3, { site: "west" }), member(4, { site: "west" })),
    rules: [rule([2], 1)],
  }),
  "main",
);

/** 1 GB ahead of the other nodes, which are at LSN 100. A remote standby counts as behind above 16 MB. */
const FAR_AHEAD_LSN = 1 << 30;

/** The Raft membership of `SITES`. */
function raftNodes({ voters, down }: { voters: readonly number[]; down?: number | undefined }): PlacedNode[] {
  return [...SITES.members.values()].map(({ id, site }) => ({
    id,
    site,
    isVoter: voters.includes(id),
    isReached: id !== down,
  }));
}

/** The standby through which a node in "west" streams, or null if it streams from the primary. */
function relayOf(id: number, reports: Reports = {}): number | null {
  const observations = observed(SITES, reports);
  return relayFor(SITES, id, (other) => observations.get(other)?.report ?? null);
}

/** The node that a switch to "west" would promote, or the reason for refusing it. */
function switchTarget({ reports, down }: { reports?: Reports; down?: number }): string {
  const target = chooseSiteTarget(SITES, observed(SITES, reports), raftNodes({ voters: [1, 2], down }), "west");
  return target.ok ? `node ${target.value}` : target.reason;
}

Deno.test("a node that registers again can change its zone, but not its site", () => {
  const { members } = applyAccepted(SITES, { ...member(2), type: "register", mode: "quorum", site: "west", zone: "z" });

  assertEquals(members.get(2), member(2, { zone: "z" }));
});

Deno.test("the remote standby with the lower ID relays WAL to the other", () => {
  assertEquals(relayOf(3), null);
  assertEquals(relayOf(4), 3);
});

Deno.test("a returning remote standby streams from the other", () => {
  // Node 3 does not stream yet, while node 4 streams from the primary.
  const reports = { 3: { following: null } };

  assertEquals(relayOf(3, reports), 4);
  assertEquals(relayOf(4, reports), null);
});

Deno.test("a remote standby does not stream from one that is far behind it", () => {
  const reports = { 4: { position: { epoch: 1, lsn: FAR_AHEAD_LSN } } };

  assertEquals(relayOf(3, reports), null);
  assertEquals(relayOf(4, reports), null);
});

Deno.test("a switch of site begins although a standby of the old site is down", () => {
  assertEquals(switchTarget({ reports: { 2: { state: "stopped" } }, down: 2 }), "node 3");
});

Deno.test("a switch of site is refused while a node of the new site is unreachable", () => {
  assertMatch(switchTarget({ down: 4 }), /node 4 in site west is unreachable/);
});

Deno.test("a switch of site is refused while a node of the new site is cloning", () => {
  assertMatch(switchTarget({ reports: { 4: { state: "cloning" } } }), /is cloning/);
});

Deno.test("a switch of site is refused while the new site is far behind the primary", () => {
  assertMatch(switchTarget({ reports: { 1: { replayLsn: FAR_AHEAD_LSN } } }), /behind/);
});

// After a switch to "main", the Raft votes follow the primary there, one change at a time.
const LEADER_IN_MAIN = 1;
const LEADER_IN_WEST = 3;

Deno.test("every node of the primary's site gets a vote first, even an unreachable one", () => {
  const change = nextVoteChange(SITES, raftNodes({ voters: [1, 3, 4], down: 2 }), LEADER_IN_WEST);

  assertEquals(change, { kind: "promote", id: 2 });
});

Deno.test("the leadership moves to the primary's site once all its nodes vote", () => {
  const change = nextVoteChange(SITES, raftNodes({ voters: [1, 2, 3, 4] }), LEADER_IN_WEST);

  assertEquals(change, { kind: "transfer", id: 1 });
});

Deno.test("the other site loses its votes last, starting with an unreachable node", () => {
  const change = nextVoteChange(SITES, raftNodes({ voters: [1, 2, 3, 4], down: 4 }), LEADER_IN_MAIN);

  assertEquals(change, { kind: "demote", id: 4 });
});

Deno.test("no vote changes once only the primary's site votes", () => {
  assertEquals(nextVoteChange(SITES, raftNodes({ voters: [1, 2] }), LEADER_IN_MAIN), null);
});

/** The node to which the leader, node 2, hands over after it has not heard from the primary for `cutOffMs`, or null. */
function nextLeader({ cutOffMs, node3Misses = [] }: { cutOffMs: number; node3Misses?: number[] }): number | null {
  const voters = [1, 2, 3].map((id) => ({ id, isReached: id !== 1 }));
  const input = policyInput({
    2: alive(report(2, { unreachedNodes: [1] })),
    3: alive(report(3, { unreachedNodes: node3Misses })),
  });
  return betterConnectedLeader(openState(), voters, input, cutOffMs);
}

// In these tests the election timeout is 1 s, and `failover_timeout` is 5 s.

Deno.test("a leader that is cut off from the primary hands over after three election timeouts of 1 s", () => {
  assertEquals(nextLeader({ cutOffMs: 2900 }), null);
  assertEquals(nextLeader({ cutOffMs: 3000 }), 3);
});

Deno.test("a leader does not hand over in the last second before the failover at 5 s", () => {
  // A transfer can block the Raft log for an election timeout, which would delay the failover.
  assertEquals(nextLeader({ cutOffMs: 4000 }), null);
});

Deno.test("a leader does not hand over to a node that misses the primary too", () => {
  assertEquals(nextLeader({ cutOffMs: 3000, node3Misses: [1] }), null);
});

Deno.test("a leader does not hand over to a node that reaches no quorum of live voters", () => {
  // Node 1 counts as down, so without node 2, node 3 has only its own vote.
  assertEquals(nextLeader({ cutOffMs: 3000, node3Misses: [2] }), null);
});

/** Why no cluster of this layout could survive the loss of a zone, or null. */
function flawOf(layout: Layout): string | null {
  return whyUnfitForZones(stateOf(layout), votersOf(layout));
}

/** The first zone whose loss would stop writes, and why; null if there is none. The layout must have no flaw. */
function fatalZone(layout: Layout, reports: Reports = {}): ReturnType<typeof whyZoneLossStops> {
  const state = stateOf(layout);
  assertEquals(flawOf(layout), null);
  return whyZoneLossStops(state, observed(state, reports), votersOf(layout));
}

function votersOf({ zones, witnesses = [], onlyWitnessesVote }: Layout): PlacedNode[] {
  const nodes = [...zones, ...witnesses].map((zone, i) => ({ id: i + 1, zone, isVoter: true, isReached: true }));
  return onlyWitnessesVote ? nodes.slice(zones.length) : nodes;
}

function stateOf({ zones, rules = [], survive = "zone", mode = "quorum" }: Layout): ClusterState {
  const members = membersById(...zones.map((zone, i) => member(i + 1, { zone })));
  const cluster = { synchronousMode: mode, survive, maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
  const config = { cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 };
  return { ...addConfig(openState({ members }), config), rules };
}

function observed({ members }: ClusterState, reports: Reports = {}): Observations {
  return new Map(
    members.keys().map((id) => [id, alive(id === 1 ? primaryReport({}, reports[id]) : report(id, reports[id]))]),
  );
}

// Tests the decisions that depend on zones and sites: surviving the loss of a zone, relaying WAL to a remote site, and
// moving the primary and the Raft votes. Node 1 is the primary, and `rule(standbys, k)` is a sync rule.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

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
import { addConfig, type ClusterState, isInOneZone, withActiveSite } from "../cluster/mod.ts";
import { whyZoneLossStops } from "./availability/fault_tolerance.ts";
import type { Observations } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";
import { relayFor } from "./site_relay.ts";
import { betterConnectedLeader, nextVoteChange, type PlacedNode } from "./voters.ts";

/** Builds a cluster from one letter per node, its zone. A capital is a witness, and a dash a node without a zone. */
function zoned(
  letters: string,
  survive: "node" | "zone",
  mode: "quorum" | "strict" = "quorum",
): [ClusterState, PlacedNode[]] {
  const nodes = [...letters].map((letter, at) => ({
    id: at + 1,
    zone: letter === "-" ? undefined : letter.toLowerCase(),
    isVoter: true,
    isReached: true,
  }));
  const members = membersById(
    ...nodes.filter(({ id }) => !/[A-Z]/.test(letters.charAt(id - 1))).map(({ id, zone }) => member(id, { zone })),
  );
  const cluster = { synchronousMode: mode, survive, maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
  return [
    addConfig(openState({ members }), { cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 }),
    nodes,
  ];
}

/** Why the cluster would not survive the loss of some zone, or null if it would. */
function zoneVerdict(state: ClusterState, observations: Observations, voters: readonly PlacedNode[]): string | null {
  const stop = whyZoneLossStops(state, observations, voters);
  return whyUnfitForZones(state, voters) ??
    (stop && `without zone ${stop.zone}: ${Object.values(stop.obstacle).join(" ")}`);
}

function observed({ members }: ClusterState, patches: Record<number, Partial<AgentReport>> = {}): Observations {
  return new Map(
    members.keys().map((id) => [id, alive(id === 1 ? primaryReport({}, patches[id]) : report(id, patches[id]))]),
  );
}

// `downId` is a stopped node, or 0 for none. The verdict "null" means that any zone may be lost.
for (
  const [name, [state, nodes], rules, downId, expected] of [
    ["three zones", zoned("abc", "node"), [rule([2, 3], 1)], 0, /^null/],
    ["two members and a witness", zoned("abC", "node"), [rule([2], 1)], 0, /^null/],
    ["two zones of two", zoned("aabbC", "zone"), [rule([3, 4], 1)], 0, /^null/],
    [
      "two zones of two under a majority rule",
      zoned("aabbC", "node"),
      [rule([2, 3, 4], 2)],
      0,
      /without zone a: commits_blocked/,
    ],
    [
      "two zones of two in mode strict",
      zoned("aabbC", "zone", "strict"),
      [rule([3, 4], 1)],
      0,
      /without zone a: commits_blocked/,
    ],
    [
      "two zones of two with a standby down",
      zoned("aabbC", "zone"),
      [rule([3, 4], 1)],
      2,
      /without zone b: commits_blocked/,
    ],
    [
      "two zones of two before the barrier of a returning zone",
      zoned("aabbC", "zone"),
      [rule([2], 1), rule([3, 4], 1)],
      0,
      /uncovered/,
    ],
    ["two zones of two without a witness", zoned("aabb", "zone"), [], 0, /Add a witness/],
    ["two nodes in one of two zones", zoned("aab", "zone"), [], 0, /zone a has 2 of the 3 votes. Add 2 witnesses/],
    ["data in one zone", zoned("aaBCD", "zone"), [], 0, /Add a database node/],
    ["a node without a zone", zoned("ab-", "zone"), [], 0, /zone of node 3 is unknown/],
  ] as const
) {
  Deno.test(`R45: whyZoneLossStops() judges ${name}`, () =>
    assertMatch(
      String(zoneVerdict({ ...state, rules }, observed(state, { [downId]: { state: "stopped" } }), nodes)),
      expected,
    ));
}

Deno.test("the loss of a zone is not survived if the successor refuses logins (R45)", () => {
  const [state, nodes] = zoned("abc", "zone");
  const seen = observed(state, { 3: { loginsRefused: "No rule" } });

  assertMatch(String(zoneVerdict({ ...state, rules: [rule([2, 3], 1)] }, seen, nodes)), /logins_refused 3/);
});

Deno.test("R45: a standby outside the sync rule counts also while bulk writes keep it some megabytes behind", () => {
  const [state, nodes] = zoned("aabbC", "zone");
  const standbys = [2, 3, 4].map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
  const seen = observed(state, { 1: primaryReport({ flushLsn: 4 << 20, standbys }) });

  assertEquals(zoneVerdict({ ...state, rules: [rule([3, 4], 1)] }, seen, nodes), null);
});

Deno.test("R45: a zone is judged also while its members have no vote", () => {
  const [state, nodes] = zoned("xxyABC", "node");
  const why = zoneVerdict({ ...state, rules: [rule([2, 3], 1)] }, observed(state), nodes.slice(3));

  assertMatch(String(why), /without zone x/);
});

Deno.test("R45: commits count as in one zone until the rule within that zone is retired", () => {
  const [state] = zoned("aabbC", "zone");
  const cases = [[rule([], 0)], [rule([2], 1), rule([3], 1)], [rule([3], 1)], [rule([2, 3, 4], 2)]];

  assertEquals(cases.map((rules) => isInOneZone({ ...state, rules })), [true, true, false, false]);
});

Deno.test("groupByNearness() prefers the own zone, then the own site", () => {
  const [far, near, own] = [{ site: "west", zone: "a" }, { zone: "b" }, { zone: "a" }];
  assertEquals(groupByNearness(own, [far, near, own, near]), [[own], [near, near], [far]]);
});

/** Nodes 1 and 2 are in the active site "main", and nodes 3 and 4 in the site "west". */
const SITES = withActiveSite(
  openState({
    members: membersById(member(1), member(2), member(3, { site: "west" }), member(4, { site: "west" })),
    rules: [rule([2], 1)],
  }),
  "main",
);

/** The Raft membership of `SITES`, with the given voters and at most one unreachable node. */
function raftNodes(voters: readonly number[], downId = 0): PlacedNode[] {
  return [...SITES.members.values()].map(({ id, site }) => ({
    id,
    site,
    isVoter: voters.includes(id),
    isReached: id !== downId,
  }));
}

Deno.test("R46: a member that registers again keeps its site", () => {
  const { members } = applyAccepted(SITES, { ...member(2), type: "register", mode: "quorum", site: "west", zone: "z" });
  assertEquals(members.get(2), member(2, { zone: "z" }));
});

// `relays` are the standbys that nodes 3 and 4 stream from, with null for the primary.
for (
  const [name, patches, relays] of [
    ["the remote standby with the lower ID relays WAL to the other", {}, [null, 3]],
    ["a returning remote standby streams from the other", { 3: { following: null } }, [4, null]],
    ["a lagging remote standby is not used as a relay", { 4: { position: { epoch: 1, lsn: 1 << 30 } } }, [null, null]],
  ] as const
) {
  Deno.test(`R46: ${name}`, () =>
    assertEquals(
      [3, 4].map((id) => relayFor(SITES, id, (nodeId) => observed(SITES, patches).get(nodeId)?.report ?? null)),
      [
        ...relays,
      ],
    ));
}

for (
  const [name, patches, downId, expected] of [
    ["begins although a standby of the old site is down", { 2: { state: "stopped" } }, 2, /^3$/],
    ["does not begin while a node is missing", {}, 4, /node 4 in site west is unreachable/],
    ["does not begin during a clone", { 4: { state: "cloning" } }, 0, /is cloning/],
    ["does not begin while the site is behind", { 1: { replayLsn: 1 << 30 } }, 0, /behind/],
  ] as const
) {
  Deno.test(`R47: a switch of site ${name}`, () => {
    const target = chooseSiteTarget(SITES, observed(SITES, patches), raftNodes([1, 2], downId), "west");
    assertMatch(target.ok ? String(target.value) : target.reason, expected);
  });
}

Deno.test("R47: the primary's site gets all its votes and the leadership before the other loses a vote", () => {
  // Each step is the membership and the ID of the Raft leader.
  const steps = [
    [raftNodes([1, 3, 4], 2), 3],
    [raftNodes([1, 2, 3, 4]), 3],
    [raftNodes([1, 2, 3, 4], 4), 1],
    [raftNodes([1, 2]), 1],
  ] as const;

  assertEquals(steps.map(([nodes, leader]) => nextVoteChange(SITES, nodes, leader)), [
    { kind: "promote", id: 2 },
    { kind: "transfer", id: 1 },
    { kind: "demote", id: 4 },
    null,
  ]);
});

Deno.test("R7: a leader that is cut off from the primary hands over to a voter that reaches it and a quorum", () => {
  const voters = [1, 2, 3].map((id) => ({ id, isReached: id !== 1 }));
  const cases: [cutOffMs: number, unreachedByThird: number[], target: number | null][] = [
    [3000, [], 3],
    [2900, [], null],
    // The failover is due at 5 s.
    [4000, [], null],
    [3000, [1], null],
    [3000, [2], null],
  ];

  for (const [cutOffMs, unreachedNodes, target] of cases) {
    const input = policyInput({
      2: alive(report(2, { unreachedNodes: [1] })),
      3: alive(report(3, { unreachedNodes })),
    });

    assertEquals(betterConnectedLeader(openState(), voters, input, cutOffMs), target, `${cutOffMs}: ${unreachedNodes}`);
  }
});

Deno.test("the loss of a zone is not survived if the others can't connect to the successor (R45)", () => {
  const [state, nodes] = zoned("abc", "zone");
  const seen = observed(state, { 2: { unreachable: [3] } });

  assertMatch(String(zoneVerdict({ ...state, rules: [rule([2, 3], 1)] }, seen, nodes)), /unreachable 3/);
});

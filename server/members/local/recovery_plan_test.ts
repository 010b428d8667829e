/**
 * Tests the plan for disaster recovery, in which a surviving node or site takes over after the quorum is lost
 * permanently. The recovery runs on node 2, a standby, unless a test says otherwise.
 *
 * An epoch is the tenure of one primary. The cluster's phase is "open" while that primary serves, and "sealing" while a
 * failover fences it off. An incarnation identifies a data directory. A witness is a member without PostgreSQL.
 *
 * The recovery of a site follows rule R48 in docs/internals/rules.md: it runs on the site's member with the newest Raft
 * log, and promotes the one with the most WAL.
 *
 * @module
 */
import { assert, assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import {
  applyCommand,
  type ClusterPhase,
  type ClusterState,
  EMPTY_STATE,
  NEW_MEMBER,
  requiredStandbyCount,
} from "../../../pg/cluster/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import {
  describeRecovery,
  findMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoveryFacts,
  whyNotRecover,
} from "./recovery_plan.ts";
import type { RecoveryReport } from "../recovery_report.ts";
import type { SiteFacts } from "../site_recovery.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Three database nodes. Node 1 is the primary in epoch 1, and needs one synchronous standby. */
function stateIn(phase: ClusterPhase): ClusterState {
  const primary = { id: 1, incarnation: 11 };
  const standbys = [{ id: 2, incarnation: 22 }, { id: 3, incarnation: 33 }];
  const registration = { ...NEW_MEMBER, counted: true, port: 5432, version: "17.2", verifier: "" };
  const members = [primary, ...standbys].map((node) => ({ ...registration, ...node, host: `n${node.id}` }));
  return {
    ...EMPTY_STATE,
    phase,
    systemId: "7",
    members: new Map(members.map((member) => [member.id, member])),
    // The record of node 1's promotion.
    grants: [{ epoch: 1, winner: primary, timeline: 2, parent: 0, startLsn: 0, promoted: true, proof: "standbys" }],
    // A commit on node 1 needs one of the two standbys.
    rules: [{ number: 1, epoch: 1, primary, standbys, required: 1 }],
    lastRule: 1,
  };
}

const OPEN = stateIn({ kind: "open", epoch: 1, switchover: null });

/** What node 2 knows of the three voters. By default, it can reach neither of the others. */
function recoveryFacts(change: Partial<RecoveryFacts> = {}): RecoveryFacts {
  const members = [1, 2, 3].map((id) => ({ id, address: `n${id}:7400`, role: "voter" as const }));
  return { id: 2, members, peerPortOpen: [], state: OPEN, nameOf: (id) => `node ${id}`, ...change };
}

function withNode2(change: Partial<typeof NEW_MEMBER>): ClusterState {
  const members = new Map(OPEN.members);
  const own = members.get(2);
  if (own) members.set(2, { ...own, ...change });
  return { ...OPEN, members };
}

Deno.test("whyNotRecover() allows a recovery if no other node is reachable", () => {
  assertEquals(whyNotRecover(recoveryFacts()), null);
});

Deno.test("whyNotRecover() allows a recovery on the former primary", () => {
  assertEquals(whyNotRecover(recoveryFacts({ id: 1 })), null);
});

Deno.test("whyNotRecover() allows a recovery if the cluster has no PostgreSQL", () => {
  assertEquals(whyNotRecover(recoveryFacts({ state: EMPTY_STATE })), null);
});

const REFUSED_RECOVERIES = [
  {
    situation: "another node is reachable",
    facts: recoveryFacts({ peerPortOpen: [3] }),
    reason: "still reachable: node 3",
  },
  {
    situation: "the node is already the only member",
    facts: recoveryFacts({ members: recoveryFacts().members.filter(({ id }) => id === 2) }),
    reason: "node 2 is already the only node",
  },
  {
    situation: "the node has no data directory",
    facts: recoveryFacts({ state: withNode2({ incarnation: null }) }),
    reason: "node 2 has no usable data directory",
  },
  {
    situation: "the node is a witness",
    // Node 4 is not among the database nodes.
    facts: recoveryFacts({ id: 4 }),
    reason: "node 4 has no usable data directory",
  },
  {
    situation: "the node was being removed",
    facts: recoveryFacts({ state: withNode2({ leaving: true }) }),
    reason: "its data may be outdated",
  },
  {
    situation: "there is no database yet",
    facts: recoveryFacts({ state: stateIn({ kind: "unformed" }) }),
    reason: "must be bootstrapped again",
  },
];

for (const { situation, facts, reason } of REFUSED_RECOVERIES) {
  Deno.test(`whyNotRecover() refuses a recovery if ${situation}`, async (t) => {
    const refusal = whyNotRecover(facts);

    assert(refusal !== null);
    assertStringIncludes(refusal, reason);
    await assertWording(t, refusal);
  });
}

Deno.test("namesAllLostMembers() accepts the other members in any order", () => {
  assertEquals(namesAllLostMembers(recoveryFacts(), [3, 1]), true);
});

Deno.test("namesAllLostMembers() rejects a list with too few or too many members", () => {
  for (const named of [[], [1], [1, 2, 3], [1, 3, 4], [NaN]]) {
    assertEquals(namesAllLostMembers(recoveryFacts(), named), false, `[${named}]`);
  }
});

/** Resolves names in a cluster whose node 1 has the confusing name "3". */
function findIds(names: string[]): number[] {
  const namesById: Record<number, string> = { 1: "3", 2: "db2", 3: "db3" };
  return findMemberIds(names, recoveryFacts().members, (id) => namesById[id] ?? "");
}

Deno.test("findMemberIds() accepts a mix of names and IDs", () => {
  assertEquals(findIds(["db2", "1"]), [2, 1]);
});

Deno.test("findMemberIds() reads digits as an ID, even if they are also a name", () => {
  assertEquals(findIds(["3"]), [3]);
});

Deno.test("findMemberIds() lists the nodes if a name is unknown", async (t) => {
  const error = assertThrows(() => findIds(["db4"]), Error);

  assertStringIncludes(error.message, "The nodes are 3, db2, db3");
  await assertWording(t, error.message);
});

Deno.test("describeRecovery() explains the possible data loss on a standby and on a primary", async (t) => {
  const standby = describeRecovery(recoveryFacts({ id: 2 }));
  const primary = describeRecovery(recoveryFacts({ id: 1 }));

  assertStringIncludes(standby.join(), "Acknowledged commits may be missing on this node");
  assertStringIncludes(primary.join(), "this node has all acknowledged commits");
  await assertWording(t, { standby, primary });
});

/** An arbitrary time. */
const RECOVERED_AT_MS = 5;

/** The state after the commands of a recovery, each of which must be accepted. */
function recover(facts: RecoveryFacts): ClusterState {
  let { state } = facts;
  for (const command of recoveryCommands(facts, RECOVERED_AT_MS)) {
    const applied = applyCommand(state, command);
    assertEquals(applied.result, { kind: "done" });
    state = applied.state;
  }
  return state;
}

const LAST_STATES: Record<string, ClusterState> = {
  "normal operation": OPEN,
  "an unfinished failover": {
    ...OPEN,
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null },
  },
  "a pause, maintenance and nofailover": {
    ...withNode2({ maintenance: true, tags: { ...NEW_MEMBER.tags, nofailover: true } }),
    paused: true,
  },
};

for (const [situation, state] of Object.entries(LAST_STATES)) {
  for (const [role, id] of Object.entries({ primary: 1, standby: 2 })) {
    Deno.test(`a recovery lets the ${role} take over alone after ${situation}`, () => {
      const recovered = recover(recoveryFacts({ id, state }));

      // A forced failover to the survivor has begun, and nothing bars its promotion or makes its commits wait.
      const forced = { kind: "forced", target: id } as const;
      assertEquals(recovered.phase, { kind: "sealing", epoch: 2, attempt: forced, catchUp: null });
      assertEquals(recovered.members.get(id)?.maintenance, false);
      assertEquals(recovered.members.get(id)?.tags.nofailover, false);
      assertEquals(requiredStandbyCount(recovered), 0);
    });
  }
}

/** What a reachable node says about its Raft log and its WAL. */
const REPORT = { lastTerm: 2, lastIndex: 50, isLeader: false, isOpenPrimary: false, walEnd: { epoch: 1, lsn: 100 } };
const UNREACHABLE = null;

/**
 * Nodes 2 and 3 are the surviving site b, and the voters 1, 4 and 5 are in the lost site.
 *
 * @param nodes How the report of each reachable node differs from `REPORT`. By default, only 2 and 3 are reachable.
 * @param site Changes to site b. `survivorIds` are its nodes that the operator has not declared lost.
 */
function siteFacts(
  nodes: Record<number, Partial<RecoveryReport> | typeof UNREACHABLE> = {},
  site: Partial<SiteFacts> = {},
): RecoveryFacts {
  const siteMembers = [2, 3];
  const reports = new Map<number, RecoveryReport>();
  for (const [id, change] of Object.entries({ 2: {}, 3: {}, ...nodes })) {
    if (change !== UNREACHABLE) reports.set(Number(id), { ...REPORT, ...change });
  }
  return recoveryFacts({
    members: [1, 2, 3, 4, 5].map((id) => ({ id, address: "", role: siteMembers.includes(id) ? "learner" : "voter" })),
    site: { name: "b", siteMembers, survivorIds: siteMembers, reports, postgresPortOpen: siteMembers, ...site },
  });
}

Deno.test("whyNotRecover() allows a site recovery on the first of the survivors with the best log", () => {
  assertEquals(whyNotRecover(siteFacts()), null);
});

Deno.test("whyNotRecover() allows a site recovery although a node of the lost site has a longer log", () => {
  assertEquals(whyNotRecover(siteFacts({ 1: { lastIndex: 99 } })), null);
});

Deno.test("whyNotRecover() allows a site recovery by two of the site's three nodes", () => {
  assertEquals(whyNotRecover(siteFacts({}, { siteMembers: [2, 3, 4] })), null);
});

const REFUSED_SITE_RECOVERIES = [
  // Another survivor must run it.
  {
    situation: "a survivor with a lower ID has the same log",
    facts: { ...siteFacts(), id: 3 },
    reason: "Run the command on node 2",
  },
  {
    situation: "another survivor has a longer log",
    facts: siteFacts({ 3: { lastIndex: REPORT.lastIndex + 1 } }),
    reason: "Run the command on node 3",
  },
  {
    situation: "another survivor has a shorter log of a higher term",
    facts: siteFacts({ 3: { lastTerm: REPORT.lastTerm + 1, lastIndex: REPORT.lastIndex - 10 } }),
    reason: "Run the command on node 3",
  },
  {
    situation: "only another survivor has data",
    facts: siteFacts({ 2: { walEnd: null } }),
    reason: "Run the command on node 3",
  },

  // The cluster might continue elsewhere.
  {
    situation: "there is a Raft leader",
    facts: siteFacts({ 3: { isLeader: true } }),
    reason: "node 3 is the Raft leader",
  },
  {
    situation: "the primary may be running",
    facts: siteFacts({ 1: { isOpenPrimary: true } }),
    reason: "node 1 may still be accepting writes",
  },
  {
    situation: "a quorum of voters is reachable",
    facts: siteFacts({ 4: {}, 5: {} }),
    reason: "A quorum of voting nodes is reachable (node 4, node 5)",
  },
  {
    situation: "the PostgreSQL port of a lost node is open",
    facts: siteFacts({}, { postgresPortOpen: [1] }),
    reason: "port is still open on node 1",
  },
  {
    situation: "the peer port of a lost node is open",
    facts: { ...siteFacts(), peerPortOpen: [4] },
    reason: "port is still open on node 4",
  },
  {
    situation: "a node of a third site is running",
    facts: siteFacts({}, { siteMembers: [2], survivorIds: [2] }),
    reason: "node 3 is still running and could be recovered separately",
  },

  // The site is unfit, or was described wrongly.
  {
    situation: "a survivor is unreachable",
    facts: siteFacts({ 3: UNREACHABLE }),
    reason: "No response from node 3",
  },
  {
    situation: "a reachable node is declared lost",
    facts: siteFacts({}, { survivorIds: [2] }),
    reason: "node 3 is still reachable. Remove it from --lost",
  },
  {
    situation: "only half of the site survives",
    facts: siteFacts({ 3: UNREACHABLE }, { survivorIds: [2], postgresPortOpen: [] }),
    reason: "requires more than half of its nodes",
  },
  {
    situation: "the site has no nodes",
    facts: siteFacts({}, { siteMembers: [], survivorIds: [] }),
    reason: "node 2 is not a surviving node of site b",
  },
  {
    situation: "the site has all nodes",
    facts: siteFacts({}, { siteMembers: [1, 2, 3, 4, 5] }),
    reason: "All nodes are already in site b",
  },
  {
    situation: "the site has no data",
    facts: siteFacts({ 2: { walEnd: null }, 3: { walEnd: null } }),
    reason: "No node in site b has a usable data directory",
  },
];

for (const { situation, facts, reason } of REFUSED_SITE_RECOVERIES) {
  Deno.test(`whyNotRecover() refuses a site recovery if ${situation}`, async (t) => {
    const refusal = whyNotRecover(facts);

    assert(refusal !== null);
    assertStringIncludes(refusal, reason);
    await assertWording(t, refusal);
  });
}

const NODE_3_AHEAD = siteFacts({ 3: { walEnd: { ...REPORT.walEnd, lsn: REPORT.walEnd.lsn + 1 } } });

Deno.test("a site recovery begins with a forced failover to the node with the most WAL", () => {
  const [failover] = recoveryCommands(NODE_3_AHEAD, RECOVERED_AT_MS);

  assert(failover?.type === "attempt");
  // `awaitsTarget` keeps node 2 from promoting itself before it has heard from node 3.
  assertEquals(failover.attempt, { kind: "forced", target: 3, awaitsTarget: true });
});

Deno.test("a site recovery removes only the lost database node", () => {
  const [_failover, ...removals] = recoveryCommands(NODE_3_AHEAD, RECOVERED_AT_MS);

  // Nodes 4 and 5 are lost too, but they are witnesses.
  assertEquals(removals, [{ type: "leave", id: 1 }]);
});

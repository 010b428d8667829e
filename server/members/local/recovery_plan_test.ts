/**
 * Tests the plan for disaster recovery, in which a surviving node or site takes over after the quorum is lost
 * permanently. The recovery runs on node 2, a standby, unless a test says otherwise.
 *
 * An epoch is the tenure of one primary. The cluster's phase is "open" while that primary serves, and "sealing" while a
 * failover fences it off. An incarnation identifies a data directory. A witness is a member without PostgreSQL.
 *
 * @module
 */
import { assert, assertEquals, assertThrows } from "@std/assert";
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
    grants: [{ epoch: 1, winner: primary, timeline: 2, parent: 0, startLsn: 0, promoted: true, proof: "standbys" }],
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

const REFUSED_RECOVERIES: Record<string, Partial<RecoveryFacts>> = {
  "another node is reachable": { peerPortOpen: [3] },
  "the node is already the only member": { members: recoveryFacts().members.filter(({ id }) => id === 2) },
  "the node has no data directory": { state: withNode2({ incarnation: null }) },
  // Node 4 is not among the database nodes.
  "the node is a witness": { id: 4 },
  "the node was being removed": { state: withNode2({ leaving: true }) },
  "there is no database yet": { state: stateIn({ kind: "unformed" }) },
};

for (const [situation, change] of Object.entries(REFUSED_RECOVERIES)) {
  Deno.test(`whyNotRecover() refuses a recovery if ${situation}`, async (t) => {
    const refusal = whyNotRecover(recoveryFacts(change));

    assert(refusal !== null);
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

  await assertWording(t, error.message);
});

Deno.test("describeRecovery() explains the possible data loss on a standby and on a primary", async (t) => {
  await assertWording(t, {
    standby: describeRecovery(recoveryFacts()),
    primary: describeRecovery(recoveryFacts({ id: 1 })),
  });
});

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

Deno.test("whyNotRecover() allows a site recovery on the first of the survivors with the best log (R48)", () => {
  assertEquals(whyNotRecover(siteFacts()), null);
});

Deno.test("whyNotRecover() allows a site recovery although a node of the lost site has a longer log (R48)", () => {
  assertEquals(whyNotRecover(siteFacts({ 1: { lastIndex: 99 } })), null);
});

Deno.test("whyNotRecover() allows a site recovery by two of the site's three nodes (R48)", () => {
  assertEquals(whyNotRecover(siteFacts({}, { siteMembers: [2, 3, 4] })), null);
});

const REFUSED_SITE_RECOVERIES: Record<string, RecoveryFacts> = {
  // Another survivor must run it.
  "a survivor with a lower ID has the same log": { ...siteFacts(), id: 3 },
  "another survivor has a longer log": siteFacts({ 3: { lastIndex: REPORT.lastIndex + 1 } }),
  "another survivor has a shorter log of a higher term": siteFacts({ 3: { lastTerm: 3, lastIndex: 40 } }),
  "only another survivor has data": siteFacts({ 2: { walEnd: null } }),

  // The cluster might continue elsewhere.
  "there is a Raft leader": siteFacts({ 3: { isLeader: true } }),
  "the primary may be running": siteFacts({ 1: { isOpenPrimary: true } }),
  "a quorum of voters is reachable": siteFacts({ 4: {}, 5: {} }),
  "the PostgreSQL port of a lost node is open": siteFacts({}, { postgresPortOpen: [1] }),
  "the peer port of a lost node is open": { ...siteFacts(), peerPortOpen: [4] },
  "a node of a third site is running": siteFacts({}, { siteMembers: [2], survivorIds: [2] }),

  // The site is unfit, or was described wrongly.
  "a survivor is unreachable": siteFacts({ 3: UNREACHABLE }),
  "a reachable node is declared lost": siteFacts({}, { survivorIds: [2] }),
  "only half of the site survives": siteFacts({ 3: UNREACHABLE }, { survivorIds: [2], postgresPortOpen: [] }),
  "the site has no nodes": siteFacts({}, { siteMembers: [], survivorIds: [] }),
  "the site has all nodes": siteFacts({}, { siteMembers: [1, 2, 3, 4, 5] }),
  "the site has no data": siteFacts({ 2: { walEnd: null }, 3: { walEnd: null } }),
};

for (const [situation, facts] of Object.entries(REFUSED_SITE_RECOVERIES)) {
  Deno.test(`whyNotRecover() refuses a site recovery if ${situation} (R48)`, async (t) => {
    const refusal = whyNotRecover(facts);

    assert(refusal !== null);
    await assertWording(t, refusal);
  });
}

const NODE_3_AHEAD = siteFacts({ 3: { walEnd: { ...REPORT.walEnd, lsn: REPORT.walEnd.lsn + 1 } } });

Deno.test("a site recovery begins with a forced failover to the node with the most WAL (R48)", () => {
  const [failover] = recoveryCommands(NODE_3_AHEAD, RECOVERED_AT_MS);

  assert(failover?.type === "attempt");
  assertEquals(failover.attempt, { kind: "forced", target: 3, awaitsTarget: true });
});

Deno.test("a site recovery removes only the lost database node (R48)", () => {
  const [_failover, ...removals] = recoveryCommands(NODE_3_AHEAD, RECOVERED_AT_MS);

  assertEquals(removals, [{ type: "leave", id: 1 }]);
});

/**
 * Tests the plan for disaster recovery, in which a surviving node or site takes over after the quorum is lost
 * permanently. The recovery runs on node 2, a standby, unless a test says otherwise.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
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
  const dataDirectories = [1, 2, 3].map((id) => ({ id, incarnation: id * 11 }));
  const [node = { id: 1, incarnation: 11 }, ...standbys] = dataDirectories;
  return {
    ...EMPTY_STATE,
    phase,
    systemId: "7",
    members: new Map(
      dataDirectories.map((
        { id, incarnation },
      ) => [id, {
        ...NEW_MEMBER,
        id,
        incarnation,
        counted: true,
        host: `n${id}`,
        port: 5432,
        version: "17.2",
        verifier: "",
      }]),
    ),
    grants: [{ epoch: 1, winner: node, timeline: 2, parent: 0, startLsn: 0, promoted: true, proof: "standbys" }],
    rules: [{ number: 1, epoch: 1, primary: node, standbys, required: 1 }],
    lastRule: 1,
  };
}

const OPEN = stateIn({ kind: "open", epoch: 1, switchover: null });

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

const CASES: [name: string, change: Partial<RecoveryFacts>, isAllowed: boolean][] = [
  ["no other node is reachable", {}, true],
  ["the node was the primary", { id: 1 }, true],
  ["another node is reachable", { peerPortOpen: [3] }, false],
  ["the node is already the only member", { members: recoveryFacts().members.slice(1, 2) }, false],
  ["the node has no data directory", { state: withNode2({ incarnation: null }) }, false],
  ["the node is a witness", { id: 4 }, false],
  ["the node was being removed", { state: withNode2({ leaving: true }) }, false],
  ["there is no database yet", { state: stateIn({ kind: "unformed" }) }, false],
  ["the cluster has no PostgreSQL", { state: EMPTY_STATE }, true],
];

for (const [situation, change, isAllowed] of CASES) {
  const verdict = isAllowed ? "allows" : "refuses";
  Deno.test(`whyNotRecover() ${verdict} a recovery if ${situation}`, async (t) => {
    const why = whyNotRecover(recoveryFacts(change));
    assertEquals(why === null, isAllowed);
    if (!isAllowed) await assertWording(t, why);
  });
}

Deno.test("namesAllLostMembers() requires exactly the other members, in any order", () => {
  assertEquals(namesAllLostMembers(recoveryFacts(), [3, 1]), true);
  for (const named of [[], [1], [1, 2, 3], [1, 3, 4], [NaN]]) {
    assertEquals(namesAllLostMembers(recoveryFacts(), named), false);
  }
});

Deno.test("findMemberIds() accepts names and IDs, and always reads digits as an ID", async (t) => {
  // Node 1 has the confusing name "3".
  const find = (...names: string[]): number[] =>
    findMemberIds(names, recoveryFacts().members, (id) => ["3", "db2", "db3"][id - 1] ?? "");

  assertEquals(find("db2", "3", "1"), [2, 3, 1]);
  await assertWording(t, assertThrows(() => find("db4"), Error).message);
});

Deno.test("describeRecovery() explains the possible data loss on a standby and on a primary", async (t) => {
  await assertWording(t, {
    standby: describeRecovery(recoveryFacts()),
    primary: describeRecovery(recoveryFacts({ id: 1 })),
  });
});

const STATES: [string, ClusterState][] = [
  ["normal operation", OPEN],
  ["an unfinished failover", {
    ...OPEN,
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null },
  }],
  ["a pause, maintenance and nofailover", {
    ...withNode2({ maintenance: true, tags: { ...NEW_MEMBER.tags, nofailover: true } }),
    paused: true,
  }],
];

for (const [what, state] of STATES) {
  for (const id of [1, 2]) {
    Deno.test(`node ${id} can take over alone after ${what}`, () => {
      let current = state;
      for (const command of recoveryCommands(recoveryFacts({ id, state }), 5)) {
        const applied = applyCommand(current, command);
        assertEquals(applied.result, { kind: "done" });
        current = applied.state;
      }

      const { phase } = current;
      assertEquals(phase, { kind: "sealing", epoch: 2, attempt: { kind: "forced", target: id }, catchUp: null });
      const own = current.members.get(id);
      assertEquals([own?.maintenance, own?.tags.nofailover], [false, false]);
      assertEquals(requiredStandbyCount(current), 0);
    });
  }
}

/**
 * Nodes 2 and 3 are site b, and the voters 1, 4 and 5 are in the lost site. Only nodes with a report are reachable: by
 * default 2 and 3. Null removes a report.
 */
function siteFacts(
  overrides: Record<number, Partial<RecoveryReport> | null>,
  site: Partial<SiteFacts> = {},
): RecoveryFacts {
  const defaults = {
    lastTerm: 2,
    lastIndex: 50,
    isLeader: false,
    isOpenPrimary: false,
    walEnd: { epoch: 1, lsn: 100 },
  };
  const siteMembers = [2, 3];
  const reports = new Map(
    Object.entries({ 2: {}, 3: {}, ...overrides }).flatMap(([id, node]) =>
      node ? [[Number(id), { ...defaults, ...node }]] : []
    ),
  );
  return recoveryFacts({
    members: [1, 2, 3, 4, 5].map((id) => ({ id, address: "", role: siteMembers.includes(id) ? "learner" : "voter" })),
    site: { name: "b", siteMembers, survivorIds: siteMembers, reports, postgresPortOpen: siteMembers, ...site },
  });
}

Deno.test("only the best survivor may recover a site, and only if the other site cannot continue (R48)", async (t) => {
  const cases: [name: string, facts: RecoveryFacts, isAllowed: boolean][] = [
    ["best survivor", siteFacts({}), true],
    ["longer log in the lost site", siteFacts({ 1: { lastIndex: 99 } }), true],
    ["not the first of equals", { ...siteFacts({}), id: 3 }, false],
    ["longer log on node 3", siteFacts({ 3: { lastIndex: 51 } }), false],
    ["higher term on node 3", siteFacts({ 3: { lastTerm: 3, lastIndex: 40 } }), false],
    ["no data on this node", siteFacts({ 2: { walEnd: null } }), false],
    ["leader exists", siteFacts({ 3: { isLeader: true } }), false],
    ["primary may be running", siteFacts({ 1: { isOpenPrimary: true } }), false],
    ["quorum is reachable", siteFacts({ 4: {}, 5: {} }), false],
    ["lost PostgreSQL listens", siteFacts({}, { postgresPortOpen: [1] }), false],
    ["lost node listens", { ...siteFacts({}), peerPortOpen: [4] }, false],
    ["alone in its site", siteFacts({}, { siteMembers: [2], survivorIds: [2] }), false],
    ["survivor unreachable", siteFacts({ 3: null }), false],
    ["reachable node left out", siteFacts({}, { survivorIds: [2] }), false],
    ["no quorum of the site", siteFacts({ 3: null }, { survivorIds: [2], postgresPortOpen: [] }), false],
    ["quorum of the site", siteFacts({}, { siteMembers: [2, 3, 4] }), true],
    ["no survivor", siteFacts({}, { siteMembers: [], survivorIds: [] }), false],
    ["all nodes in the site", siteFacts({}, { siteMembers: [1, 2, 3, 4, 5] }), false],
    ["no data in the site", siteFacts({ 2: { walEnd: null }, 3: { walEnd: null } }), false],
  ];

  const messages: Record<string, string> = {};
  for (const [name, facts, isAllowed] of cases) {
    const why = whyNotRecover(facts);
    assertEquals(why === null, isAllowed, name);
    if (why !== null) messages[name] = why;
  }
  await assertWording(t, messages);
});

Deno.test("a site recovery promotes the node with the most WAL, and removes only the lost database node (R48)", () => {
  const [first, ...rest] = recoveryCommands(siteFacts({ 3: { walEnd: { epoch: 1, lsn: 101 } } }), 0);

  assertEquals(first?.type === "attempt" && first.attempt, { kind: "forced", target: 3, awaitsTarget: true });
  assertEquals(rest, [{ type: "leave", id: 1 }]);
});

import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import {
  applyCommand,
  type ClusterPhase,
  type ClusterState,
  EMPTY_STATE,
  NEW_MEMBER,
  requiredStandbyCount,
} from "../../../pg/cluster/mod.ts";
import {
  describeRecovery,
  findMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoveryFacts,
  whyNotRecover,
} from "./recovery_plan.ts";
import type { RecoveryReport, SiteFacts } from "../site_recovery.ts";

/** Three data members; node 1 is the primary in epoch 1, and needs one of the others. */
function stateIn(phase: ClusterPhase): ClusterState {
  const copies = [1, 2, 3].map((id) => ({ id, incarnation: id * 11 }));
  const [one = { id: 1, incarnation: 11 }, ...standbys] = copies;
  return {
    ...EMPTY_STATE,
    phase,
    systemId: "7",
    members: new Map(
      copies.map((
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
    grants: [{ epoch: 1, winner: one, timeline: 2, parent: 0, startLsn: 0, promoted: true, proof: "standbys" }],
    rules: [{ number: 1, epoch: 1, primary: one, standbys, required: 1 }],
    lastRule: 1,
  };
}

const OPEN = stateIn({ kind: "open", epoch: 1, switchover: null });

function survey(change: Partial<RecoveryFacts> = {}): RecoveryFacts {
  const members = [1, 2, 3].map((id) => ({ id, address: `n${id}:7400`, role: "voter" as const }));
  return { id: 2, members, answering: [], state: OPEN, nameOf: (id) => `node ${id}`, ...change };
}

function withOwn(change: Partial<typeof NEW_MEMBER>): ClusterState {
  const members = new Map(OPEN.members);
  const own = members.get(2);
  if (own) members.set(2, { ...own, ...change });
  return { ...OPEN, members };
}

const CASES: [string, Partial<RecoveryFacts>, RegExp | null][] = [
  ["nobody else answers", {}, null],
  ["it was the primary", { id: 1 }, null],
  ["another answers", { answering: [3] }, /answers for node 3 at n3:7400/],
  ["it is alone already", { members: survey().members.slice(1, 2) }, /only member/],
  ["it has no copy", { state: withOwn({ incarnation: null }) }, /no copy/],
  ["it is a witness", { id: 4 }, /no copy/],
  ["it was leaving", { state: withOwn({ leaving: true }) }, /being removed/],
  ["there is no database yet", { state: stateIn({ kind: "unformed" }) }, /no database yet/],
  ["the cluster has no PostgreSQL", { state: EMPTY_STATE }, null],
];

for (const [run, change, want] of CASES) {
  Deno.test(`whyNotRecover() where ${run}`, () => {
    const why = whyNotRecover(survey(change));
    if (want === null) assertEquals(why, null);
    else assertMatch(why ?? "", want);
  });
}

Deno.test("all others must be named, and nobody else", () => {
  assertEquals(namesAllLostMembers(survey(), [3, 1]), true);
  for (const named of [[], [1], [1, 2, 3], [1, 3, 4], [NaN]]) {
    assertEquals(namesAllLostMembers(survey(), named), false);
  }
});

Deno.test("a lost node is given by its name or its ID, and digits are always an ID", () => {
  const find = (...words: string[]): number[] =>
    findMemberIds(words, survey().members, (id) => ["3", "db2", "db3"][id - 1] ?? "");
  assertEquals(find("db2", "3", "1"), [2, 3, 1]);
  assertThrows(() => find("db4"), Error, "There is no db4 among the members 3, db2, db3");
});

Deno.test("the possible loss is described before anything is done", () => {
  const standby = describeRecovery(survey()).join("\n");
  assertMatch(standby, /may be missing here: node 1 needs 1 of node 2, node 3/);
  assertMatch(standby, /writes that node 1, node 3 committed without node/);
  const primary = describeRecovery(survey({ id: 1 })).join("\n");
  assertMatch(primary, /it has every commit/);
});

const STATES: [string, ClusterState][] = [
  ["an epoch that stands", OPEN],
  ["an attempt of the others", {
    ...OPEN,
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp: null },
  }],
  ["a pause, maintenance and nofailover", {
    ...withOwn({ maintenance: true, tags: { ...NEW_MEMBER.tags, nofailover: true } }),
    paused: true,
  }],
];

for (const [what, state] of STATES) {
  for (const id of [1, 2]) {
    Deno.test(`node ${id} can take over alone after ${what}`, () => {
      let now = state;
      for (const command of recoveryCommands(survey({ id, state }), 5)) {
        const applied = applyCommand(now, command);
        assertEquals(applied.result, { kind: "done" });
        now = applied.state;
      }
      const { phase } = now;
      assertEquals(phase, { kind: "sealing", epoch: 2, attempt: { kind: "forced", target: id }, catchUp: null });
      const own = now.members.get(id);
      assertEquals([own?.maintenance, own?.tags.nofailover], [false, false]);
      assertEquals(requiredStandbyCount(now), 0);
    });
  }
}

/** Nodes 2 and 3 are site b, and the voters 1, 4 and 5 are elsewhere. Null makes a member silent. */
function siteSurvey(
  answers: Record<number, Partial<RecoveryReport> | null>,
  site: Partial<SiteFacts> = {},
): RecoveryFacts {
  const usual = { lastTerm: 2, lastIndex: 50, isLeader: false, isOpenPrimary: false, walEnd: { epoch: 1, lsn: 100 } };
  const siteMembers = [2, 3];
  const reports = new Map(
    Object.entries({ 2: {}, 3: {}, ...answers }).flatMap(([id, one]) =>
      one ? [[Number(id), { ...usual, ...one }]] : []
    ),
  );
  return survey({
    members: [1, 2, 3, 4, 5].map((id) => ({ id, address: "", role: siteMembers.includes(id) ? "learner" : "voter" })),
    site: { name: "b", siteMembers, kept: siteMembers, reports, serving: siteMembers, ...site },
  });
}

Deno.test("a site is recovered only by one member, and only if the other site can't go on (R48)", () => {
  const cases: [RecoveryFacts, RegExp][] = [
    [siteSurvey({}), /^allowed/],
    [siteSurvey({ 1: { lastIndex: 99 } }), /^allowed/],
    [{ ...siteSurvey({}), id: 3 }, /on node 2/],
    [siteSurvey({ 3: { lastIndex: 51 } }), /on node 3/],
    [siteSurvey({ 3: { lastTerm: 3, lastIndex: 40 } }), /on node 3/],
    [siteSurvey({ 2: { walEnd: null } }), /on node 3/],
    [siteSurvey({ 3: { isLeader: true } }), /node 3 is its leader/],
    [siteSurvey({ 1: { isOpenPrimary: true } }), /node 1 may be an open primary/],
    [siteSurvey({ 4: {}, 5: {} }), /majority of the voters/],
    [siteSurvey({}, { serving: [1] }), /listens for node 1/],
    [{ ...siteSurvey({}), answering: [4] }, /listens for node 4/],
    [siteSurvey({}, { siteMembers: [2], kept: [2] }), /its own site/],
    [siteSurvey({ 3: null }), /No answer from node 3/],
    [siteSurvey({}, { kept: [2] }), /not lost/],
    [siteSurvey({ 3: null }, { kept: [2], serving: [] }), /No majority of site b/],
    [siteSurvey({}, { siteMembers: [2, 3, 4] }), /^allowed/],
    [siteSurvey({}, { siteMembers: [], kept: [] }), /no survivor in site b/],
    [siteSurvey({}, { siteMembers: [1, 2, 3, 4, 5] }), /in site b already/],
    [siteSurvey({ 2: { walEnd: null }, 3: { walEnd: null } }), /has a copy/],
  ];
  for (const [given, expected] of cases) assertMatch(whyNotRecover(given) ?? "allowed", expected);
});

Deno.test("a site's recovery waits for its best copy, and only the lost members leave (R48)", () => {
  const [first, ...rest] = recoveryCommands(siteSurvey({ 3: { walEnd: { epoch: 1, lsn: 101 } } }), 0);
  assertEquals(first?.type === "attempt" && first.attempt, { kind: "forced", target: 3, awaitsTarget: true });
  assertEquals(rest, [{ type: "leave", id: 1 }]);
});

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
  return { id: 2, members, peerPortOpen: [], state: OPEN, nameOf: (id) => `node ${id}`, ...change };
}

function withOwn(change: Partial<typeof NEW_MEMBER>): ClusterState {
  const members = new Map(OPEN.members);
  const own = members.get(2);
  if (own) members.set(2, { ...own, ...change });
  return { ...OPEN, members };
}

const CASES: [name: string, change: Partial<RecoveryFacts>, isAllowed: boolean][] = [
  ["nobody else answers", {}, true],
  ["it was the primary", { id: 1 }, true],
  ["another answers", { peerPortOpen: [3] }, false],
  ["it is alone already", { members: survey().members.slice(1, 2) }, false],
  ["it has no copy", { state: withOwn({ incarnation: null }) }, false],
  ["it is a witness", { id: 4 }, false],
  ["it was leaving", { state: withOwn({ leaving: true }) }, false],
  ["there is no database yet", { state: stateIn({ kind: "unformed" }) }, false],
  ["the cluster has no PostgreSQL", { state: EMPTY_STATE }, true],
];

for (const [run, change, isAllowed] of CASES) {
  Deno.test(`whyNotRecover() where ${run}`, async (t) => {
    const why = whyNotRecover(survey(change));
    assertEquals(why === null, isAllowed);
    if (!isAllowed) await assertWording(t, why);
  });
}

Deno.test("all others must be named, and nobody else", () => {
  assertEquals(namesAllLostMembers(survey(), [3, 1]), true);
  for (const named of [[], [1], [1, 2, 3], [1, 3, 4], [NaN]]) {
    assertEquals(namesAllLostMembers(survey(), named), false);
  }
});

Deno.test("a lost node is given by its name or its ID, and digits are always an ID", async (t) => {
  const find = (...words: string[]): number[] =>
    findMemberIds(words, survey().members, (id) => ["3", "db2", "db3"][id - 1] ?? "");
  assertEquals(find("db2", "3", "1"), [2, 3, 1]);
  await assertWording(t, assertThrows(() => find("db4"), Error).message);
});

Deno.test("the possible loss is described before anything is done", async (t) => {
  await assertWording(t, { standby: describeRecovery(survey()), primary: describeRecovery(survey({ id: 1 })) });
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
    site: { name: "b", siteMembers, survivorIds: siteMembers, reports, postgresPortOpen: siteMembers, ...site },
  });
}

Deno.test("a site is recovered only by one member, and only if the other site can't go on (R48)", async (t) => {
  const cases: [name: string, given: RecoveryFacts, isAllowed: boolean][] = [
    ["best survivor", siteSurvey({}), true],
    ["longer log in the lost site", siteSurvey({ 1: { lastIndex: 99 } }), true],
    ["not the first of equals", { ...siteSurvey({}), id: 3 }, false],
    ["longer log on node 3", siteSurvey({ 3: { lastIndex: 51 } }), false],
    ["higher term on node 3", siteSurvey({ 3: { lastTerm: 3, lastIndex: 40 } }), false],
    ["no data on this node", siteSurvey({ 2: { walEnd: null } }), false],
    ["leader exists", siteSurvey({ 3: { isLeader: true } }), false],
    ["primary may be running", siteSurvey({ 1: { isOpenPrimary: true } }), false],
    ["quorum is reachable", siteSurvey({ 4: {}, 5: {} }), false],
    ["lost PostgreSQL listens", siteSurvey({}, { postgresPortOpen: [1] }), false],
    ["lost node listens", { ...siteSurvey({}), peerPortOpen: [4] }, false],
    ["alone in its site", siteSurvey({}, { siteMembers: [2], survivorIds: [2] }), false],
    ["survivor unreachable", siteSurvey({ 3: null }), false],
    ["reachable node left out", siteSurvey({}, { survivorIds: [2] }), false],
    ["no quorum of the site", siteSurvey({ 3: null }, { survivorIds: [2], postgresPortOpen: [] }), false],
    ["quorum of the site", siteSurvey({}, { siteMembers: [2, 3, 4] }), true],
    ["no survivor", siteSurvey({}, { siteMembers: [], survivorIds: [] }), false],
    ["all nodes in the site", siteSurvey({}, { siteMembers: [1, 2, 3, 4, 5] }), false],
    ["no data in the site", siteSurvey({ 2: { walEnd: null }, 3: { walEnd: null } }), false],
  ];
  const messages: Record<string, string> = {};
  for (const [name, given, isAllowed] of cases) {
    const why = whyNotRecover(given);
    assertEquals(why === null, isAllowed, name);
    if (why !== null) messages[name] = why;
  }
  await assertWording(t, messages);
});

Deno.test("a site's recovery waits for its best copy, and only the lost members leave (R48)", () => {
  const [first, ...rest] = recoveryCommands(siteSurvey({ 3: { walEnd: { epoch: 1, lsn: 101 } } }), 0);
  assertEquals(first?.type === "attempt" && first.attempt, { kind: "forced", target: 3, awaitsTarget: true });
  assertEquals(rest, [{ type: "leave", id: 1 }]);
});

import { assertEquals, assertMatch } from "@std/assert";
import {
  applyCommand,
  type ClusterPhase,
  type ClusterState,
  EMPTY_STATE,
  NEW_MEMBER,
  requiredStandbyCount,
} from "../../pg/cluster/mod.ts";
import {
  describeRecovery,
  namesAllLostMembers,
  recoveryCommands,
  type RecoverySurvey,
  whyNotRecover,
} from "./recovery.ts";

/** Three data members; node 1 reigns in epoch 1, and needs one of the others. */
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

const OPEN = stateIn({ kind: "open", epoch: 1, handover: null });

function survey(change: Partial<RecoverySurvey> = {}): RecoverySurvey {
  const members = [1, 2, 3].map((id) => ({ id, address: `n${id}:7400`, role: "voter" as const }));
  return { id: 2, members, answering: [], state: OPEN, ...change };
}

function withOwn(change: Partial<typeof NEW_MEMBER>): ClusterState {
  const members = new Map(OPEN.members);
  const own = members.get(2);
  if (own) members.set(2, { ...own, ...change });
  return { ...OPEN, members };
}

const CASES: [string, Partial<RecoverySurvey>, RegExp | null][] = [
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

Deno.test("the possible loss is described before anything is done", () => {
  const standby = describeRecovery(survey()).join("\n");
  assertMatch(standby, /may be missing here: node 1 needs 1 of nodes 2, 3/);
  assertMatch(standby, /writes that nodes 1, 3 committed without node/);
  const primary = describeRecovery(survey({ id: 1 })).join("\n");
  assertMatch(primary, /it has every commit/);
});

const STATES: [string, ClusterState][] = [
  ["a reign that stands", OPEN],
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

import { assert, assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  openState,
  rule,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, runPlan, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  patchView,
  primaryServer,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState, GrantProof, SyncRule } from "../../cluster/mod.ts";
import { UNGRANTED } from "./local_data.ts";
import { nextStep, plan } from "./plan.ts";
import { reportOf } from "./report_of.ts";
import type { PrimaryServer, StandbyServer } from "./server_view.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Epoch 2 of node 2 is open, and node 1 or 3 looks what it has to do. */
function followed(patch: Partial<ClusterState> = {}): ClusterState {
  return grantedState({
    phase: { kind: "open", epoch: 2, switchover: null },
    rules: [rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) })],
    ...patch,
  });
}

function returning(server: StandbyServer, patch: ViewPatch = {}): LocalView {
  return testView(1, {
    server,
    rendered: { hba: "closed", rule: 0 },
    ...patch,
    saved: { pledge: 2, upstream: null, ...patch.saved },
  });
}

const CRASH_LOOP = { error: "Permission denied", isRetryDue: true };

Deno.test("a prefix follows, and a diverged copy is rewound or cloned, decided by epochs (R29)", () => {
  const at = (lsn: number, patch: ViewPatch = {}): AgentStep =>
    nextStep(followed({ rules: [] }), returning(cutStandby({ endLsn: lsn, replayLsn: lsn }), patch));
  assertEquals(at(100), { kind: "follow", epoch: 2, upstream: 2 });
  // It was the primary, so it can only have less if its disk has lost WAL (R38).
  assertEquals(at(99).kind, "clone");
  assertEquals(at(99, { id: 3, saved: { incarnation: 30 } }).kind, "follow");
  assertEquals(at(101), { kind: "rewind", epoch: 2, source: 2, lost: { sinceLsn: 100, mayBeAcknowledged: false } });
  const clone: Extract<AgentStep, { kind: "clone" }> = {
    kind: "clone",
    epoch: 2,
    source: 2,
    lost: { sinceLsn: 100, mayBeAcknowledged: false },
  };
  assertEquals(at(101, { canRewind: false }), clone);
  assertEquals(at(101, { rewindFailed: 2 }), clone);
  assertEquals(at(101, { rewindFailed: 1 }).kind, "rewind");
  // From before the table: it can't be told.
  assertEquals(at(50, { saved: { epoch: 0 } }), { ...clone, lost: null });
});

Deno.test("a rewind does not wait for the barrier, and only a promoted server is a source (R21)", () => {
  const view = returning(cutStandby({ endLsn: 101, replayLsn: 101 }));
  assertEquals(nextStepKind(grantedState(), view), "rewind");
  const [first, second] = grantedState().grants;
  assert(first && second);
  const early = grantedState({ grants: [first, { ...second, promoted: false }] });
  assertEquals(nextStepKind(early, view), "idle");
  assertEquals(nextStepKind(early, returning(cutStandby())), "follow");
});

Deno.test("a member that must be rewound waits until the primary has made a checkpoint (T17)", () => {
  const view = returning(cutStandby({ endLsn: 101, replayLsn: 101 }), { source: "promoted" });
  const waits = { kind: "await_checkpoint", source: 2 } as const;
  assertEquals(nextStep(followed(), view), waits);
  assertEquals(nextStep(grantedState(), view), waits);
  const told = reportOf(followed(), view);
  assertEquals([told.awaitsCheckpoint, told.state], [true, "running"]);
  // It is not given up before: it can still be sealed for the next epoch (R2, R12).
  assertEquals(told.position, { epoch: 1, lsn: 101 });
  const ready = patchView(view, { source: "checkpointed" });
  assertEquals(reportOf(followed(), ready).awaitsCheckpoint, undefined);
});

Deno.test("nothing is decided before the end of WAL is known, and nothing rewound before it is replayed (R13)", () => {
  const at = (patch: Partial<StandbyServer>): AgentStep["kind"] =>
    nextStepKind(followed(), returning(cutStandby({ replayDone: false, ...patch })));
  assertEquals(at({ isEndKnown: false }), "idle");
  assertEquals(at({ endLsn: 100, replayLsn: 50 }), "follow");
  assertEquals(at({ endLsn: 130, replayLsn: 100 }), "unblock_replay");
});

Deno.test("a stream of another epoch is cut before it is decided what to do (R12)", () => {
  assertEquals(nextStepKind(followed(), testView(3, { saved: { pledge: 2 } })), "cut_upstream");
  assertEquals(nextStepKind(followed(), returning(standby())), "cut_upstream");
  const told = { pledge: 2, upstream: { id: 1, epoch: 1 } };
  assertEquals(nextStepKind(followed(), testView(3, { server: cutStandby(), saved: told })), "cut_upstream");
});

Deno.test("a member that comes back follows, and lets readers in only when it streams (T21)", () => {
  const { kinds } = runPlan(
    followed(),
    returning(cutStandby(), {
      server: STOPPED,
      slots: [],
      rendered: { hba: null, rule: null },
      saved: { pledge: 2, epoch: 2 },
    }),
  );
  assertEquals(kinds, ["start", "follow", "open", "set_slots"]);
  const waiting = testView(3, {
    server: standby({ streaming: false }),
    rendered: { hba: "closed", rule: 0 },
    slots: ["pgraft_1", "pgraft_2"],
    saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
  });
  assertEquals(nextStepKind(followed(), waiting), "idle");
  assertEquals(nextStepKind(followed(), { ...waiting, server: standby() }), "open");
  const rendered = { ...waiting.rendered, hba: "open", rule: 7 } as const;
  const old = { ...waiting, rendered };
  assertEquals(nextStep(followed(), old), { kind: "set_rule", rule: null });
});

Deno.test("a standby drops the slots that keep WAL for nobody, but not that of a member that cascades from it", () => {
  const view = testView(3, { saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } }, idleSlots: ["pgraft_1"] });
  const state = followed();
  assertEquals(nextStep(state, view), { kind: "set_slots", wanted: ["pgraft_2"] });
  const members = new Map(
    [...state.members].map(([id, one]) => [id, { ...one, tags: { ...one.tags, cascadeFrom: id === 1 ? 3 : null } }]),
  );
  assertEquals(nextStepKind({ ...state, members }, view), "idle");
});

Deno.test("a member obeys no epoch below its pledge (R15)", () => {
  const view = returning(cutStandby(), { saved: { pledge: 3 } });
  assertEquals(nextStepKind(followed(), view), "idle");
});

Deno.test("WAL of an older timeline beyond the fork point needs a clone (R17)", () => {
  const timeline = followed().grants[0]?.timeline ?? 0;
  const kindAt = (patch: Partial<StandbyServer>): AgentStep["kind"] =>
    nextStepKind(
      followed({ rules: [] }),
      testView(3, {
        server: standby({ timeline, streaming: false, ...patch }),
        slots: ["pgraft_1", "pgraft_2"],
        saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
      }),
    );
  assertEquals(kindAt({ endLsn: 100 }), "idle");
  assertEquals(kindAt({ endLsn: 101 }), "clone");
  assertEquals(kindAt({ endLsn: 101, isEndKnown: false }), "idle");
  assertEquals(kindAt({ endLsn: 101, streaming: true }), "idle");
});

Deno.test("a copy that can never stream is cloned, once no rule depends on it (R4)", () => {
  const view = testView(3, {
    server: standby({ streaming: false }),
    upstreamOldestLsn: 500,
    saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
  });
  const own = (rules: readonly SyncRule[]): AgentStep["kind"] => nextStepKind(followed({ rules }), view);
  const rest = { epoch: 2, primary: copy(2) };
  const named = rule([1, 3], 1, { number: 2, ...rest });
  assertEquals(own([named]), "await_leave");
  assertEquals(own([named, rule([1], 1, { number: 3, ...rest })]), "await_leave");
  assertEquals(own([rule([1], 1, { number: 3, ...rest })]), "clone");
  // Before the barrier nobody was told of a commit that it holds (R21).
  assertEquals(nextStepKind(grantedState(), view), "clone");
});

Deno.test("unusable data is cloned over, unless it is another cluster's", () => {
  const kindFor = (data: LocalView["data"]): AgentStep["kind"] =>
    nextStepKind(followed({ rules: [] }), testView(3, { data, server: { kind: "stopped" } }));
  const data = { kind: "unusable", why: "It is another copy" } as const;
  assertEquals(kindFor(data), "clone");
  assertEquals(kindFor({ ...data, barsClone: true }), "idle");
});

Deno.test("no copy is discarded for a clone while the primary does not report (R4, R12)", () => {
  const patch = { canRewind: false } as const;
  const at = (source: LocalView["peers"]["source"], state = followed()): AgentStep["kind"] =>
    nextStepKind(state, returning(cutStandby({ endLsn: 101, replayLsn: 101 }), { ...patch, source }));
  assertEquals(at("unheard", grantedState()), "idle");
  assertEquals(at("promoted", grantedState()), "clone");
  assertEquals(at("promoted", followed({ rules: [] })), "clone");
});

Deno.test("an unresponsive server is stopped with the observed reason", () => {
  const detail = "It was started with another port";
  const view = testView(3, {
    server: { kind: "hung", detail },
    saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
  });
  assertEquals(nextStep(followed(), view), { kind: "stop", mode: "immediate", why: detail });
});

Deno.test("a requested clone waits for an open primary, unless the standby cannot stream (R21)", () => {
  const view = returning(cutStandby(), { reinit: "keep_old_data" });
  assertEquals(nextStepKind(followed({ rules: [] }), view), "clone");
  assertEquals(nextStepKind(grantedState(), view), "follow");
  assertEquals(nextStepKind(grantedState(), patchView(view, { crashLoop: CRASH_LOOP })), "clone");
  assertEquals(nextStepKind(grantedState(), patchView(view, { jobFailure: "No connection" })), "clone");
});

Deno.test("a copy is deleted before its clone only on request, if the open primary has all its WAL (R4)", () => {
  const rest = { epoch: 2, primary: copy(2) };
  const named = rule([1, 3], 1, { number: 2, ...rest });
  const released = followed({ rules: [named, rule([3], 1, { number: 3, ...rest })] });
  const endingAt = (lsn: number): ViewPatch => ({ server: { ...STOPPED, end: { lsn, timeline: 2, isShort: false } } });
  const cases: readonly [string, ClusterState, ViewPatch, string][] = [
    ["it has followed this epoch", released, { saved: { epoch: 2 } }, "discard"],
    ["it ends at the fork, and does not start", released, { ...endingAt(100), failedStarts: 1 }, "discard"],
    ["a crash has interrupted the deletion", released, { data: EMPTY }, "discard"],
    ["nobody has asked", released, { saved: { epoch: 2 }, reinit: "keep_old_data" }, "clone"],
    ["it has diverged", released, endingAt(101), "clone"],
    ["its end is not known", released, {}, "clone"],
    ["it can't be read", released, { saved: { epoch: 2 }, data: UNUSABLE }, "clone"],
    ["it was promoted by hand", released, { saved: { epoch: -1 } }, "clone"],
    ["the primary is not open", grantedState(), { saved: { epoch: 2 }, crashLoop: CRASH_LOOP }, "clone"],
    ["the primary is silent", released, { saved: { epoch: 2 }, source: "unheard" }, "idle"],
    ["the newest rule names it", followed({ rules: [named] }), { saved: { epoch: 2 } }, "await_leave"],
  ];
  for (const [name, state, patch, expected] of cases) {
    const asked = { server: STOPPED, reinit: "discard_old_data", ruleMs: 5000 } as const;
    const step = nextStep(state, returning(cutStandby(), { ...asked, ...patch }));
    assertEquals(step.kind === "clone" && step.discards ? "discard" : step.kind, expected, name);
  }
});

Deno.test("a copy is discarded if the rule can't be met without it, and only then (R4)", () => {
  const rest = { epoch: 2, primary: copy(2) };
  const state = (standbys: number[], required: number): ClusterState =>
    followed({ rules: [rule([1], 1, { number: 2, ...rest }), rule(standbys, required, { number: 3, ...rest })] });
  const view = returning(cutStandby(), { data: EMPTY, server: STOPPED });
  assertEquals(nextStepKind(state([], 1), view), "clone");
  assertEquals(nextStepKind(state([], 0), view), "await_leave");
  assertEquals(nextStepKind(state([3], 1), view), "await_leave");
  assertEquals(nextStepKind(state([1], 2), view), "await_leave");
});

Deno.test("a wiped or half written directory is cloned, but not one that fails to start (R29, R34)", () => {
  const state = followed({ rules: [] });
  const at = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(state, returning(cutStandby(), { server: STOPPED, ...patch }));
  assertEquals(at({ data: EMPTY, saved: { incarnation: null } }), "clone");
  assertEquals(at({ data: UNUSABLE }), "clone");
  assertEquals(at({ saved: { incarnation: null } }), "clone");
  assertEquals(at({ failedSteps: 9, failedStarts: 4 }), "start");
  assertEquals(at({ failedStarts: 50, crashLoop: CRASH_LOOP }), "start");
  assertEquals(at({ crashLoop: { ...CRASH_LOOP, isRetryDue: false } }), "idle");
  const lacksWal = { ...STOPPED, end: { lsn: 100, timeline: 2, isShort: true } };
  assertEquals(at({ crashLoop: CRASH_LOOP, server: lacksWal }), "clone");
});

Deno.test("a rewound copy streams from its source before it is consistent, and from nobody else (R29)", () => {
  const state = followed({ rules: [] });
  const at = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(state, returning(cutStandby(), { server: { kind: "starting" }, ...patch }));
  assertEquals(at({ saved: { upstream: null, rewound: 0 } }), "idle");
  assertEquals(at({ saved: { upstream: null, rewound: 2 } }), "recover_from");
  const saved = { upstream: { id: 2, epoch: 2 }, rewound: 2 };
  const told = { hba: "closed", rule: 0 } as const;
  assertEquals(at({ saved, rendered: { ...told, upstream: null } }), "recover_from");
  const uncounted = { ...told, upstream: { id: 2, epoch: 0 } };
  assertEquals(at({ saved, rendered: uncounted }), "idle");
  // Once it is consistent it is told again, by the name that rules have.
  const consistent = {
    server: cutStandby({ receiver: true, streaming: true, timeline: 3 }),
    saved: { ...saved, epoch: 2, rewound: 0 },
    rendered: uncounted,
  };
  assertEquals(at(consistent), "follow");
  assertEquals(at({ saved: { upstream: null, rewound: 1 } }), "clone");
});

Deno.test("a new copy is registered before it counts, whatever rules name the old one (R3)", () => {
  const view = returning(cutStandby(), { saved: { incarnation: 11 } });
  for (const state of [followed(), followed({ rules: [] }), grantedState()]) {
    assertEquals(nextStep(state, view), {
      kind: "propose",
      command: { type: "enter", id: 1, incarnation: 11, replaces: 10, epoch: 2 },
    });
  }
  const { kinds, state } = runPlan(followed(), view);
  assertEquals(kinds, ["propose", "follow", "open"]);
  assertEquals(state.members.get(1)?.incarnation, 11);
});

Deno.test("WAL on an ungranted timeline needs a clone, however its numbers compare (R14, T27)", () => {
  const state = followed({ rules: [] });
  const at = (timeline: number): AgentStep["kind"] => nextStepKind(state, returning(cutStandby({ timeline })));
  assertEquals([at(1), at(2)], ["follow", "follow"]);
  assertEquals([at(3), at(4)], ["clone", "clone"]);
});

Deno.test("a standby that ran as a primary on its primary's timeline has no position, and is cloned (R14)", () => {
  const state = followed({ rules: [] });
  const data = { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: null, hasLeftRecovery: true } as const;
  const stopped = testView(3, {
    data,
    server: { kind: "stopped", end: { lsn: 100, timeline: 2, isShort: false } },
    saved: { pledge: 2, upstream: null, isStandby: true },
  });
  assertEquals(reportOf(state, stopped).position, null);
  assertEquals(plan(state, { ...stopped, standing: "unconfirmed", isFirst: true }).steps[0].kind, "idle");
  assertEquals(nextStep(state, stopped), { kind: "own", epoch: UNGRANTED });

  const marked = testView(3, { data, server: cutStandby(), saved: { pledge: 2, upstream: null, epoch: UNGRANTED } });
  assertEquals(nextStepKind(state, marked), "clone");
});

Deno.test("a grant that is forgotten moves nothing", () => {
  const state = followed({ grants: [grantAt(1)] });
  assertEquals(nextStepKind(state, returning(cutStandby())), "idle");
});

Deno.test("a running job finishes before any other step (R29)", () => {
  const job = { kind: "rewind", epoch: 2 } as const;
  const server: PrimaryServer = primaryServer();
  assertEquals(nextStepKind(openState(), testView(2, { job, server })), "idle");
  assertEquals(nextStepKind(followed(), returning(cutStandby(), { job })), "idle");
});

const FOLLOWING = { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } };

Deno.test("missing WAL comes from the archive, a window at a time, before anything is cloned (R41)", () => {
  const state = followed({ rules: [] });
  const lacking = { upstreamOldestLsn: 2 ** 30, mayFetchWal: true };
  const at = (patch: ViewPatch): AgentStep => nextStep(state, testView(3, { saved: FOLLOWING, ...lacking, ...patch }));
  const server = standby({ streaming: false });
  assertEquals(at({ server }), { kind: "fetch_wal", epoch: 2, fromLsn: 100, toLsn: 2 ** 30 });
  const behind = { ...server, replayLsn: 50, replayDone: false };
  assertEquals(at({ server: behind }).kind, "fetch_wal");
  assertEquals(at({ server: behind, fetchedFromLsn: 100 }).kind, "idle", "the last record ends in the upstream's WAL");
  assertEquals(at({ server, fetchedFromLsn: 100 }).kind, "fetch_wal");
  assertEquals(at({ server, mayFetchWal: false }).kind, "clone");
  assertEquals(at({ server, upstreamOldestLsn: 100 }).kind, "idle");
  const ahead = { ...server, endLsn: 2 ** 29, timeline: 3, replayDone: false };
  assertEquals(at({ server: ahead }).kind, "idle");
  const rewound = {
    server: { kind: "starting", replayLsn: 50, end: { lsn: 100, timeline: 2, isShort: true } },
    saved: { ...FOLLOWING, rewound: 2 },
  } as const;
  assertEquals(at(rewound).kind, "fetch_wal");
  assertEquals(at({ ...rewound, mayFetchWal: false }).kind, "clone");
  assertEquals(at({ ...rewound, upstreamOldestLsn: 0 }).kind, "idle");
  assertEquals(at({ ...rewound, upstreamOldestLsn: 0, noProgressMs: 60_000 }).kind, "clone");
  // A bad sector before the consistent point: it would start for ever.
  assertEquals(at({ ...rewound, saved: { ...FOLLOWING, upstream: null } }).kind, "clone");
});

Deno.test("readers that block replay are ended only if the standby does not stream and commits wait (R40)", () => {
  const rows = [[false, true, "unblock_replay"], [false, false, "idle"], [true, true, "idle"]] as const;
  for (const [streaming, areCommitsWaiting, kind] of rows) {
    const server = standby({ streaming, isReplayBlocked: true, replayDone: false });
    const view = testView(3, { server, areCommitsWaiting, saved: FOLLOWING });
    assertEquals(nextStepKind(followed(), view), kind);
  }
});

Deno.test("what a diverged copy holds follows from the proof of the grant (R38)", () => {
  const at = (proof: GrantProof, patch: ViewPatch = {}): AgentStep =>
    nextStep(
      followed({ rules: [], grants: [grantAt(1), grantAt(2, { winner: copy(2), proof })] }),
      returning(cutStandby({ endLsn: 101, replayLsn: 101 }), { id: 3, saved: { incarnation: 30 }, ...patch }),
    );
  const rewind = { kind: "rewind", epoch: 2, source: 2 } as const;
  assertEquals(at("standbys"), { ...rewind, lost: { sinceLsn: 100, mayBeAcknowledged: false } });
  assertEquals(at("none"), { ...rewind, lost: { sinceLsn: 100, mayBeAcknowledged: true } });
  assertEquals(at("primary").kind, "keep");
  const end = { lsn: 101, timeline: 2, isShort: false };
  assertEquals(
    at("primary", { server: { kind: "stopped", end }, failedStarts: 5, crashLoop: CRASH_LOOP }).kind,
    "keep",
  );
  assertEquals(at("primary", { reinit: "keep_old_data" }).kind, "clone");
});

Deno.test("a standby whose disk is full does not blame its primary for the lost stream (R40)", () => {
  const reportWith = (freeBytes: number): unknown[] => {
    const view = testView(2, { server: standby({ streaming: false, unreachedMs: 9000 }), freeBytes });
    const { following, trouble } = reportOf(openState(), view);
    return [following?.unreachedMs, trouble];
  };
  assertEquals(reportWith(1 << 30), [9000, { kind: "unreached", member: 1 }]);
  assertEquals(reportWith(1 << 20), [0, { kind: "disk_full" }]);
});

Deno.test("a former primary lets clients reconnect before it starts, unless commits need it", () => {
  const stepAt = (phaseMs: number, sealedIds: readonly number[]): string => {
    const sealed = sealedIds.map((id) => ({ ...copy(id), position: { epoch: 1, lsn: 100 } }));
    const { history } = applyAccepted(openState(), attemptCommand(), grantCommand({ sealed }));
    return nextStepKind(followed({ history }), testView(1, { server: STOPPED, phaseMs }));
  };
  assertEquals([stepAt(0, [2, 3]), stepAt(300, [2, 3]), stepAt(0, [1, 2])], ["idle", "start", "start"]);
});

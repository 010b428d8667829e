// Tests how an agent makes its node follow a new primary: by streaming, by a rewind, or by a clone. Epoch 2 forks from
// epoch 1 at LSN 100.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2.
// `copy(id)` identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync
// rule. The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of
// docs/internals/rules.md.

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

/** Epoch 2 is open, with node 2 as the primary. */
function epoch2Open(patch: Partial<ClusterState> = {}): ClusterState {
  return grantedState({
    phase: { kind: "open", epoch: 2, switchover: null },
    rules: [rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) })],
    ...patch,
  });
}

/** The view of node 1, the former primary, which has pledged to epoch 2 and has no upstream yet. */
function oldPrimaryView(server: StandbyServer, patch: ViewPatch = {}): LocalView {
  return testView(1, {
    server,
    rendered: { hba: "closed", rule: 0 },
    ...patch,
    saved: { pledge: 2, upstream: null, ...patch.saved },
  });
}

const CRASH_LOOP = { error: "Permission denied", isRetryDue: true };

Deno.test("a node follows if its WAL is a prefix of the primary's, and is rewound or cloned if it has diverged (R29)", () => {
  const stepFor = (lsn: number, patch: ViewPatch = {}): AgentStep =>
    nextStep(epoch2Open({ rules: [] }), oldPrimaryView(cutStandby({ endLsn: lsn, replayLsn: lsn }), patch));
  assertEquals(stepFor(100), { kind: "follow", epoch: 2, upstream: 2 });
  // It was the primary, so it can only have less if its disk has lost WAL (R38).
  assertEquals(stepFor(99).kind, "clone");
  assertEquals(stepFor(99, { id: 3, saved: { incarnation: 30 } }).kind, "follow");
  assertEquals(stepFor(101), {
    kind: "rewind",
    epoch: 2,
    source: 2,
    lost: { sinceLsn: 100, mayBeAcknowledged: false },
  });

  const clone: Extract<AgentStep, { kind: "clone" }> = {
    kind: "clone",
    epoch: 2,
    source: 2,
    lost: { sinceLsn: 100, mayBeAcknowledged: false },
  };

  assertEquals(stepFor(101, { canRewind: false }), clone);
  assertEquals(stepFor(101, { rewindFailed: 2 }), clone);
  assertEquals(stepFor(101, { rewindFailed: 1 }).kind, "rewind");
  // Its epoch is older than all recorded grants, so the fork point is unknown.
  assertEquals(stepFor(50, { saved: { epoch: 0 } }), { ...clone, lost: null });
});

Deno.test("a rewind does not wait for the barrier, and only a promoted server is a source (R21)", () => {
  const view = oldPrimaryView(cutStandby({ endLsn: 101, replayLsn: 101 }));
  assertEquals(nextStepKind(grantedState(), view), "rewind");

  const [first, second] = grantedState().grants;
  assert(first && second);

  const early = grantedState({ grants: [first, { ...second, promoted: false }] });
  assertEquals(nextStepKind(early, view), "idle");
  assertEquals(nextStepKind(early, oldPrimaryView(cutStandby())), "follow");
});

Deno.test("a member that must be rewound waits until the primary has made a checkpoint (T17)", () => {
  const view = oldPrimaryView(cutStandby({ endLsn: 101, replayLsn: 101 }), { source: "promoted" });
  const waits = { kind: "await_checkpoint", source: 2 } as const;

  assertEquals(nextStep(epoch2Open(), view), waits);
  assertEquals(nextStep(grantedState(), view), waits);

  const current = reportOf(epoch2Open(), view);
  assertEquals([current.awaitsCheckpoint, current.state], [true, "running"]);
  // It keeps its position while it waits, so it can still seal for the next epoch (R2, R12).
  assertEquals(current.position, { epoch: 1, lsn: 101 });

  const ready = patchView(view, { source: "checkpointed" });
  assertEquals(reportOf(epoch2Open(), ready).awaitsCheckpoint, undefined);
});

Deno.test("nothing is decided before the end of WAL is known, and nothing rewound before it is replayed (R13)", () => {
  const stepFor = (patch: Partial<StandbyServer>): AgentStep["kind"] =>
    nextStepKind(epoch2Open(), oldPrimaryView(cutStandby({ replayDone: false, ...patch })));
  assertEquals(stepFor({ isEndKnown: false }), "idle");
  assertEquals(stepFor({ endLsn: 100, replayLsn: 50 }), "follow");
  assertEquals(stepFor({ endLsn: 130, replayLsn: 100 }), "unblock_replay");
});

Deno.test("a stream of an older epoch is disconnected before any other step (R12)", () => {
  assertEquals(nextStepKind(epoch2Open(), testView(3, { saved: { pledge: 2 } })), "cut_upstream");
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView(standby())), "cut_upstream");

  const current = { pledge: 2, upstream: { id: 1, epoch: 1 } };
  assertEquals(nextStepKind(epoch2Open(), testView(3, { server: cutStandby(), saved: current })), "cut_upstream");
});

Deno.test("a returning member follows the primary, and accepts connections only once it streams (T21)", () => {
  const { kinds } = runPlan(
    epoch2Open(),
    oldPrimaryView(cutStandby(), {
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

  assertEquals(nextStepKind(epoch2Open(), waiting), "idle");
  assertEquals(nextStepKind(epoch2Open(), { ...waiting, server: standby() }), "open");

  const rendered = { ...waiting.rendered, hba: "open", rule: 7 } as const;
  const old = { ...waiting, rendered };

  assertEquals(nextStep(epoch2Open(), old), { kind: "set_rule", rule: null });
});

Deno.test("a standby drops idle slots, except that of a member that cascades from it", () => {
  const view = testView(3, { saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } }, idleSlots: ["pgraft_1"] });
  const state = epoch2Open();

  assertEquals(nextStep(state, view), { kind: "set_slots", wanted: ["pgraft_2"] });

  const members = new Map(
    [...state.members].map(([id, one]) => [id, { ...one, tags: { ...one.tags, cascadeFrom: id === 1 ? 3 : null } }]),
  );

  assertEquals(nextStepKind({ ...state, members }, view), "idle");
});

Deno.test("a member obeys no epoch below its pledge (R15)", () => {
  const view = oldPrimaryView(cutStandby(), { saved: { pledge: 3 } });
  assertEquals(nextStepKind(epoch2Open(), view), "idle");
});

Deno.test("WAL of an older timeline beyond the fork point needs a clone (R17)", () => {
  const timeline = epoch2Open().grants[0]?.timeline ?? 0;
  const kindAt = (patch: Partial<StandbyServer>): AgentStep["kind"] =>
    nextStepKind(
      epoch2Open({ rules: [] }),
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

Deno.test("a data directory that can never stream is cloned, once no rule depends on it (R4)", () => {
  const view = testView(3, {
    server: standby({ streaming: false }),
    upstreamOldestLsn: 500,
    saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
  });
  const stepUnder = (rules: readonly SyncRule[]): AgentStep["kind"] => nextStepKind(epoch2Open({ rules }), view);
  const inEpoch2 = { epoch: 2, primary: copy(2) };
  const named = rule([1, 3], 1, { number: 2, ...inEpoch2 });

  assertEquals(stepUnder([named]), "await_leave");
  assertEquals(stepUnder([named, rule([1], 1, { number: 3, ...inEpoch2 })]), "await_leave");
  assertEquals(stepUnder([rule([1], 1, { number: 3, ...inEpoch2 })]), "clone");
  // Before the barrier, no commit that it holds was acknowledged (R21).
  assertEquals(nextStepKind(grantedState(), view), "clone");
});

Deno.test("an unusable data directory is replaced by a clone, unless it belongs to another cluster", () => {
  const kindFor = (data: LocalView["data"]): AgentStep["kind"] =>
    nextStepKind(epoch2Open({ rules: [] }), testView(3, { data, server: { kind: "stopped" } }));
  const data = { kind: "unusable", why: "It is another copy" } as const;

  assertEquals(kindFor(data), "clone");
  assertEquals(kindFor({ ...data, barsClone: true }), "idle");
});

Deno.test("no data directory is discarded for a clone while the primary does not report (R4, R12)", () => {
  const patch = { canRewind: false } as const;
  const stepFor = (source: LocalView["peers"]["source"], state = epoch2Open()): AgentStep["kind"] =>
    nextStepKind(state, oldPrimaryView(cutStandby({ endLsn: 101, replayLsn: 101 }), { ...patch, source }));

  assertEquals(stepFor("unheard", grantedState()), "idle");
  assertEquals(stepFor("promoted", grantedState()), "clone");
  assertEquals(stepFor("promoted", epoch2Open({ rules: [] })), "clone");
});

Deno.test("an unresponsive server is stopped with the observed reason", () => {
  const detail = "It was started with another port";
  const view = testView(3, {
    server: { kind: "hung", detail },
    saved: { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } },
  });

  assertEquals(nextStep(epoch2Open(), view), { kind: "stop", mode: "immediate", why: detail });
});

Deno.test("a requested clone waits for an open primary, unless the standby cannot stream (R21)", () => {
  const view = oldPrimaryView(cutStandby(), { reinit: "keep_old_data" });
  assertEquals(nextStepKind(epoch2Open({ rules: [] }), view), "clone");
  assertEquals(nextStepKind(grantedState(), view), "follow");
  assertEquals(nextStepKind(grantedState(), patchView(view, { crashLoop: CRASH_LOOP })), "clone");
  assertEquals(nextStepKind(grantedState(), patchView(view, { jobFailure: "No connection" })), "clone");
});

Deno.test("a data directory is deleted before its clone only on request, if the open primary has all its WAL (R4)", () => {
  const inEpoch2 = { epoch: 2, primary: copy(2) };
  const named = rule([1, 3], 1, { number: 2, ...inEpoch2 });
  const released = epoch2Open({ rules: [named, rule([3], 1, { number: 3, ...inEpoch2 })] });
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
    ["the newest rule names it", epoch2Open({ rules: [named] }), { saved: { epoch: 2 } }, "await_leave"],
  ];

  for (const [name, state, patch, expected] of cases) {
    const reinitRequest = { server: STOPPED, reinit: "discard_old_data", ruleMs: 5000 } as const;
    const step = nextStep(state, oldPrimaryView(cutStandby(), { ...reinitRequest, ...patch }));

    assertEquals(step.kind === "clone" && step.discards ? "discard" : step.kind, expected, name);
  }
});

Deno.test("a data directory is discarded if the rule can't be met without it, and only then (R4)", () => {
  const inEpoch2 = { epoch: 2, primary: copy(2) };
  const state = (standbys: number[], required: number): ClusterState =>
    epoch2Open({
      rules: [rule([1], 1, { number: 2, ...inEpoch2 }), rule(standbys, required, { number: 3, ...inEpoch2 })],
    });
  const view = oldPrimaryView(cutStandby(), { data: EMPTY, server: STOPPED });

  assertEquals(nextStepKind(state([], 1), view), "clone");
  assertEquals(nextStepKind(state([], 0), view), "await_leave");
  assertEquals(nextStepKind(state([3], 1), view), "await_leave");
  assertEquals(nextStepKind(state([1], 2), view), "await_leave");
});

Deno.test("a wiped or half written directory is cloned, but not one that fails to start (R29, R34)", () => {
  const state = epoch2Open({ rules: [] });
  const stepFor = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(state, oldPrimaryView(cutStandby(), { server: STOPPED, ...patch }));

  assertEquals(stepFor({ data: EMPTY, saved: { incarnation: null } }), "clone");
  assertEquals(stepFor({ data: UNUSABLE }), "clone");
  assertEquals(stepFor({ saved: { incarnation: null } }), "clone");
  assertEquals(stepFor({ failedSteps: 9, failedStarts: 4 }), "start");
  assertEquals(stepFor({ failedStarts: 50, crashLoop: CRASH_LOOP }), "start");
  assertEquals(stepFor({ crashLoop: { ...CRASH_LOOP, isRetryDue: false } }), "idle");

  const lacksWal = { ...STOPPED, end: { lsn: 100, timeline: 2, isShort: true } };
  assertEquals(stepFor({ crashLoop: CRASH_LOOP, server: lacksWal }), "clone");
});

Deno.test("a rewound data directory streams from its source before it is consistent, and from nobody else (R29)", () => {
  const state = epoch2Open({ rules: [] });
  const stepFor = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(state, oldPrimaryView(cutStandby(), { server: { kind: "starting" }, ...patch }));

  assertEquals(stepFor({ saved: { upstream: null, rewound: 0 } }), "idle");
  assertEquals(stepFor({ saved: { upstream: null, rewound: 2 } }), "recover_from");

  const saved = { upstream: { id: 2, epoch: 2 }, rewound: 2 };
  const current = { hba: "closed", rule: 0 } as const;

  assertEquals(stepFor({ saved, rendered: { ...current, upstream: null } }), "recover_from");

  const uncounted = { ...current, upstream: { id: 2, epoch: 0 } };
  assertEquals(stepFor({ saved, rendered: uncounted }), "idle");

  // Once it is consistent, it reconnects under the application name that sync rules use.
  const consistent = {
    server: cutStandby({ receiver: true, streaming: true, timeline: 3 }),
    saved: { ...saved, epoch: 2, rewound: 0 },
    rendered: uncounted,
  };

  assertEquals(stepFor(consistent), "follow");
  assertEquals(stepFor({ saved: { upstream: null, rewound: 1 } }), "clone");
});

Deno.test("a new data directory is registered before it counts, whatever rules name the old one (R3)", () => {
  const view = oldPrimaryView(cutStandby(), { saved: { incarnation: 11 } });
  for (const state of [epoch2Open(), epoch2Open({ rules: [] }), grantedState()]) {
    assertEquals(nextStep(state, view), {
      kind: "propose",
      command: { type: "enter", id: 1, incarnation: 11, replaces: 10, epoch: 2 },
    });
  }

  const { kinds, state } = runPlan(epoch2Open(), view);
  assertEquals(kinds, ["propose", "follow", "open"]);
  assertEquals(state.members.get(1)?.incarnation, 11);
});

Deno.test("WAL on an ungranted timeline needs a clone, however its numbers compare (R14, T27)", () => {
  const state = epoch2Open({ rules: [] });
  const stepFor = (timeline: number): AgentStep["kind"] =>
    nextStepKind(state, oldPrimaryView(cutStandby({ timeline })));

  assertEquals([stepFor(1), stepFor(2)], ["follow", "follow"]);
  assertEquals([stepFor(3), stepFor(4)], ["clone", "clone"]);
});

Deno.test("a standby that ran as a primary on its primary's timeline has no position, and is cloned (R14)", () => {
  const state = epoch2Open({ rules: [] });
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

Deno.test("a node does not follow an epoch whose grant is not recorded", () => {
  const state = epoch2Open({ grants: [grantAt(1)] });
  assertEquals(nextStepKind(state, oldPrimaryView(cutStandby())), "idle");
});

Deno.test("a running job finishes before any other step (R29)", () => {
  const job = { kind: "rewind", epoch: 2 } as const;
  const server: PrimaryServer = primaryServer();

  assertEquals(nextStepKind(openState(), testView(2, { job, server })), "idle");
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView(cutStandby(), { job })), "idle");
});

const FOLLOWING = { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } };

Deno.test("missing WAL comes from the archive, a window at a time, before anything is cloned (R41)", () => {
  const state = epoch2Open({ rules: [] });
  const lacking = { upstreamOldestLsn: 2 ** 30, mayFetchWal: true };
  const stepFor = (patch: ViewPatch): AgentStep =>
    nextStep(state, testView(3, { saved: FOLLOWING, ...lacking, ...patch }));
  const server = standby({ streaming: false });

  assertEquals(stepFor({ server }), { kind: "fetch_wal", epoch: 2, fromLsn: 100, toLsn: 2 ** 30 });

  const behind = { ...server, replayLsn: 50, replayDone: false };
  assertEquals(stepFor({ server: behind }).kind, "fetch_wal");
  assertEquals(
    stepFor({ server: behind, fetchedFromLsn: 100 }).kind,
    "idle",
    "the last record ends in the upstream's WAL",
  );
  assertEquals(stepFor({ server, fetchedFromLsn: 100 }).kind, "fetch_wal");
  assertEquals(stepFor({ server, mayFetchWal: false }).kind, "clone");
  assertEquals(stepFor({ server, upstreamOldestLsn: 100 }).kind, "idle");

  const ahead = { ...server, endLsn: 2 ** 29, timeline: 3, replayDone: false };
  assertEquals(stepFor({ server: ahead }).kind, "idle");

  const rewound = {
    server: { kind: "starting", replayLsn: 50, end: { lsn: 100, timeline: 2, isShort: true } },
    saved: { ...FOLLOWING, rewound: 2 },
  } as const;

  assertEquals(stepFor(rewound).kind, "fetch_wal");
  assertEquals(stepFor({ ...rewound, mayFetchWal: false }).kind, "clone");
  assertEquals(stepFor({ ...rewound, upstreamOldestLsn: 0 }).kind, "idle");
  assertEquals(stepFor({ ...rewound, upstreamOldestLsn: 0, noProgressMs: 60_000 }).kind, "clone");
  // The WAL ends before the consistent point and there is no upstream, so startup would never finish.
  assertEquals(stepFor({ ...rewound, saved: { ...FOLLOWING, upstream: null } }).kind, "clone");
});

Deno.test("queries that block replay are terminated only if the standby does not stream and commits wait (R40)", () => {
  const rows = [[false, true, "unblock_replay"], [false, false, "idle"], [true, true, "idle"]] as const;
  for (const [streaming, areCommitsWaiting, kind] of rows) {
    const server = standby({ streaming, isReplayBlocked: true, replayDone: false });
    const view = testView(3, { server, areCommitsWaiting, saved: FOLLOWING });

    assertEquals(nextStepKind(epoch2Open(), view), kind);
  }
});

Deno.test("the grant's proof decides whether diverged WAL is rewound or kept (R38)", () => {
  const stepFor = (proof: GrantProof, patch: ViewPatch = {}): AgentStep =>
    nextStep(
      epoch2Open({ rules: [], grants: [grantAt(1), grantAt(2, { winner: copy(2), proof })] }),
      oldPrimaryView(cutStandby({ endLsn: 101, replayLsn: 101 }), { id: 3, saved: { incarnation: 30 }, ...patch }),
    );
  const rewind = { kind: "rewind", epoch: 2, source: 2 } as const;

  assertEquals(stepFor("standbys"), { ...rewind, lost: { sinceLsn: 100, mayBeAcknowledged: false } });
  assertEquals(stepFor("none"), { ...rewind, lost: { sinceLsn: 100, mayBeAcknowledged: true } });
  assertEquals(stepFor("primary").kind, "keep");

  const end = { lsn: 101, timeline: 2, isShort: false };
  assertEquals(
    stepFor("primary", { server: { kind: "stopped", end }, failedStarts: 5, crashLoop: CRASH_LOOP }).kind,
    "keep",
  );
  assertEquals(stepFor("primary", { reinit: "keep_old_data" }).kind, "clone");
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
    return nextStepKind(epoch2Open({ history }), testView(1, { server: STOPPED, phaseMs }));
  };

  // Node 1 waits 300 ms, unless it is one of only two sealed members.
  assertEquals([stepAt(0, [2, 3]), stepAt(300, [2, 3]), stepAt(0, [1, 2])], ["idle", "start", "start"]);
});

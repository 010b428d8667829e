// Tests what a node's agent reports to the Raft leader.
//
// An epoch is the term of one primary: node 1 is that of epoch 1. In a failover, a node first saves a pledge to follow
// no older epoch. It is sealed once it can receive no more WAL, so that its position is final. An incarnation is the ID
// of a data directory. A view is what an agent observes locally: by default a standby that streams from node 1, with
// WAL up to LSN 100. `cutStandby()` is a standby whose WAL receiver is stopped.
//
// Numbers such as R12 refer to the rules and traps in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, grantedState, openState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { UNGRANTED } from "./local_data.ts";
import { isSealed } from "./plan_sealing.ts";
import { isWaitMutual, reportOf } from "./report_of.ts";
import type { LocalView } from "./view.ts";

/** A report's `sealed` is the epoch that the node has sealed for, or this. */
const NOT_SEALED = 0;

const STARTING = { kind: "starting" } as const;
const OLD_UPSTREAM = { id: 1, epoch: 1 };

/** The end of a server's WAL files. If they are short, they end before the data is consistent. */
const WAL_END = { lsn: 70, timeline: 2, isShort: false };

/** Node 2 in the failover to epoch 2. By default it has pledged and disconnected. */
function sealingView(patch: ViewPatch = {}): LocalView {
  return testView(2, { server: cutStandby(), ...patch, saved: { pledge: 2, upstream: null, ...patch.saved } });
}

/** Asserts that a node is sealed for epoch 2, with WAL of epoch 1 up to `lsn`. */
function assertSealedAt(view: LocalView, lsn: number): void {
  const { sealed, position } = reportOf(sealingState(), view);
  assertEquals(sealed, 2);
  assertEquals(position, { epoch: 1, lsn });
  assertEquals(isSealed(sealingState(), view), true);
}

function assertNotSealed(view: LocalView, state = sealingState()): void {
  assertEquals(reportOf(state, view).sealed, NOT_SEALED);
  assertEquals(isSealed(state, view), false);
}

// R12, T13: a standby that still streamed could confirm commits after it has reported its position.
Deno.test("a standby is sealed once it has pledged and disconnected", () => {
  assertSealedAt(sealingView({ server: cutStandby({ endLsn: 100 }) }), 100);
});

// R13: a standby confirms a commit when it has flushed it.
Deno.test("a standby is sealed at the end of its flushed WAL, before it has replayed it", () => {
  const server = cutStandby({ endLsn: 90, replayLsn: 50, replayDone: false });

  assertSealedAt(sealingView({ server }), 90);
});

// R37: a lock in the WAL can block every login until a promotion, so sealing must need no SQL.
Deno.test("a standby is sealed even if it does not answer queries", () => {
  const server = cutStandby({ endLsn: 90, replayLsn: 50, replayDone: false, unanswered: "A lock" });

  assertSealedAt(sealingView({ server }), 90);
});

Deno.test("a stopped server is sealed at the end of its WAL files", () => {
  assertSealedAt(sealingView({ server: { ...STOPPED, end: WAL_END } }), WAL_END.lsn);
});

Deno.test("a starting server is sealed at the end of its WAL files", () => {
  assertSealedAt(sealingView({ server: { ...STARTING, end: WAL_END } }), WAL_END.lsn);
});

Deno.test("a node is not sealed outside a failover", () => {
  assertNotSealed(sealingView(), openState());
});

const UNSEALED_CASES: Record<string, ViewPatch> = {
  "before it has pledged": { saved: { pledge: 1 } },
  "while it has a saved upstream": { saved: { upstream: OLD_UPSTREAM } },
  "while it streams": { server: standby() },
  "while its WAL receiver runs": { server: cutStandby({ receiver: true }) },
  "while it is a primary": { server: primaryServer() },
  "as a standby whose end of WAL is unknown": {
    server: cutStandby({ endLsn: 90, replayLsn: 50, replayDone: false, isEndKnown: false }),
  },
  "while it starts and its end of WAL is unknown": { server: STARTING },
  "while it starts with a WAL receiver": { server: { ...STARTING, end: WAL_END, receiver: true } },
  "if its WAL ends before its data is consistent": { server: { ...STARTING, end: { ...WAL_END, isShort: true } } },
  "while it is stopped and its end of WAL is unknown": { server: STOPPED },
  "while it is stopped after a failed start": { server: { ...STOPPED, end: WAL_END }, failedStarts: 1 },
  "while it is stopped with a saved upstream": {
    server: { ...STOPPED, end: WAL_END },
    saved: { upstream: OLD_UPSTREAM },
  },
  "while children of a dead postmaster remain": { server: { kind: "leftovers" } },
  "while its server hangs": { server: { kind: "hung", detail: "" } },
  "while it creates a database": { job: { kind: "initialize", epoch: 1 } },
  "with an empty data directory": { data: EMPTY },
  "with an unusable data directory": { data: UNUSABLE },
  "without an incarnation": { saved: { incarnation: null } },
};

for (const [condition, patch] of Object.entries(UNSEALED_CASES)) {
  Deno.test(`a node is not sealed ${condition}`, () => {
    assertNotSealed(sealingView(patch));
  });
}

// Below, the primary of epoch 2 has failed too, while node 3 was being rebuilt to follow it. Node 3 has no WAL
// position, but can still report the last epoch that it followed: it has confirmed no commit of a later one.
// That can be enough for the failover to proceed (R2, R29).
const SECOND_FAILOVER = applyAccepted(
  grantedState({ phase: { kind: "open", epoch: 2, switchover: null } }),
  attemptCommand({ epoch: 3, expected: { kind: "open", epoch: 2 } }),
);
const REWOUND_TO_EPOCH_2 = { epoch: 2, followed: 1, rewound: 2 };
const BROKEN = { data: UNUSABLE, server: STOPPED };

/** Node 3, which by default has pledged to epoch 3 and disconnected. */
function rebuildingView(patch: ViewPatch): LocalView {
  return testView(3, { server: cutStandby(), ...patch, saved: { pledge: 3, upstream: null, ...patch.saved } });
}

const SEALED_WITHOUT_POSITION: Record<string, ViewPatch> = {
  "during a rewind": { job: { kind: "rewind", epoch: 2 } },
  "during a clone": { job: { kind: "clone", epoch: 2 } },
  "after an interrupted rewind": BROKEN,
  "while it recovers from a rewind": { saved: REWOUND_TO_EPOCH_2, server: STARTING },
};

for (const [condition, patch] of Object.entries(SEALED_WITHOUT_POSITION)) {
  Deno.test(`a node seals with its last epoch instead of a position ${condition}`, () => {
    const view = rebuildingView({ ...patch, saved: { followed: 1, incarnation: 30, ...patch.saved } });

    const report = reportOf(SECOND_FAILOVER, view);

    assertEquals(report.sealed, 3);
    assertEquals(report.position, null);
    assertEquals(report.followed, 1);
    assertEquals(report.incarnation, 30);
    assertEquals(isSealed(SECOND_FAILOVER, view), false, "isSealed() requires a position");
  });
}

const UNSEALED_WITHOUT_POSITION: Record<string, ViewPatch> = {
  "while it may stream after its rewind": {
    saved: { ...REWOUND_TO_EPOCH_2, upstream: { id: 2, epoch: 2 } },
    server: STARTING,
  },
  "during an ordinary start": { server: STARTING },
  "while a server runs on its unusable data": { data: UNUSABLE },
  "if it has no incarnation": { ...BROKEN, saved: { incarnation: null } },
  "if it was promoted by hand": { ...BROKEN, saved: { epoch: UNGRANTED } },
  "before it has pledged": { ...BROKEN, saved: { pledge: 2 } },
};

for (const [condition, patch] of Object.entries(UNSEALED_WITHOUT_POSITION)) {
  Deno.test(`a node without a position is not sealed ${condition}`, () => {
    assertNotSealed(rebuildingView(patch), SECOND_FAILOVER);
  });
}

Deno.test("a standby keeps its incarnation during a rewind", () => {
  const view = testView(2, { job: { kind: "rewind", epoch: 1 }, saved: { incarnation: 20, upstream: null } });

  assertEquals(reportOf(openState(), view).incarnation, 20);
});

// R7: the leader then replaces it at once.
Deno.test("a wiped primary reports no incarnation", () => {
  const view = primaryTestView({ data: EMPTY, server: STOPPED });

  assertEquals(reportOf(openState(), view).incarnation, null);
});

Deno.test("a streaming standby reports its position", () => {
  assertEquals(reportOf(openState(), testView(2)).position, { epoch: 1, lsn: 100 });
});

// R3: only the data directory that has confirmed commits can vouch for them.
Deno.test("a node without a complete data directory of its own reports no position", () => {
  assertEquals(reportOf(openState(), testView(2, { job: { kind: "clone", epoch: 1 } })).position, null);
  assertEquals(reportOf(openState(), testView(2, { saved: { incarnation: null } })).position, null);
  assertEquals(reportOf(openState(), testView(2, { data: EMPTY })).position, null);
});

Deno.test("a node with another cluster's database reports itself as failed, without a position", () => {
  // R34: this cluster's system identifier is "7000".
  const foreign = { kind: "present", systemId: "9", timeline: 1, shutdownLsn: null } as const;

  const { state, position } = reportOf(openState(), testView(2, { data: foreign }));

  assertEquals(state, "failed");
  assertEquals(position, null);
});

Deno.test("a streaming standby reports no problem", () => {
  const { needsClone, trouble } = reportOf(openState(), testView(2));

  assertEquals(needsClone, false);
  assertEquals(trouble, null);
});

// R4: it must then leave the synchronous standbys, before its data is replaced.
Deno.test("a standby reports that it needs a clone if its upstream has removed the next WAL", () => {
  const view = testView(2, { server: standby({ streaming: false, endLsn: 100 }), upstreamOldestLsn: 500 });

  assertEquals(reportOf(openState(), view).needsClone, true);
});

Deno.test("a standby that does not stream reports its upstream as unreachable", () => {
  const view = testView(2, { server: standby({ streaming: false }) });

  assertEquals(reportOf(openState(), view).trouble, { kind: "unreached", member: 1 });
});

Deno.test("a node reports the error of a failed step", () => {
  const view = testView(2, { failedSteps: 1, stepError: "No space left" });

  assertEquals(reportOf(openState(), view).trouble, { kind: "error", text: "No space left" });
});

// R21: the primary terminates its sessions for a node that its commits wait for, and that cannot rejoin without one.

/** Node 2, whose PostgreSQL is stopped while the primary's commits wait for it. */
function awaitedView(patch: ViewPatch): LocalView {
  return testView(2, { server: STOPPED, areCommitsWaiting: true, ...patch });
}

const AWAITED_FROM_PRIMARY: Readonly<Record<string, ViewPatch>> = {
  "a clone or rewind that could not start": { couldNotStart: true },
  "a password that the primary does not accept yet": { isShutOut: true },
};

for (const [name, patch] of Object.entries(AWAITED_FROM_PRIMARY)) {
  Deno.test(`${name} is a mutual wait only while commits wait for the node`, () => {
    assertEquals(isWaitMutual(openState(), awaitedView(patch)), true);
    assertEquals(isWaitMutual(openState(), awaitedView({ ...patch, areCommitsWaiting: false })), false);
  });

  Deno.test(`${name} is not a mutual wait on a node that streams or is the primary`, () => {
    assertEquals(isWaitMutual(openState(), awaitedView({ ...patch, server: standby() })), false);
    assertEquals(isWaitMutual(openState(), awaitedView({ ...patch, server: primaryServer() })), false);
  });
}

Deno.test("a standby's wait for its stream is mutual once an attempt to connect has failed", () => {
  const afterMs = (unreachedMs: number): LocalView =>
    awaitedView({ server: standby({ streaming: false, unreachedMs }) });

  assertEquals(isWaitMutual(openState(), afterMs(0)), false);
  assertEquals(isWaitMutual(openState(), afterMs(1)), true);
});

Deno.test("a clone that has failed while copying, as for lack of disk space, is not a mutual wait", () => {
  const view = awaitedView({ jobFailure: "No space left on device", couldNotStart: false });

  assertEquals(isWaitMutual(openState(), view), false);
});

Deno.test("a node reports its rejoin as blocked after a mutual wait of failover_timeout, here 5 s", () => {
  assertEquals(reportOf(openState(), testView(2, { mutualWaitMs: 4999 })).isRejoinBlocked, undefined);
  assertEquals(reportOf(openState(), testView(2, { mutualWaitMs: 5000 })).isRejoinBlocked, true);
});

Deno.test("a node does not report its rejoin as blocked during another attempt", () => {
  const view = testView(2, { mutualWaitMs: 5000, job: { kind: "rewind", epoch: 1 } });

  assertEquals(reportOf(openState(), view).isRejoinBlocked, undefined);
});

// Tests what an agent reports to the Raft leader: whether it is sealed, its WAL position, and a failure of its primary.
// `sealed` is the epoch that a node has sealed for, or 0.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2.
// `copy(id)` identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync
// rule. The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of
// docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  openState,
  rule,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { AgentReport } from "../report/agent_report.ts";
import { type DurableState, EMPTY_DURABLE_STATE, patchDurableState } from "./durable_state.ts";
import { awaitsStandbys, primaryFailureOf } from "./local_failure.ts";
import { isFenced } from "./plan_primary.ts";
import { isSealed } from "./plan_sealing.ts";
import { reportOf } from "./report_of.ts";
import type { ServerView } from "./server_view.ts";
import type { LocalView, OpenFailure } from "./view.ts";

/** Node 2's report during the attempt on epoch 2. By default it has pledged and has no upstream. */
function sealingReport(patch: ViewPatch = {}, state = sealingState()): Pick<AgentReport, "sealed" | "position"> {
  const view = testView(2, { server: cutStandby(), ...patch, saved: { pledge: 2, upstream: null, ...patch.saved } });
  const { sealed, position } = reportOf(state, view);
  assertEquals(isSealed(state, view), sealed > 0);
  return { sealed, position };
}

Deno.test("a member is sealed once it has pledged and can receive no more WAL (R12, T13)", () => {
  const cases: readonly [ViewPatch, number][] = [
    [{}, 2],
    [{ saved: { pledge: 1 } }, 0],
    [{ saved: { upstream: { id: 1, epoch: 1 } } }, 0],
    [{ server: standby() }, 0],
    [{ server: cutStandby({ receiver: true }) }, 0],
    [{ server: primaryServer() }, 0],
    [{ server: { kind: "starting" } }, 0],
    [{ server: { kind: "stopped" } }, 0],
    [{ server: { kind: "leftovers" } }, 0],
    [{ server: { kind: "hung", detail: "" } }, 0],
    [{ job: { kind: "initialize", epoch: 1 } }, 0],
    [{ data: { kind: "empty" } }, 0],
    [{ data: { kind: "unusable", why: "" } }, 0],
    [{ saved: { incarnation: null } }, 0],
  ];

  for (const [patch, sealed] of cases) {
    assertEquals(sealingReport(patch).sealed, sealed, JSON.stringify(patch));
  }

  assertEquals(sealingReport({}, openState()).sealed, 0);
});

Deno.test("a data directory that is being rewound or cloned seals only for epochs that it never followed (R2, R12, R29)", () => {
  const rewound = { epoch: 2, followed: 1, rewound: 2 };
  const starting = { kind: "starting" } as const;
  const unusable = { kind: "unusable", why: "A rewind broke" } as const;
  const stopped = { kind: "stopped" } as const;
  const sealReport = (patch: ViewPatch): unknown => {
    const view = testView(3, { server: cutStandby(), ...patch, saved: { pledge: 3, upstream: null, ...patch.saved } });
    const state = applyAccepted(
      grantedState({ phase: { kind: "open", epoch: 2, switchover: null } }),
      attemptCommand({ epoch: 3, expected: { kind: "open", epoch: 2 } }),
    );
    const { sealed, position, incarnation, followed } = reportOf(state, view);

    assertEquals(isSealed(state, view), false);

    return sealed > 0 ? [position, incarnation, followed] : null;
  };
  // The position, the incarnation, and the last epoch that it followed.
  const sealedWithoutPosition = [null, 30, 1];

  assertEquals(sealReport({ job: { kind: "rewind", epoch: 2 } }), sealedWithoutPosition);
  assertEquals(sealReport({ job: { kind: "clone", epoch: 2 } }), sealedWithoutPosition);
  assertEquals(sealReport({ data: unusable, server: stopped }), sealedWithoutPosition);
  assertEquals(sealReport({ saved: rewound, server: starting }), sealedWithoutPosition);

  // It does not seal if it may still receive WAL, if its identity or history is unknown, or before its pledge.
  const upstream = { id: 2, epoch: 2 };
  assertEquals(sealReport({ saved: { ...rewound, upstream }, server: starting }), null);
  assertEquals(sealReport({ server: starting }), null);
  assertEquals(sealReport({ data: unusable }), null);

  const broken = { data: unusable, server: stopped };
  assertEquals(sealReport({ ...broken, saved: { incarnation: null } }), null);
  assertEquals(sealReport({ ...broken, saved: { epoch: -1 } }), null);
  assertEquals(sealReport({ ...broken, saved: { pledge: 2 } }), null);
});

Deno.test("a data directory keeps its incarnation while it rejoins, unless it is the primary (R2, R7)", () => {
  const job = { kind: "rewind", epoch: 1 } as const;
  const incarnationOf = (view: LocalView): number | null => reportOf(openState(), view).incarnation;

  assertEquals(incarnationOf(testView(2, { job, saved: { upstream: null } })), 20);

  const wiped = { data: { kind: "empty" }, server: { kind: "stopped" } } as const;
  assertEquals(incarnationOf(primaryTestView(wiped)), null);
});

Deno.test("a pledge never decreases, and a rewound data directory has not followed yet (R12, R29)", () => {
  const epochAndFollowed = (saved: DurableState): number[] => [saved.epoch, saved.followed];
  const first = patchDurableState(EMPTY_DURABLE_STATE, { incarnation: 7, epoch: 1 });

  assertEquals(epochAndFollowed(first), [1, 1]);

  const rewound = patchDurableState(first, { epoch: 3, rewound: 3 });
  assertEquals(epochAndFollowed(rewound), [3, 1]);

  const upstream = { id: 2, epoch: 3 };
  assertEquals(epochAndFollowed(patchDurableState(rewound, { upstream })), [3, 1]);

  const consistent = patchDurableState(rewound, { rewound: 0 });
  assertEquals(epochAndFollowed(patchDurableState(consistent, { epoch: 3, upstream })), [3, 3]);
  assertEquals(epochAndFollowed(patchDurableState(rewound, { rewound: 0 })), [3, 1]);
  assertEquals(epochAndFollowed(patchDurableState(rewound, { epoch: -1 })), [-1, 1]);
  assertEquals(epochAndFollowed(patchDurableState(rewound, { incarnation: 8, epoch: 2 })), [2, 2]);

  const pledged = patchDurableState(first, { pledge: 5 });
  assertEquals(patchDurableState(pledged, { pledge: 4 }).pledge, 5);
});

Deno.test("a standby is sealed once its files have shown the end of its WAL, whatever it has replayed (R13, R37)", () => {
  const replaying = cutStandby({ endLsn: 90, replayLsn: 50, replayDone: false });
  assertEquals(sealingReport({ server: { ...replaying, isEndKnown: false } }).sealed, 0);
  assertEquals(sealingReport({ server: { ...replaying, unanswered: "A lock" } }), {
    sealed: 2,
    position: { epoch: 1, lsn: 90 },
  });
});

Deno.test("flushed WAL counts toward the position before it is replayed (R13)", () => {
  const behind = cutStandby({ endLsn: 90, replayLsn: 50, replayDone: false });
  assertEquals(sealingReport({ server: behind }), { sealed: 2, position: { epoch: 1, lsn: 90 } });
});

Deno.test("a stopped or starting server is sealed by its WAL files, unless they may grow or are unusable (R12, R37)", () => {
  const end = { lsn: 70, timeline: 2, isShort: false };
  const sealed = { sealed: 2, position: { epoch: 1, lsn: 70 } };

  assertEquals(sealingReport({ server: { kind: "stopped", end } }), sealed);
  assertEquals(sealingReport({ server: { kind: "starting", end } }), sealed);

  const unsealed: ViewPatch[] = [
    { server: { kind: "stopped" } },
    { server: { kind: "starting", end, receiver: true } },
    { server: { kind: "starting", end: { ...end, isShort: true } } },
    { server: { kind: "stopped", end }, failedStarts: 1 },
    { server: { kind: "stopped", end }, saved: { upstream: { id: 1, epoch: 1 } } },
  ];

  for (const patch of unsealed) assertEquals(sealingReport(patch).sealed, 0);
});

Deno.test("only data of this cluster with its own incarnation has a position (R3, R34)", () => {
  const position = (patch: ViewPatch): AgentReport["position"] => reportOf(openState(), testView(2, patch)).position;
  assertEquals(position({}), { epoch: 1, lsn: 100 });
  assertEquals(position({ job: { kind: "clone", epoch: 1 } }), null);
  assertEquals(position({ saved: { incarnation: null } }), null);
  assertEquals(position({ data: { kind: "empty" } }), null);

  const data = { kind: "present", systemId: "9", timeline: 1, shutdownLsn: null } as const;
  assertEquals(position({ data }), null);
  assertEquals(reportOf(openState(), testView(2, { data })).state, "failed");
});

Deno.test("a member reports that it needs a clone, an unreachable upstream, and a failed step (R4)", () => {
  const broken = testView(2, { server: standby({ streaming: false }), upstreamOldestLsn: 500 });
  assertEquals(reportOf(openState(), broken).needsClone, true);
  assertEquals(reportOf(openState(), testView(2)).needsClone, false);
  // A streaming standby has no trouble to report.
  assertEquals(reportOf(openState(), testView(2)).trouble, null);

  const waiting = testView(2, { server: standby({ streaming: false }) });
  assertEquals(reportOf(openState(), waiting).trouble, { kind: "unreached", member: 1 });

  const failing = testView(2, { failedSteps: 1, stepError: "No space left" });
  assertEquals(reportOf(openState(), failing).trouble, { kind: "error", text: "No space left" });
});

Deno.test("the primary's agent reports a failure when its server stops or fails (R7 a, R24)", () => {
  const failureReason = (patch: ViewPatch): string | null =>
    primaryFailureOf(openState(), primaryTestView(patch))?.reason ?? null;
  assertEquals(failureReason({}), null);
  assertEquals(failureReason({ server: { kind: "stopped" } }), "postmaster_exited");
  assertEquals(failureReason({ server: { kind: "leftovers" } }), "postmaster_exited");
  assertEquals(failureReason({ server: { kind: "starting" } }), "postmaster_exited");
  assertEquals(failureReason({ server: cutStandby() }), "postmaster_exited");
  assertEquals(failureReason({ server: primaryServer({ unanswered: "A lock" }) }), null);
  assertEquals(failureReason({ server: { kind: "stopped" }, isShutDownExternally: true }), "shut_down");
  // Its disk is a snapshot from before its promotion.
  assertEquals(failureReason({ server: cutStandby(), saved: { epoch: 0 } }), "postmaster_exited");

  const failing = { reason: "disk_full", detail: "" } as const;
  assertEquals(failureReason({ server: primaryServer({ failing }) }), "disk_full");
  assertEquals(primaryFailureOf(openState(), testView(2)), null);
  assertEquals(primaryFailureOf(sealingState(), primaryTestView()), null);

  const other = { incarnation: 11 };
  assertEquals(failureReason({ server: { kind: "stopped" }, saved: other }), null);
});

Deno.test("a takeover fails after three errors, 15 s without progress, or a stop right after the promotion (R21)", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  const reason = (patch: ViewPatch): string | null =>
    primaryFailureOf(
      granted,
      testView(2, { server: cutStandby(), ...patch, saved: { pledge: 2, upstream: null, ...patch.saved } }),
    )?.reason ?? null;

  assertEquals(reason({}), null);
  assertEquals(reason({ server: { kind: "stopped" } }), null);
  assertEquals(reason({ openFailure: failed(2, 0) }), null);
  assertEquals(reason({ openFailure: failed(3, 0) }), "open_failed");
  assertEquals(reason({ noProgressMs: 14_999 }), null);
  assertEquals(reason({ noProgressMs: 15_000 }), "open_failed");

  const promoted = cutStandby({ timeline: 3 });
  assertEquals(reason({ server: promoted }), "takeover_failed");

  const stopped = testView(2, { server: { kind: "stopped" }, saved: { pledge: 2, epoch: 2, upstream: null } });
  assertEquals(primaryFailureOf(grantedState(), stopped)?.reason, "postmaster_exited");
});

/** `count` failed tries to open within `sinceMs`. The default cause is the SQLSTATE of a refused login. */
function failed(count: number, sinceMs: number, cause = "28000"): OpenFailure {
  return { count, sinceMs, cause, message: "It has failed", isRetryDue: true };
}

Deno.test("a failing barrier fails the takeover after 5 s, and a slow one after 60 s (R20, R49)", () => {
  const reason = (openFailure: OpenFailure): string | null =>
    primaryFailureOf(
      grantedState(),
      testView(2, {
        openFailure,
        server: primaryServer({ timeline: 3 }),
        saved: { pledge: 2, epoch: 2, upstream: null },
      }),
    )?.reason ?? null;
  assertEquals(reason(failed(2, 5000)), null);
  assertEquals(reason(failed(30, 4999)), null);
  assertEquals(reason(failed(3, 5000)), "open_failed");
  assertEquals(reason(failed(30, 59_999, "timeout")), null);
  assertEquals(reason(failed(30, 60_000, "timeout")), "open_failed");
});

Deno.test("a barrier's failure does not count while too few standbys stream, as when they clone (R21)", () => {
  const awaits = (streaming: boolean, unanswered: string | null = null): boolean =>
    awaitsStandbys(
      grantedState(),
      primaryServer({ unanswered, standbys: [{ copy: copy(3), streaming, flushLsn: 100 }] }),
    );
  assertEquals([awaits(true), awaits(false), awaits(false, "The login is refused")], [false, true, false]);
});

Deno.test("a winner takes over only with the very WAL that was granted (R13, R38)", () => {
  // Node 2 followed epoch 2 but received none of its WAL, and was granted epoch 3 at LSN 90 of epoch 1.
  const state = openState({
    grants: [
      grantAt(1),
      grantAt(2, { winner: copy(3), startLsn: 90 }),
      grantAt(3, { winner: copy(2), parent: 1, startLsn: 90, timeline: 4, promoted: false }),
    ],
    phase: { kind: "granted", epoch: 3 },
  });
  const reason = (server: ServerView): string | null =>
    primaryFailureOf(state, testView(2, { server, saved: { pledge: 3, epoch: 2, upstream: null } }))?.reason ?? null;

  assertEquals(reason(cutStandby({ endLsn: 90, replayLsn: 80 })), null);
  assertEquals(reason(cutStandby({ endLsn: 80, replayLsn: 80 })), "takeover_failed");

  // A promotion that came late has made it longer than what was granted.
  const grown = cutStandby({ endLsn: 195, replayLsn: 195 });
  assertEquals(reason(grown), "takeover_failed");
});

Deno.test("a primary fences itself only if it has lost both the leader and its standbys (R28, R30)", () => {
  const fenced = (sinceLeaderContactMs: number, unacknowledgedMs: number, state = openState()): boolean => {
    const view: LocalView = primaryTestView({ sinceLeaderContactMs, unacknowledgedMs });
    return isFenced(state, view);
  };

  assertEquals(fenced(7000, 7000), true);
  assertEquals(fenced(6999, 9000), false);
  assertEquals(fenced(9000, 6999), false);

  const alone = openState({ rules: [rule([], 0)] });
  assertEquals(fenced(9000, 9000, alone), false);

  const off = openState({ rules: [rule([], 0)], mode: "off" });
  assertEquals(fenced(900_000, 900_000, off), false);
});

Deno.test("a data directory counts as a standby until it enters another epoch or is replaced (R14)", () => {
  const following = patchDurableState(EMPTY_DURABLE_STATE, { incarnation: 7, epoch: 1, isStandby: true });
  const cases: [string, Partial<DurableState>, boolean][] = [
    ["it seals", { upstream: null, pledge: 2 }, true],
    ["it follows the next primary", { epoch: 2, isStandby: true }, true],
    ["it wins", { epoch: 2 }, false],
    ["it is replaced", { incarnation: null }, false],
  ];

  for (const [name, patch, expected] of cases) {
    assertEquals(patchDurableState(following, patch).isStandby === true, expected, name);
  }
});

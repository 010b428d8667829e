// Tests when the agent of a primary concludes that its own server has failed.
//
// An epoch is the term of one primary: node 1 is that of epoch 1. After a failover, epoch 2 is granted to node 2, the
// winner. Its takeover is to promote, pass the barrier (one commit that a standby confirms), and open to clients. A
// view is what an agent observes locally. `cutStandby()` is a standby whose WAL receiver is stopped.
//
// Numbers such as R7 refer to the rules in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import {
  applyAccepted,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  openState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { awaitsStandbys, primaryFailureOf } from "./local_failure.ts";
import type { OpenFailure } from "./view.ts";

const EPOCH_2_TIMELINE = 3;

/** The failure that node 1 reports as the primary, or null. */
function primaryFailure(patch: ViewPatch): string | null {
  return primaryFailureOf(openState(), primaryTestView(patch))?.reason ?? null;
}

// R7 (a): what the primary's own agent reports starts a failover at once, so a mere lock must not count.
Deno.test("a running primary has not failed, even while a query gets no answer", () => {
  assertEquals(primaryFailure({}), null);
  assertEquals(primaryFailure({ server: primaryServer({ unanswered: "A lock" }) }), null);
});

// R24: a primary that has stopped needs a new epoch. "leftovers" are the children of a dead postmaster.
Deno.test("a server that no longer runs as a primary counts as exited", () => {
  assertEquals(primaryFailure({ server: STOPPED }), "postmaster_exited");
  assertEquals(primaryFailure({ server: { kind: "leftovers" } }), "postmaster_exited");
  assertEquals(primaryFailure({ server: { kind: "starting" } }), "postmaster_exited");
  assertEquals(primaryFailure({ server: cutStandby() }), "postmaster_exited");
});

Deno.test("a primary whose disk was restored to before its promotion counts as exited", () => {
  assertEquals(primaryFailure({ server: cutStandby(), saved: { epoch: 0 } }), "postmaster_exited");
});

Deno.test("a primary that was stopped outside pgraft counts as shut down", () => {
  assertEquals(primaryFailure({ server: STOPPED, isShutDownExternally: true }), "shut_down");
});

Deno.test("a primary that fails a health check reports the check's reason", () => {
  const server = primaryServer({ failing: { reason: "disk_full", detail: "" } });

  assertEquals(primaryFailure({ server }), "disk_full");
});

Deno.test("a standby reports no failure of the primary", () => {
  assertEquals(primaryFailureOf(openState(), testView(2)), null);
});

Deno.test("a primary reports no failure once a failover has ended its epoch", () => {
  assertEquals(primaryFailureOf(sealingState(), primaryTestView()), null);
});

Deno.test("the primary's node reports no failure for another data directory than the granted one", () => {
  const otherIncarnation = copy(1).incarnation + 1;

  assertEquals(primaryFailure({ server: STOPPED, saved: { incarnation: otherIncarnation } }), null);
});

// R21: a winner that fails before it admits clients is replaced like any primary.
Deno.test("a winner may be a standby or stopped before its promotion", () => {
  assertEquals(failureBeforePromotion({ server: cutStandby() }), null);
  assertEquals(failureBeforePromotion({ server: STOPPED }), null);
});

Deno.test("a takeover fails after three errors before the promotion", () => {
  assertEquals(failureBeforePromotion(errors({ count: 2 })), null);
  assertEquals(failureBeforePromotion(errors({ count: 3 })), "open_failed");
});

Deno.test("a takeover fails after 15 s without progress", () => {
  assertEquals(failureBeforePromotion({ noProgressMs: 14_999 }), null);
  assertEquals(failureBeforePromotion({ noProgressMs: 15_000 }), "open_failed");
});

Deno.test("a takeover fails if the winner is a standby again after an unrecorded promotion", () => {
  // Only a promotion can have put it on the timeline of epoch 2.
  assertEquals(failureBeforePromotion({ server: cutStandby({ timeline: EPOCH_2_TIMELINE }) }), "takeover_failed");
});

Deno.test("a winner that stops after its promotion counts as exited", () => {
  assertEquals(failureAfterPromotion({ server: STOPPED }), "postmaster_exited");
});

// R20, R49: the 5 s are `failover_timeout`, and 30 errors stand for any number above the limit.
Deno.test("a failing barrier ends the takeover only after both three errors and 5 s", () => {
  assertEquals(failureAfterPromotion(errors({ count: 2, sinceMs: 5000 })), null);
  assertEquals(failureAfterPromotion(errors({ count: 30, sinceMs: 4999 })), null);
  assertEquals(failureAfterPromotion(errors({ count: 3, sinceMs: 5000 })), "open_failed");
});

Deno.test("a barrier that times out ends the takeover after 60 s", () => {
  assertEquals(failureAfterPromotion(errors({ count: 30, sinceMs: 59_999, cause: "timeout" })), null);
  assertEquals(failureAfterPromotion(errors({ count: 30, sinceMs: 60_000, cause: "timeout" })), "open_failed");
});

/**
 * The failure of node 2, which is granted epoch 3 at LSN 90 of epoch 1. It followed epoch 2, but got none of its WAL.
 */
function failureInEpoch3(wal: { endLsn: number; replayLsn: number }): string | null {
  const state = openState({
    grants: [
      grantAt(1),
      grantAt(2, { winner: copy(3), startLsn: 90 }),
      grantAt(3, { winner: copy(2), parent: 1, startLsn: 90, timeline: 4, promoted: false }),
    ],
    phase: { kind: "granted", epoch: 3 },
  });
  const view = testView(2, { server: cutStandby(wal), saved: { pledge: 3, epoch: 2, upstream: null } });
  return primaryFailureOf(state, view)?.reason ?? null;
}

// R13: the end of the WAL counts, whether or not it has been replayed. The grant is at LSN 90.
Deno.test("a takeover continues if the winner's WAL ends where it was granted", () => {
  assertEquals(failureInEpoch3({ endLsn: 90, replayLsn: 80 }), null);
});

// R38: the missing WAL may hold acknowledged commits.
Deno.test("a takeover fails if the winner has lost WAL since its grant", () => {
  assertEquals(failureInEpoch3({ endLsn: 80, replayLsn: 80 }), "takeover_failed");
});

Deno.test("a takeover fails if the winner has gained WAL of another epoch since its grant", () => {
  assertEquals(failureInEpoch3({ endLsn: 195, replayLsn: 195 }), "takeover_failed");
});

const STREAMING = { copy: copy(3), streaming: true, flushLsn: 100 };
const CONNECTING = { ...STREAMING, streaming: false };

Deno.test("awaitsStandbys() holds while too few standbys stream to confirm the barrier", () => {
  // The barrier needs one of nodes 1 and 3.
  assertEquals(awaitsStandbys(grantedState(), primaryServer({ standbys: [CONNECTING] })), true);
  assertEquals(awaitsStandbys(grantedState(), primaryServer({ standbys: [STREAMING] })), false);
});

Deno.test("awaitsStandbys() does not excuse a server that answers no queries", () => {
  const server = primaryServer({ standbys: [CONNECTING], unanswered: "The login is refused" });

  assertEquals(awaitsStandbys(grantedState(), server), false);
});

/** The failure that node 2 reports as the winner before its promotion is recorded, or null. */
function failureBeforePromotion(patch: ViewPatch): string | null {
  const state = applyAccepted(sealingState(), grantCommand());
  const view = testView(2, { server: cutStandby(), saved: { pledge: 2, upstream: null }, ...patch });
  return primaryFailureOf(state, view)?.reason ?? null;
}

/** The failure that node 2 reports as the promoted winner before it opens, or null. */
function failureAfterPromotion(patch: ViewPatch): string | null {
  const server = primaryServer({ timeline: EPOCH_2_TIMELINE });
  const view = testView(2, { server, saved: { pledge: 2, epoch: 2, upstream: null }, ...patch });
  return primaryFailureOf(grantedState(), view)?.reason ?? null;
}

/** `count` failed steps of a takeover, the first `sinceMs` ago. The default cause is a refused login's SQLSTATE. */
function errors({ count, sinceMs = 0, cause = "28000" }: Partial<OpenFailure> & { count: number }): ViewPatch {
  return { openFailure: { count, sinceMs, cause, message: "It has failed", isRetryDue: true } };
}

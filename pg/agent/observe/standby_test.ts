// Tests how pgraft observes a standby, with stubs in place of PostgreSQL. The standby has been chosen as the next
// primary. While it answers no query, it is observed "from outside", by its processes and files.
//
// Until the promotion is complete, the node must keep returning its last observation from before it.
//
// Rules in docs/internals/rules.md: R19 (the order of the steps of a promotion) and R41 (a standby can always rejoin).

import { assertEquals } from "@std/assert";
import type { OutsideView, ServerObservation } from "../../instance/mod.ts";
import { grantedState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, POLICY_SETTINGS } from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { Context } from "../core/context.ts";
import { Standby } from "./standby.ts";

const POSTMASTER_PID = 77;
/** The end of the WAL once the promotion has begun a new timeline. */
const PROMOTED_WAL_END = { lsn: 200, timeline: 6, isShort: false };
/** The last observation: a standby on timeline 2 whose WAL receiver is stopped. */
const BEFORE_PROMOTION = cutStandby();
/** What the processes and files show: a standby without a WAL receiver. */
const OUTSIDE: OutsideView = {
  state: "standby",
  isInStandbyMode: true,
  receiver: null,
  replaying: null,
  isReplayBlocked: false,
  timeline: 1,
};

/** A standby whose WAL is read by `findWalEnd`. `context.server` is the last observation. */
function createStandby(findWalEnd: () => Promise<unknown>): { standby: Standby; context: { server: unknown } } {
  const pg = {
    processes: { postmaster: () => Promise.resolve({ pid: POSTMASTER_PID }) },
    wal: { findWalEnd, timelineAt: () => Promise.resolve(1) },
  };
  const context = {
    nowMs: 0,
    state: grantedState(),
    saved: { epoch: 2, upstream: null },
    server: BEFORE_PROMOTION,
    pg,
  };
  return { standby: new Standby(context as unknown as Context), context };
}

function observeFromOutside(standby: Standby): Promise<unknown> {
  return standby.observeFromOutside(POSTMASTER_PID, OUTSIDE, { hasUpstream: false, unanswered: "no answer" });
}

/** Whether a standby with a connected WAL receiver counts as streaming, given the oldest WAL that its upstream has. */
async function isStreaming({ replayLsn, oldestLsn }: { replayLsn: number; oldestLsn: number }): Promise<boolean> {
  const context = {
    nowMs: 0,
    state: { ...grantedState(), members: new Map() },
    saved: { epoch: 2, upstream: { id: 1, epoch: 2 } },
    deadlines: POLICY_SETTINGS,
    ports: { reportOf: () => ({ oldestLsn }) },
    pg: { wal: { findWalEnd: () => Promise.resolve(null), history: () => Promise.resolve(null) } },
  };
  const queried = { replayLsn, receiver: { status: "streaming" }, settings: new Map() } as unknown as ServerObservation;
  const { streaming } = await new Standby(context as unknown as Context).observe(POSTMASTER_PID, queried);
  return streaming;
}

Deno.test("an observation that races with a promotion does not show the new timeline on a standby", async () => {
  const { standby } = createStandby(async () => {
    // The promotion begins in the middle of the observation.
    await standby.beginPromotion(BEFORE_PROMOTION);
    return PROMOTED_WAL_END;
  });

  const observed = await observeFromOutside(standby);

  assertEquals(observed, BEFORE_PROMOTION);
});

Deno.test("a promotion stays hidden after the server briefly appeared to be starting", async () => {
  const { standby, context } = createStandby(() => Promise.resolve(PROMOTED_WAL_END));
  await standby.beginPromotion(BEFORE_PROMOTION);
  context.server = { kind: "starting" };

  const observed = await observeFromOutside(standby);

  assertEquals(observed, BEFORE_PROMOTION);
});

Deno.test("a standby counts as streaming only if its upstream still has the WAL that it needs", async () => {
  assertEquals(await isStreaming({ replayLsn: 499, oldestLsn: 500 }), false);
  assertEquals(await isStreaming({ replayLsn: 500, oldestLsn: 500 }), true);
});

// Tests how the agent observes a standby, with a fake PostgreSQL.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import type { OutsideView, ServerObservation } from "../../instance/mod.ts";
import { grantedState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, POLICY_SETTINGS } from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { Context } from "../core/context.ts";
import { Standby } from "./standby.ts";

const POSTMASTER = 77;
const PROMOTED_TIMELINE = 6;
const OUTSIDE: OutsideView = {
  state: "standby",
  isInStandbyMode: true,
  receiver: null,
  replaying: null,
  isReplayBlocked: false,
  timeline: 1,
};

Deno.test("an observation that races with a promotion does not show the new timeline on a standby (R19)", async () => {
  const before = cutStandby();
  // The promotion begins in the middle of the observation.
  const findWalEnd = async (): Promise<unknown> => {
    await standby.beginPromotion(before);
    return { lsn: 200, timeline: PROMOTED_TIMELINE, isShort: false };
  };
  const pg = {
    processes: { postmaster: () => Promise.resolve({ pid: POSTMASTER }) },
    wal: { findWalEnd, timelineAt: () => Promise.resolve(1) },
  };
  const context = { nowMs: 0, state: grantedState(), saved: { epoch: 2, upstream: null }, server: before, pg };
  const standby: Standby = new Standby(context as unknown as Context);

  assertEquals(
    await standby.observeFromOutside(POSTMASTER, OUTSIDE, { hasUpstream: false, unanswered: "no answer" }),
    before,
  );
});

Deno.test("a promotion is still recognized as the agent's own after the server briefly appeared to be starting (R19)", async () => {
  const before = cutStandby();
  const pg = {
    processes: { postmaster: () => Promise.resolve({ pid: POSTMASTER }) },
    wal: {
      findWalEnd: () => Promise.resolve({ lsn: 200, timeline: PROMOTED_TIMELINE, isShort: false }),
      timelineAt: () => Promise.resolve(1),
    },
  };
  const context = { nowMs: 0, state: grantedState(), saved: { epoch: 2, upstream: null }, server: before, pg };
  const standby = new Standby(context as unknown as Context);
  await standby.beginPromotion(before);

  Object.assign(context, { server: { kind: "starting" } });

  assertEquals(
    await standby.observeFromOutside(POSTMASTER, OUTSIDE, { hasUpstream: false, unanswered: "no answer" }),
    before,
  );
});

Deno.test("a standby does not count as streaming if its upstream has removed the WAL that it needs (R41)", async () => {
  const context = {
    nowMs: 0,
    state: { ...grantedState(), members: new Map() },
    saved: { epoch: 2, upstream: { id: 1, epoch: 2 } },
    deadlines: POLICY_SETTINGS,
    ports: { reportOf: () => ({ oldestLsn: 500 }) },
    pg: { wal: { findWalEnd: () => Promise.resolve(null), history: () => Promise.resolve(null) } },
  };
  const streamsAt = async (replayLsn: number): Promise<boolean> => {
    const seen = { replayLsn, receiver: { status: "streaming" }, settings: new Map() } as unknown as ServerObservation;
    return (await new Standby(context as unknown as Context).observe(POSTMASTER, seen)).streaming;
  };

  assertEquals([await streamsAt(499), await streamsAt(500)], [false, true]);
});

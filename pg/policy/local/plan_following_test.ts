// Tests the steps by which a node's agent makes its PostgreSQL a streaming standby after a failover. Rewinds and clones
// are tested in plan_rebuild_test.ts.
//
// An epoch is the term of one primary. Node 1 was the primary of epoch 1. Epoch 2 is granted to node 2, and forks from
// epoch 1 at LSN 100. It is "open" once clients can connect; `grantedState()` is the time before that. A pledge is a
// node's saved promise to follow no older epoch. A view is what an agent observes locally: by default a standby that
// streams, with WAL up to LSN 100. `cutStandby()` is a standby whose WAL receiver is stopped.
//
// Numbers such as R29 refer to the rules and traps in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  member,
  openState,
  rule,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind, runPlan, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  patchView,
  primaryServer,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, patchMember } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import { reportOf } from "./report_of.ts";
import type { LocalView } from "./view.ts";

const FORK_LSN = 100;
const EPOCH_1_TIMELINE = 2;
const EPOCH_2_TIMELINE = 3;

/** The number of the `synchronous_standby_names` that a standby keeps. It names no server, so commits would wait. */
const PLACEHOLDER_RULE = 0;

/** The saved state of a node that is configured to stream epoch 2 from node 2. */
const FOLLOWING = { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } };

/** Epoch 2 is open. Each commit waits for one of nodes 1 and 3. */
function epoch2Open(patch: Partial<ClusterState> = {}): ClusterState {
  return grantedState({
    phase: { kind: "open", epoch: 2, switchover: null },
    rules: [rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) })],
    ...patch,
  });
}

/** Epoch 2 is open. No rule names a synchronous standby, so none delays a clone. */
const NO_SYNC_RULES = epoch2Open({ rules: [] });

/** Node 1, the former primary, as a disconnected standby that has pledged to epoch 2 and rejects clients. */
function oldPrimaryView(patch: ViewPatch = {}): LocalView {
  return testView(1, {
    server: cutStandby(),
    rendered: { hba: "closed", rule: PLACEHOLDER_RULE },
    ...patch,
    saved: { pledge: 2, upstream: null, ...patch.saved },
  });
}

/** Node 3 as a standby of node 2. */
function followerView(patch: ViewPatch = {}): LocalView {
  return testView(3, { saved: FOLLOWING, ...patch });
}

// R29: a node without WAL beyond the fork needs no rewind.
Deno.test("a node whose WAL ends at the fork follows the new primary", () => {
  const view = oldPrimaryView({ server: cutStandby({ endLsn: FORK_LSN }) });

  assertEquals(nextStep(NO_SYNC_RULES, view), { kind: "follow", epoch: 2, upstream: 2 });
});

Deno.test("a former standby whose WAL ends before the fork follows the new primary", () => {
  const server = cutStandby({ endLsn: FORK_LSN - 1, replayLsn: FORK_LSN - 1 });
  const view = followerView({ server, saved: { pledge: 2, upstream: null } });

  assertEquals(nextStepKind(NO_SYNC_RULES, view), "follow");
});

// R14, T27: only a later timeline would show a promotion outside pgraft.
Deno.test("a node follows from any timeline up to that of its own epoch", () => {
  for (const timeline of [1, EPOCH_1_TIMELINE]) {
    const view = oldPrimaryView({ server: cutStandby({ timeline }) });

    assertEquals(nextStepKind(NO_SYNC_RULES, view), "follow", `timeline ${timeline}`);
  }
});

// R21: the new primary needs a standby before it can admit clients.
Deno.test("a node follows the new primary even before its promotion", () => {
  const state = grantedState({ grants: [grantAt(1), grantAt(2, { winner: copy(2), promoted: false })] });

  assertEquals(nextStepKind(state, oldPrimaryView()), "follow");
});

// R13: the end of the WAL counts, whether or not it has been replayed.
Deno.test("a node follows without waiting for the replay of WAL that has not diverged", () => {
  const view = oldPrimaryView({ server: cutStandby({ endLsn: FORK_LSN, replayLsn: 50, replayDone: false }) });

  assertEquals(nextStepKind(epoch2Open(), view), "follow");
});

Deno.test("a node decides nothing before it knows where its WAL ends", () => {
  const view = oldPrimaryView({ server: cutStandby({ isEndKnown: false, replayDone: false }) });

  assertEquals(nextStepKind(epoch2Open(), view), "idle");
});

// R15: the pledge to epoch 3 shows that this state of the cluster is outdated.
Deno.test("a node does not follow an epoch below its pledge", () => {
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ saved: { pledge: 3 } })), "idle");
});

Deno.test("a node does not follow an epoch whose grant is not recorded", () => {
  const state = epoch2Open({ grants: [grantAt(1)] });

  assertEquals(nextStepKind(state, oldPrimaryView()), "idle");
});

// R12: it could otherwise confirm a commit that the new primary lacks.
Deno.test("a standby that still streams from the old primary disconnects first", () => {
  const view = testView(3, { saved: { pledge: 2, upstream: { id: 1, epoch: 1 } } });

  assertEquals(nextStepKind(epoch2Open(), view), "cut_upstream");
});

Deno.test("a standby that streams without a saved upstream disconnects first", () => {
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: standby() })), "cut_upstream");
});

Deno.test("a standby that could reconnect to the old primary removes that upstream first", () => {
  const view = testView(3, { server: cutStandby(), saved: { pledge: 2, upstream: { id: 1, epoch: 1 } } });

  assertEquals(nextStepKind(epoch2Open(), view), "cut_upstream");
});

// T21: until it streams, a former primary may show rows that were never acknowledged.
Deno.test("a returning node follows the primary before it accepts connections", () => {
  const view = oldPrimaryView({ server: STOPPED, slots: [], rendered: { hba: null, rule: null }, saved: { epoch: 2 } });

  const { kinds } = runPlan(epoch2Open(), view);

  assertEquals(kinds, ["start", "follow", "open", "set_slots"]);
});

Deno.test("a standby accepts connections only once it streams", () => {
  const connecting = followerView({ server: standby({ streaming: false }), rendered: { hba: "closed" } });
  const streaming = patchView(connecting, { server: standby() });

  assertEquals(nextStepKind(epoch2Open(), connecting), "idle");
  assertEquals(nextStepKind(epoch2Open(), streaming), "open");
});

// R5: with an empty list, commits would not wait after a promotion. `rule: null` stands for the placeholder.
Deno.test("a standby replaces a leftover synchronous_standby_names with the placeholder", () => {
  const leftoverRule = 7;
  const view = followerView({ server: standby({ streaming: false }), rendered: { rule: leftoverRule } });

  assertEquals(nextStep(epoch2Open(), view), { kind: "set_rule", rule: null });
});

Deno.test("a standby drops a replication slot that nobody streams from", () => {
  const view = followerView({ slots: ["pgraft_1", "pgraft_2"], idleSlots: ["pgraft_1"] });

  assertEquals(nextStep(epoch2Open(), view), { kind: "set_slots", wanted: ["pgraft_2"] });
});

Deno.test("a standby keeps the idle slot of a node that is set to cascade from it", () => {
  const state = patchMember(epoch2Open(), 1, member(1, { tags: { cascadeFrom: 3 } }));
  const view = followerView({ idleSlots: ["pgraft_1"] });

  assertEquals(nextStepKind(state, view), "idle");
});

Deno.test("an unresponsive server is stopped with the observed reason", () => {
  const detail = "It was started with another port";
  const view = followerView({ server: { kind: "hung", detail } });

  assertEquals(nextStep(epoch2Open(), view), { kind: "stop", mode: "immediate", why: detail });
});

// An incarnation is the ID of a data directory. Node 1 is registered with the old one, and a clone has a new one.
const OLD_INCARNATION = 10;
const NEW_INCARNATION = 11;

// R3: sync rules name data directories, so the cluster must know of a new one before it can confirm commits.
Deno.test("a new data directory is registered whether or not a sync rule names the old one", () => {
  const view = oldPrimaryView({ saved: { incarnation: NEW_INCARNATION } });

  for (const state of [epoch2Open(), NO_SYNC_RULES, grantedState()]) {
    assertEquals(nextStep(state, view), {
      kind: "propose",
      command: { type: "enter", id: 1, incarnation: NEW_INCARNATION, replaces: OLD_INCARNATION, epoch: 2 },
    });
  }
});

Deno.test("a new data directory is registered before it follows the primary", () => {
  const view = oldPrimaryView({ saved: { incarnation: NEW_INCARNATION } });

  const { kinds, state } = runPlan(epoch2Open(), view);

  assertEquals(kinds, ["propose", "follow", "open"]);
  assertEquals(state.members.get(1)?.incarnation, NEW_INCARNATION);
});

Deno.test("a running rewind finishes before the node follows", () => {
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ job: { kind: "rewind", epoch: 2 } })), "idle");
});

Deno.test("a running rewind finishes even if the server is seen as a primary", () => {
  const view = testView(2, { job: { kind: "rewind", epoch: 2 }, server: primaryServer() });

  assertEquals(nextStepKind(openState(), view), "idle");
});

// R41: a standby fetches the WAL that its primary has removed from the archive, and is cloned if that is impossible.

/** Where the standby's WAL ends, unless a test says otherwise. */
const STANDBY_END_LSN = 100;

/** Where the primary's WAL begins in the tests below: far beyond the standby's end. */
const PRIMARY_OLDEST_LSN = 2 ** 30;

/** Node 3, which can't stream because the primary has removed the WAL that it needs. There is a WAL archive. */
function missingWalView(patch: ViewPatch = {}): LocalView {
  const server = standby({ streaming: false, endLsn: STANDBY_END_LSN });
  return followerView({ server, upstreamOldestLsn: PRIMARY_OLDEST_LSN, mayFetchWal: true, ...patch });
}

const REPLAYING = standby({ streaming: false, endLsn: STANDBY_END_LSN, replayLsn: 50, replayDone: false });

Deno.test("WAL that the primary has removed is fetched from the archive", () => {
  const step = nextStep(NO_SYNC_RULES, missingWalView());

  assertEquals(step, { kind: "fetch_wal", epoch: 2, fromLsn: STANDBY_END_LSN, toLsn: PRIMARY_OLDEST_LSN });
});

Deno.test("missing WAL is fetched while replay is still running", () => {
  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView({ server: REPLAYING })), "fetch_wal");
});

Deno.test("a fetch that added no complete record is repeated only after replay has finished", () => {
  // The WAL ends where the last fetch began. The next record may continue in WAL that the primary still has.
  const replaying = missingWalView({ fetchedFromLsn: STANDBY_END_LSN, server: REPLAYING });
  const replayed = missingWalView({ fetchedFromLsn: STANDBY_END_LSN });

  assertEquals(nextStepKind(NO_SYNC_RULES, replaying), "idle");
  assertEquals(nextStepKind(NO_SYNC_RULES, replayed), "fetch_wal");
});

Deno.test("no more WAL is fetched while replay is 512 MB behind", () => {
  // Fetching stops 128 MB ahead of replay, to bound the disk space. Replay is at LSN 100.
  const server = standby({ streaming: false, endLsn: 2 ** 29, timeline: EPOCH_2_TIMELINE, replayDone: false });

  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView({ server })), "idle");
});

Deno.test("no WAL is fetched that the primary still has", () => {
  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView({ upstreamOldestLsn: STANDBY_END_LSN })), "idle");
});

Deno.test("a standby that lacks WAL is cloned if there is no archive", () => {
  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView({ mayFetchWal: false })), "clone");
});

/** A rewound server whose WAL ends before the point at which its data is consistent. */
const INCONSISTENT = {
  server: { kind: "starting", replayLsn: 50, end: { lsn: 100, timeline: EPOCH_1_TIMELINE, isShort: true } },
  saved: { ...FOLLOWING, rewound: 2 },
} as const;

Deno.test("a rewound server fetches from the archive the WAL that it needs to become consistent", () => {
  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView(INCONSISTENT)), "fetch_wal");
});

Deno.test("a rewound server that lacks WAL is cloned if there is no archive", () => {
  assertEquals(nextStepKind(NO_SYNC_RULES, missingWalView({ ...INCONSISTENT, mayFetchWal: false })), "clone");
});

Deno.test("a rewound server waits for WAL that the primary has, until replay has stalled for 60 s", () => {
  const waiting = missingWalView({ ...INCONSISTENT, upstreamOldestLsn: 0 });
  const stalled = patchView(waiting, { noProgressMs: 60_000 });

  assertEquals(nextStepKind(NO_SYNC_RULES, waiting), "idle");
  assertEquals(nextStepKind(NO_SYNC_RULES, stalled), "clone");
});

Deno.test("a server whose WAL ends before the consistent point without a rewind is cloned as damaged", () => {
  const view = missingWalView({ server: INCONSISTENT.server, saved: { ...FOLLOWING, upstream: null } });

  assertEquals(nextStepKind(NO_SYNC_RULES, view), "clone");
});

// R40: writes come before reads, and PostgreSQL asks for a stream only after it has replayed all local WAL.
Deno.test("queries that block replay are terminated only if the standby does not stream and commits wait", () => {
  const cases = [
    { streaming: false, areCommitsWaiting: true, expected: "unblock_replay" },
    { streaming: false, areCommitsWaiting: false, expected: "idle" },
    { streaming: true, areCommitsWaiting: true, expected: "idle" },
  ];

  for (const { streaming, areCommitsWaiting, expected } of cases) {
    const server = standby({ streaming, isReplayBlocked: true, replayDone: false });

    assertEquals(nextStepKind(epoch2Open(), followerView({ server, areCommitsWaiting })), expected);
  }
});

Deno.test("a standby that can't stream reports its primary as unreachable", () => {
  const view = testView(2, { server: standby({ streaming: false, unreachedMs: 9000 }), freeBytes: 1 << 30 });

  const { following, trouble } = reportOf(openState(), view);

  assertEquals(following?.unreachedMs, 9000);
  assertEquals(trouble, { kind: "unreached", member: 1 });
});

Deno.test("a standby without space for a WAL segment does not blame its primary for the lost stream", () => {
  // 1 MB is free, and a segment takes 16 MB.
  const view = testView(2, { server: standby({ streaming: false, unreachedMs: 9000 }), freeBytes: 1 << 20 });

  const { following, trouble } = reportOf(openState(), view);

  assertEquals(following?.unreachedMs, 0);
  assertEquals(trouble, { kind: "disk_full" });
});

/** Epoch 2 is open, after a failover in which only these nodes took part. */
function afterFailoverWith(ids: readonly number[]): ClusterState {
  const sealed = ids.map((id) => ({ ...copy(id), position: { epoch: 1, lsn: FORK_LSN } }));
  const { history } = applyAccepted(openState(), attemptCommand(), grantCommand({ sealed }));
  return epoch2Open({ history });
}

Deno.test("a former primary gives clients 300 ms to reconnect before it starts", () => {
  // `phaseMs` is the time since the epoch opened. Node 3 took part in the failover, and can confirm commits.
  const state = afterFailoverWith([2, 3]);

  assertEquals(nextStepKind(state, testView(1, { server: STOPPED, phaseMs: 0 })), "idle");
  assertEquals(nextStepKind(state, testView(1, { server: STOPPED, phaseMs: 300 })), "start");
});

Deno.test("a former primary starts at once if no other standby can confirm commits", () => {
  const state = afterFailoverWith([1, 2]);

  assertEquals(nextStepKind(state, testView(1, { server: STOPPED, phaseMs: 0 })), "start");
});

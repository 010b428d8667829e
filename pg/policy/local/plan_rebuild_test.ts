// Tests when a node's agent rewinds its data directory with pg_rewind, or replaces it with a clone of the primary.
//
// An epoch is the term of one primary. Node 1 was the primary of epoch 1. Epoch 2 is granted to node 2, and forks from
// epoch 1 at LSN 100. It is "open" once clients can connect; `grantedState()` is the time before that. A sync rule says
// how many of which standbys must confirm a commit. A pledge is a node's saved promise to follow no older epoch, and an
// incarnation is the ID of a data directory. A view is what an agent observes locally. `cutStandby()` is a standby
// whose WAL receiver is stopped, by default with WAL up to the fork.
//
// Numbers such as R29 refer to the rules and traps in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { copy, grantAt, grantedState, rule } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import { cutStandby, patchView, standby, testView, type ViewPatch } from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState, GrantProof } from "../../cluster/mod.ts";
import { UNGRANTED } from "./local_data.ts";
import { nextStep, plan } from "./plan.ts";
import { reportOf } from "./report_of.ts";
import type { StandbyServer } from "./server_view.ts";
import type { LocalView } from "./view.ts";

const FORK_LSN = 100;
const EPOCH_1_TIMELINE = 2;
const EPOCH_2_TIMELINE = 3;

/** A standby with WAL that the new primary does not have. */
const DIVERGED = cutStandby({ endLsn: FORK_LSN + 1, replayLsn: FORK_LSN + 1 });

/** What a rewind or a clone of that standby records as discarded. */
const DIVERGED_WAL = { sinceLsn: FORK_LSN, mayBeAcknowledged: false };

/** A server that has failed to start again and again, and whose backoff has passed. */
const CRASH_LOOP = { error: "Permission denied", isRetryDue: true };

/** The saved state of a node that is configured to stream epoch 2 from node 2. */
const FOLLOWING = { pledge: 2, epoch: 2, upstream: { id: 2, epoch: 2 } };

/** Epoch 2 is open under these sync rules, oldest first. By default there is none that could delay a clone. */
function epoch2Open(...rules: { standbys: number[]; required: number }[]): ClusterState {
  return grantedState({
    phase: { kind: "open", epoch: 2, switchover: null },
    rules: rules.map(({ standbys, required }, i) =>
      rule(standbys, required, { number: 2 + i, epoch: 2, primary: copy(2) })
    ),
  });
}

const BOTH_STANDBYS = { standbys: [1, 3], required: 1 };
const ONLY_NODE_1 = { standbys: [1], required: 1 };
const ONLY_NODE_3 = { standbys: [3], required: 1 };

function oldPrimaryView(patch: ViewPatch): LocalView {
  return disconnectedView(1, patch);
}

// R29: a diverged data directory is rewound if possible, and cloned otherwise.
Deno.test("a node whose WAL has diverged is rewound", () => {
  const step = nextStep(epoch2Open(), oldPrimaryView({ server: DIVERGED }));

  assertEquals(step, { kind: "rewind", epoch: 2, source: 2, lost: DIVERGED_WAL });
});

Deno.test("a diverged node is cloned if pg_rewind can't be used", () => {
  const step = nextStep(epoch2Open(), oldPrimaryView({ server: DIVERGED, canRewind: false }));

  assertEquals(step, { kind: "clone", epoch: 2, source: 2, lost: DIVERGED_WAL });
});

Deno.test("a diverged node is cloned if its rewind has failed in this epoch", () => {
  // `rewindFailed` is the epoch of the last failed rewind.
  const step = nextStep(epoch2Open(), oldPrimaryView({ server: DIVERGED, rewindFailed: 2 }));

  assertEquals(step, { kind: "clone", epoch: 2, source: 2, lost: DIVERGED_WAL });
});

Deno.test("a rewind that failed in an earlier epoch is tried again", () => {
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: DIVERGED, rewindFailed: 1 })), "rewind");
});

Deno.test("diverged WAL is replayed before it is rewound", () => {
  // pg_rewind would take the replayed position for the end of WAL (R13). This step ends the sessions that block replay.
  const server = cutStandby({ endLsn: 130, replayLsn: FORK_LSN, replayDone: false });

  assertEquals(nextStepKind(epoch2Open(BOTH_STANDBYS), oldPrimaryView({ server })), "unblock_replay");
});

// R21: this node may be the only standby that the new primary can get, and it needs one to open.
Deno.test("a rewind does not wait for the epoch to open", () => {
  assertEquals(nextStepKind(grantedState(), oldPrimaryView({ server: DIVERGED })), "rewind");
});

Deno.test("a rewind waits for the promotion of its source", () => {
  const state = grantedState({ grants: [grantAt(1), grantAt(2, { winner: copy(2), promoted: false })] });

  assertEquals(nextStepKind(state, oldPrimaryView({ server: DIVERGED })), "idle");
});

/** Node 1 has diverged. Node 2 is promoted, but has not made the checkpoint that pg_rewind needs. */
const BEFORE_CHECKPOINT = oldPrimaryView({ server: DIVERGED, source: "promoted" });

// T17: before that checkpoint, pg_rewind may wrongly find nothing to do.
Deno.test("a rewind waits for the first checkpoint of its source", () => {
  for (const state of [grantedState(), epoch2Open(BOTH_STANDBYS)]) {
    assertEquals(nextStep(state, BEFORE_CHECKPOINT), { kind: "await_checkpoint", source: 2 });
  }
});

Deno.test("a node reports that it awaits the checkpoint until that is done", () => {
  const afterCheckpoint = patchView(BEFORE_CHECKPOINT, { source: "checkpointed" });

  assertEquals(reportOf(epoch2Open(BOTH_STANDBYS), BEFORE_CHECKPOINT).awaitsCheckpoint, true);
  assertEquals(reportOf(epoch2Open(BOTH_STANDBYS), afterCheckpoint).awaitsCheckpoint, undefined);
});

// R2, R12: a failover needs the positions of enough standbys.
Deno.test("a node that awaits the checkpoint keeps its WAL position for the next failover", () => {
  const { state, position } = reportOf(epoch2Open(BOTH_STANDBYS), BEFORE_CHECKPOINT);

  assertEquals(state, "running");
  assertEquals(position, { epoch: 1, lsn: FORK_LSN + 1 });
});

// R38: never destroy what may be the only good copy. A failover that relied on the old primary's WAL may have missed
// commits if that primary's disk had lost some. A standby with more WAL shows this.

/** Epoch 2 is open. `proof` says whose WAL showed, in the failover, that node 2 has every acknowledged commit. */
function provenBy(proof: GrantProof): ClusterState {
  return { ...epoch2Open(), grants: [grantAt(1), grantAt(2, { winner: copy(2), proof })] };
}

Deno.test("a standby's diverged WAL is rewound as unacknowledged after a failover that standbys proved", () => {
  const step = nextStep(provenBy("standbys"), disconnectedView(3, { server: DIVERGED }));

  assertEquals(step, { kind: "rewind", epoch: 2, source: 2, lost: { sinceLsn: FORK_LSN, mayBeAcknowledged: false } });
});

Deno.test("a standby's diverged WAL is rewound as possibly acknowledged after an unproven failover", () => {
  const step = nextStep(provenBy("none"), disconnectedView(3, { server: DIVERGED }));

  assertEquals(step, { kind: "rewind", epoch: 2, source: 2, lost: { sinceLsn: FORK_LSN, mayBeAcknowledged: true } });
});

Deno.test("a standby is kept if it has WAL that the old primary has lost, which may be commits", () => {
  assertEquals(nextStepKind(provenBy("primary"), disconnectedView(3, { server: DIVERGED })), "keep");
});

Deno.test("a standby with WAL that the old primary lost is kept even if it does not start", () => {
  const view = disconnectedView(3, { server: stoppedAt(FORK_LSN + 1), failedStarts: 5, crashLoop: CRASH_LOOP });

  assertEquals(nextStepKind(provenBy("primary"), view), "keep");
});

Deno.test("a standby with WAL that the old primary lost is cloned on request", () => {
  const view = disconnectedView(3, { server: DIVERGED, reinit: "keep_old_data" });

  assertEquals(nextStepKind(provenBy("primary"), view), "clone");
});

// `saved.rewound` is the epoch that a data directory was rewound to. It returns to 0 once the data is consistent.
const STARTING = { kind: "starting" } as const;
const REWOUND = { upstream: { id: 2, epoch: 2 }, rewound: 2 };

/** Node 2 as the upstream. With epoch 0 in its `application_name`, no sync rule counts the standby. */
const UNCOUNTED_STREAM = { hba: "closed", upstream: { id: 2, epoch: 0 } } as const;

Deno.test("a starting server is given an upstream only if it was rewound", () => {
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: STARTING, saved: { rewound: 0 } })), "idle");
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: STARTING, saved: { rewound: 2 } })), "recover_from");
});

Deno.test("a rewound server is given its upstream again if that was saved but not configured", () => {
  const view = oldPrimaryView({ server: STARTING, saved: REWOUND, rendered: { hba: "closed", upstream: null } });

  assertEquals(nextStepKind(epoch2Open(), view), "recover_from");
});

Deno.test("a rewound server streams without confirming commits until it is consistent", () => {
  const view = oldPrimaryView({ server: STARTING, saved: REWOUND, rendered: UNCOUNTED_STREAM });

  assertEquals(nextStepKind(epoch2Open(), view), "idle");
});

Deno.test("a rewound server reconnects as a regular standby once it is consistent", () => {
  const view = oldPrimaryView({
    server: cutStandby({ receiver: true, streaming: true, timeline: EPOCH_2_TIMELINE }),
    saved: { ...FOLLOWING, rewound: 0 },
    rendered: UNCOUNTED_STREAM,
  });

  assertEquals(nextStepKind(epoch2Open(), view), "follow");
});

Deno.test("an inconsistent server that was rewound to an earlier primary is cloned", () => {
  // To become consistent it needs WAL from the primary of epoch 1, which has been replaced.
  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: STARTING, saved: { rewound: 1 } })), "clone");
});

Deno.test("a former primary whose WAL ends before the fork has lost WAL, and is cloned", () => {
  const server = cutStandby({ endLsn: FORK_LSN - 1, replayLsn: FORK_LSN - 1 });

  assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server })), "clone");
});

Deno.test("a node whose epoch is older than all recorded ones has no known fork, and is cloned", () => {
  const view = oldPrimaryView({ server: cutStandby({ endLsn: 50, replayLsn: 50 }), saved: { epoch: 0 } });

  assertEquals(nextStep(epoch2Open(), view), { kind: "clone", epoch: 2, source: 2, lost: null });
});

Deno.test("a node on a timeline that it was never told to follow is cloned", () => {
  // Its data is of epoch 1, so a later timeline comes from a promotion outside pgraft (R14, T27).
  for (const timeline of [EPOCH_2_TIMELINE, EPOCH_2_TIMELINE + 1]) {
    const view = oldPrimaryView({ server: cutStandby({ timeline }) });

    assertEquals(nextStepKind(epoch2Open(), view), "clone", `timeline ${timeline}`);
  }
});

/** Node 3 is configured to follow node 2, but is still on the old timeline. */
function oldTimelineView(patch: Partial<StandbyServer>): LocalView {
  const server = standby({ timeline: EPOCH_1_TIMELINE, streaming: false, ...patch });
  return testView(3, { server, saved: FOLLOWING });
}

// R17: each epoch has its own timeline, which PostgreSQL cannot switch to once it is past the fork.
Deno.test("a standby is cloned if WAL beyond the fork keeps it on the old timeline", () => {
  assertEquals(nextStepKind(epoch2Open(), oldTimelineView({ endLsn: FORK_LSN })), "idle");
  assertEquals(nextStepKind(epoch2Open(), oldTimelineView({ endLsn: FORK_LSN + 1 })), "clone");
});

Deno.test("a standby on the old timeline is not cloned while the end of its WAL is uncertain", () => {
  assertEquals(nextStepKind(epoch2Open(), oldTimelineView({ endLsn: FORK_LSN + 1, isEndKnown: false })), "idle");
  assertEquals(nextStepKind(epoch2Open(), oldTimelineView({ endLsn: FORK_LSN + 1, streaming: true })), "idle");
});

/** Node 3 was started as a primary outside pgraft, which only its control file shows. */
const RAN_AS_PRIMARY = disconnectedView(3, {
  data: { kind: "present", systemId: "7000", timeline: EPOCH_1_TIMELINE, shutdownLsn: null, hasLeftRecovery: true },
  server: stoppedAt(FORK_LSN),
  saved: { isStandby: true },
});

Deno.test("a standby that ran as a primary reports no WAL position", () => {
  assertEquals(reportOf(epoch2Open(), RAN_AS_PRIMARY).position, null);
});

Deno.test("a standby that ran as a primary is not started by a new agent, which would erase the evidence", () => {
  const { steps } = plan(epoch2Open(), { ...RAN_AS_PRIMARY, standing: "unconfirmed", isFirst: true });

  assertEquals(steps[0].kind, "idle");
});

Deno.test("a standby that ran as a primary is marked as belonging to no epoch", () => {
  assertEquals(nextStep(epoch2Open(), RAN_AS_PRIMARY), { kind: "own", epoch: UNGRANTED });
});

Deno.test("a data directory that belongs to no epoch is cloned", () => {
  const view = disconnectedView(3, { data: RAN_AS_PRIMARY.data, saved: { epoch: UNGRANTED } });

  assertEquals(nextStepKind(epoch2Open(), view), "clone");
});

/** A stopped node 1, and its next step. Failed starts alone justify no clone (R29), but a wiped disk does (R34). */
const STOPPED_CASES: { name: string; patch: ViewPatch; expected: string }[] = [
  { name: "is cloned if it was wiped", patch: { data: EMPTY, saved: { incarnation: null } }, expected: "clone" },
  { name: "is cloned if it is half written", patch: { data: UNUSABLE }, expected: "clone" },
  { name: "is cloned if it has no incarnation", patch: { saved: { incarnation: null } }, expected: "clone" },
  { name: "is started again after failed starts", patch: { failedSteps: 9, failedStarts: 4 }, expected: "start" },
  { name: "is started again in a crash loop", patch: { failedStarts: 50, crashLoop: CRASH_LOOP }, expected: "start" },
  {
    name: "waits between the starts of a crash loop",
    patch: { crashLoop: { ...CRASH_LOOP, isRetryDue: false } },
    expected: "idle",
  },
  {
    name: "is cloned if missing WAL explains its crash loop",
    patch: { crashLoop: CRASH_LOOP, server: stoppedAt(FORK_LSN, { isShort: true }) },
    expected: "clone",
  },
];

for (const { name, patch, expected } of STOPPED_CASES) {
  Deno.test(`a stopped data directory ${name}`, () => {
    assertEquals(nextStepKind(epoch2Open(), oldPrimaryView({ server: STOPPED, ...patch })), expected);
  });
}

Deno.test("an unusable data directory is cloned unless it is protected, as another cluster's is", () => {
  const data = { kind: "unusable", why: "It is another copy" } as const;
  const unprotected = testView(3, { server: STOPPED, data });
  const protectedView = testView(3, { server: STOPPED, data: { ...data, barsClone: true } });

  assertEquals(nextStepKind(epoch2Open(), unprotected), "clone");
  assertEquals(nextStepKind(epoch2Open(), protectedView), "idle");
});

Deno.test("a clone starts only once the primary has reported its promotion", () => {
  const unheard = oldPrimaryView({ server: DIVERGED, canRewind: false, source: "unheard" });
  const promoted = patchView(unheard, { source: "promoted" });

  assertEquals(nextStepKind(grantedState(), unheard), "idle");
  assertEquals(nextStepKind(grantedState(), promoted), "clone");
  assertEquals(nextStepKind(epoch2Open(), promoted), "clone");
});

/** Node 3 needs a clone: its WAL ends at LSN 100, and the primary's begins at 500. */
const TOO_FAR_BEHIND = testView(3, { server: standby({ streaming: false }), upstreamOldestLsn: 500, saved: FOLLOWING });

// R4: the old data directory may be the only standby that has some commit.
Deno.test("a clone waits until the old data directory has left every sync rule", () => {
  assertEquals(nextStepKind(epoch2Open(BOTH_STANDBYS), TOO_FAR_BEHIND), "await_leave");
  assertEquals(nextStepKind(epoch2Open(BOTH_STANDBYS, ONLY_NODE_1), TOO_FAR_BEHIND), "await_leave");
  assertEquals(nextStepKind(epoch2Open(ONLY_NODE_1), TOO_FAR_BEHIND), "clone");
});

Deno.test("a clone ignores the sync rule before the epoch opens, since no commit was acknowledged", () => {
  assertEquals(nextStepKind(grantedState(), TOO_FAR_BEHIND), "clone");
});

Deno.test("a clone ignores an older sync rule if the newest can't be met without the clone", () => {
  // The newest rule requires a standby and names none, so the older one would never be retired.
  const state = epoch2Open(ONLY_NODE_1, { standbys: [], required: 1 });

  assertEquals(nextStepKind(state, oldPrimaryView({ data: EMPTY, server: STOPPED })), "clone");
});

Deno.test("a clone waits for an older sync rule to be retired if the newest can be met", () => {
  const view = oldPrimaryView({ data: EMPTY, server: STOPPED });

  assertEquals(nextStepKind(epoch2Open(ONLY_NODE_1, { standbys: [], required: 0 }), view), "await_leave");
  assertEquals(nextStepKind(epoch2Open(ONLY_NODE_1, ONLY_NODE_3), view), "await_leave");
});

Deno.test("a clone waits while the newest sync rule names the old data directory, even if it can't be met", () => {
  const state = epoch2Open(ONLY_NODE_1, { standbys: [1], required: 2 });

  assertEquals(nextStepKind(state, oldPrimaryView({ data: EMPTY, server: STOPPED })), "await_leave");
});

// A reinit is a clone that an operator has requested.

Deno.test("a reinit waits for the epoch to open, because the new primary may need this standby", () => {
  const view = oldPrimaryView({ reinit: "keep_old_data" });

  assertEquals(nextStepKind(grantedState(), view), "follow");
  assertEquals(nextStepKind(epoch2Open(), view), "clone");
});

Deno.test("a reinit does not wait for the epoch to open if the standby can't stream without it", () => {
  const crashing = oldPrimaryView({ reinit: "keep_old_data", crashLoop: CRASH_LOOP });
  const afterFailedJob = oldPrimaryView({ reinit: "keep_old_data", jobFailure: "No connection" });

  assertEquals(nextStepKind(grantedState(), crashing), "clone");
  assertEquals(nextStepKind(grantedState(), afterFailedJob), "clone");
});

/** A node that has followed epoch 2, so the primary has all its WAL. */
const IN_EPOCH_2 = { saved: { epoch: 2 } };

/**
 * The next step of a stopped node 1 after `reinit --discard`. "discard" is a clone that deletes the old data first. By
 * default, node 1 left the newest sync rule 5 s ago, which is as long as a clone waits for the older rules.
 */
function stepAfterDiscardRequest(patch: ViewPatch, state = epoch2Open(BOTH_STANDBYS, ONLY_NODE_3)): string {
  const step = nextStep(state, oldPrimaryView({ server: STOPPED, reinit: "discard_old_data", ruleMs: 5000, ...patch }));
  return step.kind === "clone" && step.discards ? "discard" : step.kind;
}

Deno.test("reinit --discard deletes data whose WAL the primary has", () => {
  // Node 1 has either followed epoch 2, or its WAL ends at the fork.
  assertEquals(stepAfterDiscardRequest(IN_EPOCH_2), "discard");
  assertEquals(stepAfterDiscardRequest({ server: stoppedAt(FORK_LSN), failedStarts: 1 }), "discard");
});

Deno.test("reinit --discard resumes a deletion that a crash has interrupted", () => {
  assertEquals(stepAfterDiscardRequest({ data: EMPTY }), "discard");
});

Deno.test("a reinit without --discard keeps the old data", () => {
  assertEquals(stepAfterDiscardRequest({ ...IN_EPOCH_2, reinit: "keep_old_data" }), "clone");
});

Deno.test("reinit --discard keeps data that may have WAL which the primary lacks", () => {
  assertEquals(stepAfterDiscardRequest({ server: stoppedAt(FORK_LSN + 1) }), "clone", "it has diverged");
  assertEquals(stepAfterDiscardRequest({ server: STOPPED }), "clone", "the end of its WAL is unknown");
  assertEquals(stepAfterDiscardRequest({ ...IN_EPOCH_2, data: UNUSABLE }), "clone", "it can't be read");
  assertEquals(stepAfterDiscardRequest({ saved: { epoch: UNGRANTED } }), "clone", "it was promoted by hand");
});

Deno.test("reinit --discard keeps the old data before the epoch opens", () => {
  assertEquals(stepAfterDiscardRequest({ ...IN_EPOCH_2, crashLoop: CRASH_LOOP }, grantedState()), "clone");
});

Deno.test("reinit --discard waits while the primary does not report", () => {
  assertEquals(stepAfterDiscardRequest({ ...IN_EPOCH_2, source: "unheard" }), "idle");
});

Deno.test("reinit --discard waits while the newest sync rule names the data directory", () => {
  assertEquals(stepAfterDiscardRequest(IN_EPOCH_2, epoch2Open(BOTH_STANDBYS)), "await_leave");
});

/** A node as a disconnected standby that has pledged to epoch 2 and rejects clients. */
function disconnectedView(id: number, patch: ViewPatch): LocalView {
  return testView(id, {
    server: cutStandby(),
    rendered: { hba: "closed" },
    ...patch,
    saved: { pledge: 2, upstream: null, ...patch.saved },
  });
}

/** A stopped server whose WAL files end at `lsn`. If they are short, they end before the data is consistent. */
function stoppedAt(lsn: number, { isShort } = { isShort: false }): LocalView["server"] {
  return { kind: "stopped", end: { lsn, timeline: EPOCH_1_TIMELINE, isShort } };
}

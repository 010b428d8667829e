// Tests the Raft commands that bootstrap the database and change its primary.
//
// An epoch is the term of one primary. It passes through three phases, each of which has a fixture:
// - `sealingState()`: an `attempt` has ended epoch 1. Nodes "seal": they stop streaming and report their end of WAL.
// - `grantedState()`: a `grant` has given epoch 2 to node 2, the `winner`, which has reported that it is `promoted`.
// - `openState()`: the primary has `opened` to clients. This fixture is of epoch 1, whose primary is node 1.
//
// A sync rule says how many of which standbys must flush a commit. Rule 1, of epoch 1, requires one of nodes 2 and 3.
// Rule 2 is that of epoch 2. A data directory is identified by an `incarnation`, which `dataDirOf(id)` sets to 10 * id.
//
// `applyAccepted()` applies commands and returns the new state. `applyRefused()` asserts that a command is refused
// without changing the state, and returns the reason. Numbers such as R34 refer to docs/internals/rules.md.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { attemptCommand, bootstrapCommand, registeredState } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  applyRefused,
  copy as dataDirOf,
  grantAt,
  grantCommand,
  grantedState,
  openState,
  rule,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { BootstrapDatabaseCommand } from "../commands.ts";
import { holdsLostWal } from "../lineage.ts";
import { type ClusterState, currentPrimary, newestEpoch, newestGrant } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

/** Asserts that the reason for a refusal contains `part`, and that its whole text matches the snapshot. */
async function assertReason(t: Deno.TestContext, reason: string, part: string): Promise<void> {
  assertStringIncludes(reason, part);
  await assertWording(t, reason);
}

const NON_MEMBER = 9;
/** A data directory of node 2 other than the registered one. */
const UNREGISTERED_DATA_DIR = { id: 2, incarnation: 21 };

function ruleNumbers({ rules }: ClusterState): number[] {
  return rules.map(({ number }) => number);
}

// The database is created once (R34), as epoch 1 on a timeline of its own (R17). In `registeredState()`, nodes 1 to 3
// are members, and there is no database yet.

// Appointments of the node that creates the database are numbered by `attempt`. `after` names the one to replace.
const APPOINT_NODE_1 = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
const REPLACE_WITH_NODE_2 = { type: "appoint", bootstrapNode: 2, after: 1 } as const;

/** A node's report that it has created the database. */
function bootstrapBy({ node, attempt }: { node: number; attempt: number }): BootstrapDatabaseCommand {
  return bootstrapCommand(node, attempt);
}

Deno.test("an appointment selects the bootstrap node", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1);

  assertEquals(state.phase, { kind: "bootstrapping", bootstrapNode: 1, attempt: 1 });
});

Deno.test("an appointment replaces another only if it names that one", async (t) => {
  const appointed = applyAccepted(registeredState(), APPOINT_NODE_1);

  const replaced = applyAccepted(appointed, REPLACE_WITH_NODE_2);

  assertEquals(replaced.phase, { kind: "bootstrapping", bootstrapNode: 2, attempt: 2 });

  const reason = applyRefused(appointed, { ...REPLACE_WITH_NODE_2, after: 0 });

  await assertReason(t, reason, "Another bootstrap node was selected");
});

Deno.test("only a member can be appointed", async (t) => {
  const reason = applyRefused(registeredState(), { ...APPOINT_NODE_1, bootstrapNode: NON_MEMBER });

  await assertReason(t, reason, "not a cluster member");
});

Deno.test("no node is appointed once the database exists", async (t) => {
  const reason = applyRefused(openState(), APPOINT_NODE_1);

  await assertReason(t, reason, "already exists");
});

Deno.test("a bootstrap is refused unless it belongs to the current appointment", async (t) => {
  const replaced = applyAccepted(registeredState(), APPOINT_NODE_1, REPLACE_WITH_NODE_2);

  const byReplacedNode = applyRefused(replaced, bootstrapBy({ node: 1, attempt: 1 }));
  const forOldAttempt = applyRefused(replaced, bootstrapBy({ node: 2, attempt: 1 }));
  const withoutAppointment = applyRefused(registeredState(), bootstrapBy({ node: 1, attempt: 0 }));

  await assertReason(t, byReplacedNode, "Another bootstrap node was selected");
  await assertReason(t, forOldAttempt, "Another bootstrap node was selected");
  await assertReason(t, withoutAppointment, "Another bootstrap node was selected");
});

Deno.test("a bootstrap is accepted only once", async (t) => {
  const bootstrap = bootstrapBy({ node: 2, attempt: 2 });
  const bootstrapped = applyAccepted(registeredState(), APPOINT_NODE_1, REPLACE_WITH_NODE_2, bootstrap);

  const reason = applyRefused(bootstrapped, bootstrap);

  await assertReason(t, reason, "Another bootstrap node was selected");
});

Deno.test("the bootstrap grants epoch 1 to the bootstrap node", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1, {
    ...bootstrapBy({ node: 1, attempt: 1 }),
    timeline: 2,
  });

  assertEquals(state.phase, { kind: "granted", epoch: 1 });
  // `grantAt(1)` is the record of a grant of epoch 1 to node 1. There was no earlier epoch whose commits it could lack.
  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 2, parent: 0, proof: "none" })]);
  assertEquals(state.history.map(({ kind, to }) => ({ kind, to })), [{ kind: "bootstrap", to: 1 }]);
});

Deno.test("after the bootstrap of three nodes, commits wait for a standby that has yet to be cloned", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1, bootstrapBy({ node: 1, attempt: 1 }));

  // Half of the three nodes that count, rounded down (R6). The rule lists no standby yet.
  const required = 1;
  assertEquals(state.rules, [rule([], required)]);
  assertEquals([...state.members.values()].map((member) => member.counted), [true, true, true]);
});

Deno.test("the adoption of an existing database records the timeline that the node chose", () => {
  const adoption = { ...bootstrapBy({ node: 1, attempt: 1 }), timeline: 8, isAdopted: true };

  const state = applyAccepted(registeredState(), APPOINT_NODE_1, adoption);

  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 8, parent: 0, proof: "none" })]);
  assertEquals(state.history.map(({ timeline, why }) => ({ timeline, why })), [{
    timeline: 8,
    why: { kind: "adopted" },
  }]);
});

// Each command names the phase and epoch that it expects (R10). By default, `attemptCommand()` is for epoch 2, and
// expects epoch 1 to be open.

Deno.test("an attempt begins the next epoch, which has no primary yet", () => {
  const state = applyAccepted(openState(), attemptCommand());

  assertEquals(state.phase.kind, "sealing");
  assertEquals(newestEpoch(state), 2);
  assertEquals(currentPrimary(state), null);
});

Deno.test("an attempt is refused unless it expects the current phase", async (t) => {
  const alreadySealing = applyAccepted(openState(), attemptCommand());

  const afterAnotherAttempt = applyRefused(alreadySealing, attemptCommand({ expected: { kind: "open", epoch: 1 } }));
  const wrongPhase = applyRefused(openState(), attemptCommand({ expected: { kind: "granted", epoch: 1 } }));
  const wrongEpoch = applyRefused(openState(), attemptCommand({ expected: { kind: "open", epoch: 2 } }));

  await assertReason(t, afterAnotherAttempt, "changed concurrently");
  await assertReason(t, wrongPhase, "changed concurrently");
  await assertReason(t, wrongEpoch, "changed concurrently");
});

Deno.test("an attempt is refused unless it is for the next epoch", async (t) => {
  const skipping = applyRefused(openState(), attemptCommand({ epoch: 3 }));
  const repeating = applyRefused(openState(), attemptCommand({ epoch: 1 }));

  await assertReason(t, skipping, "out of sequence");
  await assertReason(t, repeating, "out of sequence");
});

Deno.test("an attempt is refused before the bootstrap", async (t) => {
  const reason = applyRefused(registeredState(), attemptCommand());

  await assertReason(t, reason, "not initialized yet");
});

Deno.test("an attempt retires the rule of an epoch that never opened", () => {
  // A rule is in effect until it is retired (R1), but no commit was acknowledged under rule 2 (R21).
  const state = applyAccepted(grantedState(), attemptCommand({ epoch: 3, expected: { kind: "granted", epoch: 2 } }));

  assertEquals(ruleNumbers(state), [1]);
});

Deno.test("an attempt keeps the rules of epochs that have opened", () => {
  const epoch2Open = grantedState({ phase: { kind: "open", epoch: 2, switchover: null } });

  const afterEpoch1 = applyAccepted(openState(), attemptCommand());
  const afterEpoch2 = applyAccepted(epoch2Open, attemptCommand({ epoch: 3, expected: { kind: "open", epoch: 2 } }));

  assertEquals(afterEpoch1.rules, openState().rules);
  assertEquals(ruleNumbers(afterEpoch2), [1, 2]);
});

// A pause stops only automatic decisions (R33).

Deno.test("an automatic attempt is refused while failover is paused", async (t) => {
  const paused = applyAccepted(openState(), { type: "pause", paused: true });

  const reason = applyRefused(paused, attemptCommand({ attempt: { kind: "automatic" } }));

  await assertReason(t, reason, "Failover is paused");
});

Deno.test("a switchover is accepted while failover is paused", () => {
  const paused = applyAccepted(openState(), { type: "pause", paused: true });

  const state = applyAccepted(paused, attemptCommand({ attempt: { kind: "planned", target: 2 } }));

  assertEquals(state.history.at(-1)?.kind, "switchover");
});

// The seals of a grant must "cover" every rule in effect: the sealed nodes must be sure to have each of its commits
// (R1, R2). By default, `grantCommand()` gives epoch 2 to node 2, with these two seals.

const SEAL_OF_NODE_2 = { ...dataDirOf(2), position: { epoch: 1, lsn: 100 } };
const SEAL_OF_NODE_3 = { ...dataDirOf(3), position: { epoch: 1, lsn: 100 } };

Deno.test("a grant whose seals cover the rule starts the epoch under a second rule", () => {
  const state = applyAccepted(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2, SEAL_OF_NODE_3] }));

  assertEquals(state.phase, { kind: "granted", epoch: 2 });
  assertEquals(ruleNumbers(state), [1, 2]);
  assertEquals(state.rules.map(({ epoch }) => epoch), [1, 2]);
});

Deno.test("a grant is refused while an unsealed standby may have the only copy of a commit", async (t) => {
  const withoutSeals = applyRefused(sealingState(), grantCommand({ sealed: [] }));
  const withoutNode3 = applyRefused(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2] }));

  await assertReason(t, withoutSeals, "Too few nodes are available");
  await assertReason(t, withoutNode3, "Too few nodes are available");
});

Deno.test("a seal without valid WAL, or of another data directory, does not help a grant", async (t) => {
  // A node without valid WAL seals with no position (R11), and a rule names data directories, not nodes (R3).
  for (const uselessSeal of [{ ...SEAL_OF_NODE_3, position: null }, { ...SEAL_OF_NODE_3, incarnation: 31 }]) {
    const reason = applyRefused(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2, uselessSeal] }));

    await assertReason(t, reason, "Too few nodes are available");
  }
});

Deno.test("a grant is refused if it covers the newest rule but not an older one", async (t) => {
  // Under the older rule, a node that has not sealed committed without any standby.
  const olderRule = rule([], 0, { primary: dataDirOf(NON_MEMBER) });
  const state = sealingState({ rules: [olderRule, ...sealingState().rules] });

  const reason = applyRefused(state, grantCommand());

  await assertReason(t, reason, "Too few nodes are available");
});

Deno.test("a grant is refused unless its epoch is sealing", async (t) => {
  const alreadyGranted = applyAccepted(sealingState(), grantCommand());

  const secondGrant = applyRefused(alreadyGranted, grantCommand());
  const whileOpen = applyRefused(openState(), grantCommand());
  const wrongEpoch = applyRefused(sealingState(), grantCommand({ epoch: 3 }));

  await assertReason(t, secondGrant, "has already ended");
  await assertReason(t, whileOpen, "has already ended");
  await assertReason(t, wrongEpoch, "has already ended");
});

Deno.test("a grant to an unregistered data directory is refused", async (t) => {
  const reason = applyRefused(sealingState(), grantCommand({ winner: UNREGISTERED_DATA_DIR }));

  await assertReason(t, reason, "has been replaced");
});

Deno.test("a grant that reuses the timeline of the last epoch is refused", async (t) => {
  // Each epoch needs a timeline of its own (R17).
  const reason = applyRefused(sealingState(), grantCommand({ timeline: grantAt(1).timeline }));

  await assertReason(t, reason, "has already been assigned");
});

Deno.test("a grant to the former primary is recorded as a restart", () => {
  // It may win like any other node, by the end of its WAL (R16).
  const grant = grantCommand({ winner: dataDirOf(1), sealed: [{ ...dataDirOf(1), position: { epoch: 1, lsn: 9 } }] });

  const state = applyAccepted(openState(), attemptCommand(), grant);

  assertEquals(state.history.at(-1)?.kind, "restart");
});

// Only an operator can give up commits (R31), even in the synchronous mode off (R30).

/** An operator allows the attempt to lose commits. */
const FORCE = { type: "force", epoch: 2, target: null, atMs: 1 } as const;
const FORCED_GRANT = grantCommand({ coverage: "forced", sealed: [] });

Deno.test("a forced grant needs an operator's consent, even with asynchronous replication", async (t) => {
  const synchronous = applyRefused(sealingState(), FORCED_GRANT);
  const asynchronous = applyRefused(sealingState({ mode: "off" }), FORCED_GRANT);

  await assertReason(t, synchronous, "No operator has allowed data loss");
  await assertReason(t, asynchronous, "No operator has allowed data loss");
});

Deno.test("a forced grant abandons the rules of earlier epochs", () => {
  const state = applyAccepted(sealingState(), FORCE, FORCED_GRANT);

  assertEquals(state.rules.map(({ epoch }) => epoch), [2]);
});

Deno.test("a forced grant registers the winner's data directory", () => {
  const state = applyAccepted(sealingState(), FORCE, { ...FORCED_GRANT, winner: UNREGISTERED_DATA_DIR });

  assertEquals(state.members.get(2)?.incarnation, UNREGISTERED_DATA_DIR.incarnation);
  assertEquals(state.rules.at(-1)?.primary, UNREGISTERED_DATA_DIR);
});

Deno.test("an ordinary grant to an unregistered data directory is refused even in a forced attempt", async (t) => {
  const forced = applyAccepted(sealingState(), FORCE);

  const reason = applyRefused(forced, grantCommand({ winner: UNREGISTERED_DATA_DIR, sealed: [] }));

  await assertReason(t, reason, "has been replaced");
});

Deno.test("a forced grant to a non-member is refused", async (t) => {
  const forced = applyAccepted(sealingState(), FORCE);

  const reason = applyRefused(forced, grantCommand({ winner: dataDirOf(NON_MEMBER), coverage: "forced" }));

  await assertReason(t, reason, "no longer a cluster member");
});

Deno.test("an attempt can be forced only while its epoch is sealing", async (t) => {
  const whileOpen = applyRefused(openState(), { ...FORCE, target: 3 });
  const wrongEpoch = applyRefused(sealingState(), { ...FORCE, target: 3, epoch: 3 });

  await assertReason(t, whileOpen, "has already ended");
  await assertReason(t, wrongEpoch, "has already ended");
});

Deno.test("an order to fetch WAL from another node is recorded only while its epoch is sealing", async (t) => {
  // Node 2 is to fetch WAL from node 3. The LSN is arbitrary.
  const catchUp = { source: dataDirOf(3), target: dataDirOf(2), epoch: 1, lsn: 7 };
  const order = { type: "catch_up", epoch: 2, catchUp } as const;

  const state = applyAccepted(sealingState(), order);

  assertEquals(state.phase, { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp });

  const whileOpen = applyRefused(openState(), order);

  await assertReason(t, whileOpen, "has already ended");
});

/** Node 2 reports that its new timeline begins at `switchLsn`. */
const PROMOTED = { type: "promoted", epoch: 2, winner: dataDirOf(2), switchLsn: 90, atMs: 3 } as const;
const AWAITING_PROMOTION = applyAccepted(sealingState(), grantCommand());

Deno.test("a promotion records the LSN at which the new timeline begins", () => {
  const state = applyAccepted(AWAITING_PROMOTION, PROMOTED);

  assertEquals(state.grants.at(-1), grantAt(2, { winner: dataDirOf(2), startLsn: PROMOTED.switchLsn }));
});

Deno.test("a promotion is refused unless its epoch is the granted one", async (t) => {
  const oldEpoch = applyRefused(AWAITING_PROMOTION, { ...PROMOTED, epoch: 1 });
  const beforeGrant = applyRefused(sealingState(), PROMOTED);

  await assertReason(t, oldEpoch, "already completed or was superseded");
  await assertReason(t, beforeGrant, "already completed or was superseded");
});

Deno.test("a promotion is refused unless it is the winner's", async (t) => {
  const otherNode = applyRefused(AWAITING_PROMOTION, { ...PROMOTED, winner: dataDirOf(3) });
  const otherDataDir = applyRefused(AWAITING_PROMOTION, { ...PROMOTED, winner: UNREGISTERED_DATA_DIR });

  await assertReason(t, otherNode, "Another node was selected for promotion");
  await assertReason(t, otherDataDir, "Another node was selected for promotion");
});

/** Node 2 opens epoch 2, after its standbys have confirmed a first commit (the "barrier", R20) under rule 2. */
const OPENED = {
  type: "opened",
  epoch: 2,
  winner: dataDirOf(2),
  rule: 2,
  barrierAtMs: 4,
  gapMs: null,
  atMs: 5,
} as const;

Deno.test("an opening retires the rules older than the barrier's", () => {
  const state = applyAccepted(grantedState(), OPENED);

  assertEquals(state.phase, { kind: "open", epoch: 2, switchover: null });
  assertEquals(ruleNumbers(state), [2]);
});

Deno.test("an opening keeps a rule that was proposed after its barrier", () => {
  // This becomes rule 3. It is in effect beside rule 2 until the primary has confirmed it (R18).
  const proposal = { type: "propose_rule", epoch: 2, replaces: 2, standbys: [dataDirOf(3)], required: 1 } as const;

  const state = applyAccepted(grantedState(), proposal, OPENED);

  assertEquals(ruleNumbers(state), [2, 3]);
});

Deno.test("an epoch opens only once", async (t) => {
  const opened = applyAccepted(grantedState(), OPENED);

  const reason = applyRefused(opened, OPENED);

  await assertReason(t, reason, "already completed or was superseded");
});

Deno.test("an opening is refused unless it comes from the promoted winner", async (t) => {
  const beforePromotion = applyRefused(AWAITING_PROMOTION, OPENED);
  const otherDataDir = applyRefused(grantedState(), { ...OPENED, winner: UNREGISTERED_DATA_DIR });

  await assertReason(t, beforePromotion, "the promotion has not completed");
  await assertReason(t, otherDataDir, "Another node was selected for promotion");
});

Deno.test("an opening is refused unless its barrier ran under a rule of its epoch", async (t) => {
  const ruleOfEpoch1 = applyRefused(grantedState(), { ...OPENED, rule: 1 });
  const unknownRule = applyRefused(grantedState(), { ...OPENED, rule: 9 });

  await assertReason(t, ruleOfEpoch1, "configuration 1 is not in effect");
  await assertReason(t, unknownRule, "configuration 9 is not in effect");
});

/** A request to switch over to node 2 (R32). Such requests are numbered from 1. */
const SWITCHOVER = { type: "switchover", epoch: 1, target: 2 } as const;
const CANCEL_SWITCHOVER = { type: "cancel_switchover", epoch: 1, number: 1 } as const;

Deno.test("only one switchover is pending at a time", async (t) => {
  const state = applyAccepted(openState(), SWITCHOVER);

  assertEquals(state.phase, { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } });

  const reason = applyRefused(state, SWITCHOVER);

  await assertReason(t, reason, "already in progress");
});

Deno.test("a switchover is refused unless its epoch is open", async (t) => {
  const wrongEpoch = applyRefused(openState(), { ...SWITCHOVER, epoch: 2 });
  const beforeOpening = applyRefused(grantedState(), { ...SWITCHOVER, epoch: 2 });

  await assertReason(t, wrongEpoch, "The primary has changed");
  await assertReason(t, beforeOpening, "The primary has changed");
});

Deno.test("only the pending switchover can be cancelled", async (t) => {
  const pending = applyAccepted(openState(), SWITCHOVER);

  const wrongNumber = applyRefused(pending, { ...CANCEL_SWITCHOVER, number: 2 });
  const nonePending = applyRefused(openState(), CANCEL_SWITCHOVER);

  await assertReason(t, wrongNumber, "no longer pending");
  await assertReason(t, nonePending, "no longer pending");
});

Deno.test("a switchover after a cancelled one gets the next number", () => {
  const state = applyAccepted(openState(), SWITCHOVER, CANCEL_SWITCHOVER, SWITCHOVER);

  assertEquals(state.lastSwitchover, 2);
});

Deno.test("a standby can enter maintenance", () => {
  const state = applyAccepted(openState(), { type: "maintenance", id: 2, maintenance: true });

  assertEquals(state.members.get(2)?.maintenance, true);
});

Deno.test("the primary cannot enter maintenance", async (t) => {
  const reason = applyRefused(openState(), { type: "maintenance", id: 1, maintenance: true });

  await assertReason(t, reason, "switch over first");
});

/** Epoch 2 has opened and ended. Its primary, node 2, has since lost all the WAL that it wrote. */
const SEALING_EPOCH_3: ClusterState = {
  ...applyAccepted(grantedState(), OPENED),
  phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
};
/** Epoch 3 would continue from epoch 1, although other nodes may have the only copy of epoch 2 (R38). */
const GRANT_THAT_SKIPS_EPOCH_2 = grantCommand({ epoch: 3, parent: 1, timeline: 99 });

Deno.test("a grant is refused if the winner lacks WAL that standbys have flushed", async (t) => {
  const reason = applyRefused(SEALING_EPOCH_3, GRANT_THAT_SKIPS_EPOCH_2);

  await assertReason(t, reason, "missing WAL that standbys had flushed");
});

Deno.test("WAL of an opened epoch that a grant skips counts as lost, so that it is preserved", () => {
  const { startLsn } = present(newestGrant(SEALING_EPOCH_3), "the grant of epoch 2");
  // No flushed position is recorded while commits wait for no standby.
  const withoutFlushed = { ...SEALING_EPOCH_3, flushed: null };

  const state = applyAccepted(withoutFlushed, GRANT_THAT_SKIPS_EPOCH_2);

  assertEquals(holdsLostWal(state, { epoch: 2, lsn: startLsn + 1 }, GRANT_THAT_SKIPS_EPOCH_2.epoch), true);
});

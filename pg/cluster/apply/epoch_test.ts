// Tests the Raft commands that bootstrap the database and change its primary.
//
// An epoch is the term of one primary. It passes through three phases:
// 1. "sealing": an `attempt` has ended the last epoch. Nodes "seal": they stop streaming and report their end of WAL.
// 2. "granted": a `grant` has given the epoch to a "winner", which then reports that it is `promoted`.
// 3. "open": the winner has `opened` to clients.
//
// A sync rule says how many of which standbys must flush a commit. Seals "cover" it if those nodes must have every
// commit. Rules and grants name data directories, which have an "incarnation" number that changes with each clone.
//
// In the fixtures, node 1 is the primary of epoch 1 under rule 1 (one of nodes 2 and 3). Node 2 wins epoch 2, with
// rule 2. `applyRefused()` asserts that a command is refused, and `assertWording()` snapshots the reason.

import { assertEquals } from "@std/assert";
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

const NON_MEMBER = 9;
/** A data directory of node 2 other than the registered one. */
const UNREGISTERED_DATA_DIR = { id: 2, incarnation: 21 };

function ruleNumbers({ rules }: ClusterState): number[] {
  return rules.map(({ number }) => number);
}

// Appointments of the node that creates the database are numbered by `attempt`. `after` names the one to replace.
const APPOINT_NODE_1 = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
const REPLACE_WITH_NODE_2 = { type: "appoint", bootstrapNode: 2, after: 1 } as const;

/** A node's report that it has created the database. */
function bootstrapBy({ node, attempt }: { node: number; attempt: number }): BootstrapDatabaseCommand {
  return bootstrapCommand(node, attempt);
}

Deno.test("an appointment selects the bootstrap node (R34)", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1);

  assertEquals(state.phase, { kind: "bootstrapping", bootstrapNode: 1, attempt: 1 });
});

Deno.test("an appointment replaces another only if it names that one (R34)", async (t) => {
  const appointed = applyAccepted(registeredState(), APPOINT_NODE_1);

  const replaced = applyAccepted(appointed, REPLACE_WITH_NODE_2);

  assertEquals(replaced.phase, { kind: "bootstrapping", bootstrapNode: 2, attempt: 2 });
  await assertWording(t, applyRefused(appointed, { ...REPLACE_WITH_NODE_2, after: 0 }));
});

Deno.test("only a member can be appointed (R34)", async (t) => {
  await assertWording(t, applyRefused(registeredState(), { ...APPOINT_NODE_1, bootstrapNode: NON_MEMBER }));
});

Deno.test("no node is appointed once the database exists (R34)", async (t) => {
  await assertWording(t, applyRefused(openState(), APPOINT_NODE_1));
});

Deno.test("a bootstrap is refused unless it belongs to the current appointment (R34)", async (t) => {
  const replaced = applyAccepted(registeredState(), APPOINT_NODE_1, REPLACE_WITH_NODE_2);

  await assertWording(t, applyRefused(replaced, bootstrapBy({ node: 1, attempt: 1 })));
  await assertWording(t, applyRefused(replaced, bootstrapBy({ node: 2, attempt: 1 })));
  await assertWording(t, applyRefused(registeredState(), bootstrapBy({ node: 1, attempt: 0 })));
});

Deno.test("a bootstrap is accepted only once (R34)", async (t) => {
  const bootstrap = bootstrapBy({ node: 2, attempt: 2 });
  const bootstrapped = applyAccepted(registeredState(), APPOINT_NODE_1, REPLACE_WITH_NODE_2, bootstrap);

  await assertWording(t, applyRefused(bootstrapped, bootstrap));
});

Deno.test("the bootstrap grants epoch 1 to the bootstrap node (R17)", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1, bootstrapBy({ node: 1, attempt: 1 }));

  assertEquals(state.phase, { kind: "granted", epoch: 1 });
  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 2, parent: 0, proof: "none" })]);
  assertEquals(state.history.map(({ kind, to }) => ({ kind, to })), [{ kind: "bootstrap", to: 1 }]);
});

Deno.test("after the bootstrap of three nodes, commits wait for a standby that has yet to be cloned (R6)", () => {
  const state = applyAccepted(registeredState(), APPOINT_NODE_1, bootstrapBy({ node: 1, attempt: 1 }));

  const required = 1;
  assertEquals(state.rules, [rule([], required)]);
  assertEquals([...state.members.values()].map((member) => member.counted), [true, true, true]);
});

Deno.test("the adoption of an existing database records the timeline that the node chose (R17)", () => {
  const adoption = { ...bootstrapBy({ node: 1, attempt: 1 }), timeline: 8, isAdopted: true };

  const state = applyAccepted(registeredState(), APPOINT_NODE_1, adoption);

  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 8, parent: 0, proof: "none" })]);
  assertEquals(state.history.map(({ timeline, why }) => ({ timeline, why })), [{
    timeline: 8,
    why: { kind: "adopted" },
  }]);
});

Deno.test("an attempt begins the next epoch, which has no primary yet (R10)", () => {
  const state = applyAccepted(openState(), attemptCommand());

  assertEquals(state.phase.kind, "sealing");
  assertEquals(newestEpoch(state), 2);
  assertEquals(currentPrimary(state), null);
});

Deno.test("an attempt is refused unless it expects the current phase (R10)", async (t) => {
  const alreadySealing = applyAccepted(openState(), attemptCommand());

  await assertWording(t, applyRefused(alreadySealing, attemptCommand({ expected: { kind: "open", epoch: 1 } })));
  await assertWording(t, applyRefused(openState(), attemptCommand({ expected: { kind: "granted", epoch: 1 } })));
  await assertWording(t, applyRefused(openState(), attemptCommand({ expected: { kind: "open", epoch: 2 } })));
});

Deno.test("an attempt is refused unless it is for the next epoch (R10)", async (t) => {
  await assertWording(t, applyRefused(openState(), attemptCommand({ epoch: 3 })));
  await assertWording(t, applyRefused(openState(), attemptCommand({ epoch: 1 })));
});

Deno.test("an attempt is refused before the bootstrap", async (t) => {
  await assertWording(t, applyRefused(registeredState(), attemptCommand()));
});

Deno.test("an attempt retires the rule of an epoch that never opened (R1, R21)", () => {
  const state = applyAccepted(grantedState(), attemptCommand({ epoch: 3, expected: { kind: "granted", epoch: 2 } }));

  assertEquals(ruleNumbers(state), [1]);
});

Deno.test("an attempt keeps the rules of epochs that have opened (R1)", () => {
  const epoch2Open = grantedState({ phase: { kind: "open", epoch: 2, switchover: null } });

  const afterEpoch1 = applyAccepted(openState(), attemptCommand());
  const afterEpoch2 = applyAccepted(epoch2Open, attemptCommand({ epoch: 3, expected: { kind: "open", epoch: 2 } }));

  assertEquals(afterEpoch1.rules, openState().rules);
  assertEquals(ruleNumbers(afterEpoch2), [1, 2]);
});

Deno.test("an automatic attempt is refused while failover is paused (R33)", async (t) => {
  const paused = applyAccepted(openState(), { type: "pause", paused: true });

  await assertWording(t, applyRefused(paused, attemptCommand({ attempt: { kind: "automatic" } })));
});

Deno.test("a switchover is accepted while failover is paused (R33)", () => {
  const paused = applyAccepted(openState(), { type: "pause", paused: true });

  const state = applyAccepted(paused, attemptCommand({ attempt: { kind: "planned", target: 2 } }));

  assertEquals(state.history.at(-1)?.kind, "switchover");
});

const SEAL_OF_NODE_2 = { ...dataDirOf(2), position: { epoch: 1, lsn: 100 } };
const SEAL_OF_NODE_3 = { ...dataDirOf(3), position: { epoch: 1, lsn: 100 } };

Deno.test("a grant whose seals cover the rule starts the epoch under a second rule (R1, R2)", () => {
  const state = applyAccepted(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2, SEAL_OF_NODE_3] }));

  assertEquals(state.phase, { kind: "granted", epoch: 2 });
  assertEquals(ruleNumbers(state), [1, 2]);
  assertEquals(state.rules.map(({ epoch }) => epoch), [1, 2]);
});

Deno.test("a grant is refused while an unsealed standby may have the only copy of a commit (R2)", async (t) => {
  await assertWording(t, applyRefused(sealingState(), grantCommand({ sealed: [] })));
  await assertWording(t, applyRefused(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2] })));
});

Deno.test("a seal without valid WAL, or of another data directory, does not help a grant (R3, R11)", async (t) => {
  for (const uselessSeal of [{ ...SEAL_OF_NODE_3, position: null }, { ...SEAL_OF_NODE_3, incarnation: 31 }]) {
    await assertWording(t, applyRefused(sealingState(), grantCommand({ sealed: [SEAL_OF_NODE_2, uselessSeal] })));
  }
});

Deno.test("a grant is refused if it covers the newest rule but not an older one (R1, R2)", async (t) => {
  // Under the older rule, a node that has not sealed committed without any standby.
  const olderRule = rule([], 0, { primary: dataDirOf(NON_MEMBER) });
  const state = sealingState({ rules: [olderRule, ...sealingState().rules] });

  await assertWording(t, applyRefused(state, grantCommand()));
});

Deno.test("a grant is refused unless its epoch is sealing (R10)", async (t) => {
  const alreadyGranted = applyAccepted(sealingState(), grantCommand());

  await assertWording(t, applyRefused(alreadyGranted, grantCommand()));
  await assertWording(t, applyRefused(openState(), grantCommand()));
  await assertWording(t, applyRefused(sealingState(), grantCommand({ epoch: 3 })));
});

Deno.test("a grant to an unregistered data directory is refused (R3)", async (t) => {
  await assertWording(t, applyRefused(sealingState(), grantCommand({ winner: UNREGISTERED_DATA_DIR })));
});

Deno.test("a grant that reuses the timeline of the last epoch is refused (R17)", async (t) => {
  await assertWording(t, applyRefused(sealingState(), grantCommand({ timeline: grantAt(1).timeline })));
});

Deno.test("a grant to the former primary is recorded as a restart (R16)", () => {
  const grant = grantCommand({ winner: dataDirOf(1), sealed: [{ ...dataDirOf(1), position: { epoch: 1, lsn: 9 } }] });

  const state = applyAccepted(openState(), attemptCommand(), grant);

  assertEquals(state.history.at(-1)?.kind, "restart");
});

/** An operator allows the attempt to lose commits. */
const FORCE = { type: "force", epoch: 2, target: null, atMs: 1 } as const;
const FORCED_GRANT = grantCommand({ coverage: "forced", sealed: [] });

Deno.test("a forced grant needs an operator's consent, even with asynchronous replication (R30, R31)", async (t) => {
  await assertWording(t, applyRefused(sealingState(), FORCED_GRANT));
  await assertWording(t, applyRefused(sealingState({ mode: "off" }), FORCED_GRANT));
});

Deno.test("a forced grant abandons the rules of earlier epochs (R31)", () => {
  const state = applyAccepted(sealingState(), FORCE, FORCED_GRANT);

  assertEquals(state.rules.map(({ epoch }) => epoch), [2]);
});

Deno.test("a forced grant registers the winner's data directory (R3, R31)", () => {
  const state = applyAccepted(sealingState(), FORCE, { ...FORCED_GRANT, winner: UNREGISTERED_DATA_DIR });

  assertEquals(state.members.get(2)?.incarnation, UNREGISTERED_DATA_DIR.incarnation);
  assertEquals(state.rules.at(-1)?.primary, UNREGISTERED_DATA_DIR);
});

Deno.test("an ordinary grant to an unregistered data directory is refused even in a forced attempt (R3)", async (t) => {
  const forced = applyAccepted(sealingState(), FORCE);

  await assertWording(t, applyRefused(forced, grantCommand({ winner: UNREGISTERED_DATA_DIR, sealed: [] })));
});

Deno.test("a forced grant to a non-member is refused (R31)", async (t) => {
  const forced = applyAccepted(sealingState(), FORCE);

  await assertWording(t, applyRefused(forced, grantCommand({ winner: dataDirOf(NON_MEMBER), coverage: "forced" })));
});

Deno.test("an attempt can be forced only while its epoch is sealing (R10)", async (t) => {
  await assertWording(t, applyRefused(openState(), { ...FORCE, target: 3 }));
  await assertWording(t, applyRefused(sealingState(), { ...FORCE, target: 3, epoch: 3 }));
});

Deno.test("an order to fetch WAL from another node is recorded only while its epoch is sealing (R10)", async (t) => {
  const catchUp = { source: dataDirOf(3), target: dataDirOf(2), epoch: 1, lsn: 7 };
  const order = { type: "catch_up", epoch: 2, catchUp } as const;

  const state = applyAccepted(sealingState(), order);

  assertEquals(state.phase, { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp });
  await assertWording(t, applyRefused(openState(), order));
});

const PROMOTED = { type: "promoted", epoch: 2, winner: dataDirOf(2), switchLsn: 90, atMs: 3 } as const;
const AWAITING_PROMOTION = applyAccepted(sealingState(), grantCommand());

Deno.test("a promotion records the LSN at which the new timeline begins (R17)", () => {
  const state = applyAccepted(AWAITING_PROMOTION, PROMOTED);

  assertEquals(state.grants.at(-1), grantAt(2, { winner: dataDirOf(2), startLsn: PROMOTED.switchLsn }));
});

Deno.test("a promotion is refused unless its epoch is the granted one (R17)", async (t) => {
  await assertWording(t, applyRefused(AWAITING_PROMOTION, { ...PROMOTED, epoch: 1 }));
  await assertWording(t, applyRefused(sealingState(), PROMOTED));
});

Deno.test("a promotion is refused unless it is the winner's (R17)", async (t) => {
  await assertWording(t, applyRefused(AWAITING_PROMOTION, { ...PROMOTED, winner: dataDirOf(3) }));
  await assertWording(t, applyRefused(AWAITING_PROMOTION, { ...PROMOTED, winner: UNREGISTERED_DATA_DIR }));
});

/** Node 2 opens epoch 2, after its standbys have confirmed a first commit (the "barrier") under rule 2. */
const OPENED = {
  type: "opened",
  epoch: 2,
  winner: dataDirOf(2),
  rule: 2,
  barrierAtMs: 4,
  gapMs: null,
  atMs: 5,
} as const;

Deno.test("an opening retires the rules older than the barrier's (R20)", () => {
  const state = applyAccepted(grantedState(), OPENED);

  assertEquals(state.phase, { kind: "open", epoch: 2, switchover: null });
  assertEquals(ruleNumbers(state), [2]);
});

Deno.test("an opening keeps a rule that was proposed after its barrier (R18)", () => {
  const proposal = { type: "propose_rule", epoch: 2, replaces: 2, standbys: [dataDirOf(3)], required: 1 } as const;

  const state = applyAccepted(grantedState(), proposal, OPENED);

  assertEquals(ruleNumbers(state), [2, 3]);
});

Deno.test("an epoch opens only once (R20)", async (t) => {
  const opened = applyAccepted(grantedState(), OPENED);

  await assertWording(t, applyRefused(opened, OPENED));
});

Deno.test("an opening is refused unless it comes from the promoted winner (R20)", async (t) => {
  await assertWording(t, applyRefused(AWAITING_PROMOTION, OPENED));
  await assertWording(t, applyRefused(grantedState(), { ...OPENED, winner: UNREGISTERED_DATA_DIR }));
});

Deno.test("an opening is refused unless its barrier ran under a rule of its epoch (R20)", async (t) => {
  await assertWording(t, applyRefused(grantedState(), { ...OPENED, rule: 1 }));
  await assertWording(t, applyRefused(grantedState(), { ...OPENED, rule: 9 }));
});

const SWITCHOVER = { type: "switchover", epoch: 1, target: 2 } as const;
const CANCEL_SWITCHOVER = { type: "cancel_switchover", epoch: 1, number: 1 } as const;

Deno.test("only one switchover is pending at a time (R32)", async (t) => {
  const state = applyAccepted(openState(), SWITCHOVER);

  assertEquals(state.phase, { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } });
  await assertWording(t, applyRefused(state, SWITCHOVER));
});

Deno.test("a switchover is refused unless its epoch is open (R32)", async (t) => {
  await assertWording(t, applyRefused(openState(), { ...SWITCHOVER, epoch: 2 }));
  await assertWording(t, applyRefused(grantedState(), { ...SWITCHOVER, epoch: 2 }));
});

Deno.test("only the pending switchover can be cancelled (R32)", async (t) => {
  const pending = applyAccepted(openState(), SWITCHOVER);

  await assertWording(t, applyRefused(pending, { ...CANCEL_SWITCHOVER, number: 2 }));
  await assertWording(t, applyRefused(openState(), CANCEL_SWITCHOVER));
});

Deno.test("a switchover after a cancelled one gets the next number (R32)", () => {
  const state = applyAccepted(openState(), SWITCHOVER, CANCEL_SWITCHOVER, SWITCHOVER);

  assertEquals(state.lastSwitchover, 2);
});

Deno.test("a standby can enter maintenance", () => {
  const state = applyAccepted(openState(), { type: "maintenance", id: 2, maintenance: true });

  assertEquals(state.members.get(2)?.maintenance, true);
});

Deno.test("the primary cannot enter maintenance", async (t) => {
  await assertWording(t, applyRefused(openState(), { type: "maintenance", id: 1, maintenance: true }));
});

/** Epoch 2 has opened and ended. Its primary, node 2, has since lost all the WAL that it wrote. */
const SEALING_EPOCH_3: ClusterState = {
  ...applyAccepted(grantedState(), OPENED),
  phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
};
const GRANT_THAT_SKIPS_EPOCH_2 = grantCommand({ epoch: 3, parent: 1, timeline: 99 });

Deno.test("a grant is refused if the winner lacks WAL that standbys have flushed (R38)", async (t) => {
  await assertWording(t, applyRefused(SEALING_EPOCH_3, GRANT_THAT_SKIPS_EPOCH_2));
});

Deno.test("WAL of an opened epoch that a grant skips counts as lost, so that it is preserved (R38)", () => {
  const { startLsn } = present(newestGrant(SEALING_EPOCH_3), "the grant of epoch 2");
  // No flushed position is recorded while commits wait for no standby.
  const withoutFlushed = { ...SEALING_EPOCH_3, flushed: null };

  const state = applyAccepted(withoutFlushed, GRANT_THAT_SKIPS_EPOCH_2);

  assertEquals(holdsLostWal(state, { epoch: 2, lsn: startLsn + 1 }, GRANT_THAT_SKIPS_EPOCH_2.epoch), true);
});

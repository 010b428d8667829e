// Tests the Raft commands that move an epoch through its phases, from bootstrap or attempt to grant and opening.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. `copy(id)`
// identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule.
// `applyRefused()` asserts that a command is refused, and `assertWording()` compares the reason with a snapshot. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { attemptCommand, bootstrapCommand, registeredState } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  applyRefused,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  openState,
  rule,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { AttemptCommand, ClusterCommand } from "../commands.ts";
import { holdsLostWal } from "../lineage.ts";
import { type ClusterState, currentPrimary, newestEpoch, newestGrant } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("one bootstrap node at a time is appointed, by compare-and-set (R34)", async (t) => {
  const first = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
  const state = applyAccepted(registeredState(), first);

  assertEquals(state.phase, { kind: "bootstrapping", bootstrapNode: 1, attempt: 1 });
  await assertWording(t, applyRefused(state, { ...first, bootstrapNode: 2 }));

  const second = applyAccepted(state, { ...first, bootstrapNode: 2, after: 1 });
  assertEquals(second.phase, { kind: "bootstrapping", bootstrapNode: 2, attempt: 2 });
  await assertWording(t, applyRefused(registeredState(), { ...first, bootstrapNode: 9 }));
  await assertWording(t, applyRefused(openState(), first));
});

Deno.test("a bootstrap node that was replaced meanwhile cannot bootstrap (R34)", async (t) => {
  const state = applyAccepted(registeredState(), { type: "appoint", bootstrapNode: 1, after: 0 }, {
    type: "appoint",
    bootstrapNode: 2,
    after: 1,
  });

  await assertWording(t, applyRefused(state, bootstrapCommand(1, 1)));
  await assertWording(t, applyRefused(state, bootstrapCommand(2, 1)));
  await assertWording(t, applyRefused(registeredState(), bootstrapCommand(1, 0)));

  const granted = applyAccepted(state, bootstrapCommand(2, 2));
  await assertWording(t, applyRefused(granted, bootstrapCommand(2, 2)));
});

Deno.test("the bootstrap grants epoch 1 with a sync rule that blocks commits until there is a standby (R6, R17)", () => {
  const state = applyAccepted(
    registeredState(),
    { type: "appoint", bootstrapNode: 1, after: 0 },
    bootstrapCommand(1, 1),
  );

  assertEquals(state.phase, { kind: "granted", epoch: 1 });
  assertEquals(state.rules, [rule([], 1)]);
  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 2, parent: 0, proof: "none" })]);
  assertEquals([...state.members.values()].map((member) => member.counted), [true, true, true]);
  assertEquals(state.history.map(({ kind, to }) => [kind, to]), [["bootstrap", 1]]);
});

Deno.test("an adopted database gets a timeline above all that it knows (R17)", () => {
  const state = applyAccepted(registeredState(), { type: "appoint", bootstrapNode: 1, after: 0 }, {
    ...bootstrapCommand(1, 1),
    timeline: 8,
    isAdopted: true,
  });

  assertEquals(state.grants, [grantAt(1, { promoted: false, timeline: 8, parent: 0, proof: "none" })]);
  assertEquals(state.history.map(({ timeline, why }) => [timeline, why]), [[8, { kind: "adopted" }]]);
});

Deno.test("an attempt is refused unless it names the current phase and the next epoch (R10)", async (t) => {
  const state = applyAccepted(openState(), attemptCommand());
  assertEquals(state.phase.kind, "sealing");
  assertEquals([newestEpoch(state), currentPrimary(state)], [2, null]);
  assertEquals(state.rules, openState().rules);
  await assertWording(t, applyRefused(state, attemptCommand()));

  const refusals: readonly Partial<AttemptCommand>[] = [
    { expected: { kind: "granted", epoch: 1 } },
    { expected: { kind: "open", epoch: 2 } },
    { epoch: 3 },
    { epoch: 1 },
  ];

  for (const patch of refusals) {
    await assertWording(t, applyRefused(openState(), attemptCommand(patch)));
  }

  await assertWording(t, applyRefused(registeredState(), attemptCommand()));
});

Deno.test("an attempt retires the rules of an epoch that never opened, and no others (R1, R21)", () => {
  const rulesAfterAttempt = (state: ClusterState, kind: "granted" | "open"): number[] =>
    applyAccepted(state, attemptCommand({ epoch: 3, expected: { kind, epoch: 2 } })).rules.map(({ number }) => number);
  assertEquals(rulesAfterAttempt(grantedState(), "granted"), [1]);

  const phase = { kind: "open", epoch: 2, switchover: null } as const;
  assertEquals(rulesAfterAttempt(grantedState({ phase }), "open"), [1, 2]);
});

Deno.test("a pause refuses automatic attempts and accepts an operator's (R33)", async (t) => {
  const state = applyAccepted(openState(), { type: "pause", paused: true });
  await assertWording(t, applyRefused(state, attemptCommand()));

  const planned = { kind: "planned", target: 2 } as const;
  const switching = applyAccepted(state, attemptCommand({ attempt: planned }));

  assertEquals(switching.history.at(-1)?.kind, "switchover");
});

Deno.test("a grant is refused while a rule in effect is not covered (R2)", async (t) => {
  const [two, three] = grantCommand().sealed;
  const refusals: readonly ReturnType<typeof grantCommand>["sealed"][] = [
    [],
    two ? [two] : [],
    // A member without valid data, or with another incarnation, does not count (R3, R11).
    two && three ? [two, { ...three, position: null }] : [],
    two && three ? [two, { ...three, incarnation: 31 }] : [],
  ];

  for (const sealed of refusals) {
    const command = grantCommand({ sealed });
    await assertWording(t, applyRefused(sealingState(), command));
  }

  const older = sealingState({ rules: [rule([], 0, { number: 1, primary: copy(9) }), rule([2, 3], 1)] });
  await assertWording(t, applyRefused(older, grantCommand()));

  const state = applyAccepted(sealingState(), grantCommand());
  assertEquals(state.phase, { kind: "granted", epoch: 2 });
  assertEquals(state.rules.map(({ number, epoch }) => [number, epoch]), [[1, 1], [2, 2]]);
});

Deno.test("an epoch is granted only once, to a registered data directory, and with a new timeline (R10, R17)", async (t) => {
  const granted = applyAccepted(sealingState(), grantCommand());
  await assertWording(t, applyRefused(granted, grantCommand()));
  await assertWording(t, applyRefused(openState(), grantCommand()));
  await assertWording(t, applyRefused(sealingState(), grantCommand({ epoch: 3 })));
  await assertWording(t, applyRefused(sealingState(), grantCommand({ winner: copy(2, 21) })));
  await assertWording(t, applyRefused(sealingState(), grantCommand({ timeline: 2 })));
});

Deno.test("only a forced attempt may lose data, even in mode off (R30, R31)", async (t) => {
  const forced = grantCommand({ coverage: "forced", sealed: [] });
  await assertWording(t, applyRefused(sealingState(), forced));
  await assertWording(t, applyRefused(sealingState({ mode: "off" }), forced));

  const forcedGrant = applyAccepted(sealingState(), { type: "force", epoch: 2, target: null, atMs: 1 }, forced);
  // The abandoned rules are no longer in effect.
  assertEquals(forcedGrant.rules.map(({ epoch }) => epoch), [2]);
});

Deno.test("an unregistered data directory wins only if rules are abandoned, and is registered by the grant (R3, R31)", async (t) => {
  const unknown = { winner: copy(2, 21), sealed: [] };
  const force = { type: "force", epoch: 2, target: null, atMs: 1 } as const;
  const forcedGrant = applyAccepted(sealingState(), force, grantCommand({ ...unknown, coverage: "forced" }));

  assertEquals(forcedGrant.members.get(2)?.incarnation, 21);
  assertEquals(forcedGrant.rules.at(-1)?.primary, copy(2, 21));

  const forced = applyAccepted(sealingState(), force);
  await assertWording(t, applyRefused(forced, grantCommand(unknown)));

  const toNonMember = grantCommand({ winner: copy(9), coverage: "forced" });
  await assertWording(t, applyRefused(forced, toNonMember));
});

Deno.test("a grant to the former primary is recorded as a restart (R16)", () => {
  const state = applyAccepted(
    openState(),
    attemptCommand(),
    grantCommand({ winner: copy(1), sealed: [{ ...copy(1), position: { epoch: 1, lsn: 9 } }] }),
  );

  assertEquals(state.history.at(-1)?.kind, "restart");
});

Deno.test("force and catch_up apply only to the attempt that they name (R10)", async (t) => {
  const force = { type: "force", epoch: 2, target: 3, atMs: 1 } as const;
  const catchUp = { source: copy(3), target: copy(2), epoch: 1, lsn: 7 };

  await assertWording(t, applyRefused(openState(), force));
  await assertWording(t, applyRefused(sealingState(), { ...force, epoch: 3 }));
  await assertWording(t, applyRefused(openState(), { type: "catch_up", epoch: 2, catchUp }));

  const state = applyAccepted(sealingState(), { type: "catch_up", epoch: 2, catchUp });
  assertEquals(state.phase, { kind: "sealing", epoch: 2, attempt: { kind: "automatic" }, catchUp });
});

Deno.test("a promotion is accepted from the winner, and records the fork point (R17)", async (t) => {
  const command = { type: "promoted", epoch: 2, winner: copy(2), switchLsn: 90, atMs: 3 } as const;
  const granted = applyAccepted(sealingState(), grantCommand());
  const state = applyAccepted(granted, command);

  assertEquals(state.grants.at(-1), grantAt(2, { winner: copy(2), startLsn: 90 }));
  await assertWording(t, applyRefused(granted, { ...command, epoch: 1 }));
  await assertWording(t, applyRefused(sealingState(), command));

  for (const winner of [copy(3), copy(2, 21)]) {
    await assertWording(t, applyRefused(granted, { ...command, winner }));
  }
});

/** Node 2 opens epoch 2. */
const OPENED = { type: "opened", epoch: 2, winner: copy(2), rule: 2, barrierAtMs: 4, gapMs: null, atMs: 5 } as const;

Deno.test("an epoch opens only after its promotion, and retires the rules older than the barrier's (R20)", async (t) => {
  const command = OPENED;
  const state = applyAccepted(grantedState(), command);

  assertEquals(state.phase, { kind: "open", epoch: 2, switchover: null });
  assertEquals(state.rules.map(({ number }) => number), [2]);
  await assertWording(t, applyRefused(state, command));
  await assertWording(t, applyRefused(applyAccepted(sealingState(), grantCommand()), command));
  await assertWording(t, applyRefused(grantedState(), { ...command, rule: 1 }));
  await assertWording(t, applyRefused(grantedState(), { ...command, rule: 9 }));

  const other = { ...command, winner: copy(2, 21) };
  await assertWording(t, applyRefused(grantedState(), other));
});

Deno.test("an opening keeps a rule that was proposed after its barrier (R18)", () => {
  const state = applyAccepted(grantedState(), {
    type: "propose_rule",
    epoch: 2,
    replaces: 2,
    standbys: [copy(3)],
    required: 1,
  }, OPENED);

  assertEquals(state.rules.map(({ number }) => number), [2, 3]);
});

Deno.test("a switchover is prepared once, in the epoch in which it was requested (R32)", async (t) => {
  const request = { type: "switchover", epoch: 1, target: 2 } as const;
  const state = applyAccepted(openState(), request);

  assertEquals(state.phase, { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } });
  await assertWording(t, applyRefused(state, request));
  await assertWording(t, applyRefused(openState(), { ...request, epoch: 2 }));
  await assertWording(t, applyRefused(grantedState(), { ...request, epoch: 2 }));

  const cancel = { type: "cancel_switchover", epoch: 1, number: 1 } as const;
  await assertWording(t, applyRefused(state, { ...cancel, number: 2 }));
  await assertWording(t, applyRefused(openState(), cancel));

  const again = applyAccepted(state, cancel, request);
  assertEquals(again.lastSwitchover, 2);
});

Deno.test("a primary must switch over before maintenance", async (t) => {
  const startMaintenance = (id: number): ClusterCommand => ({ type: "maintenance", id, maintenance: true });
  await assertWording(t, applyRefused(openState(), startMaintenance(1)));

  const state = applyAccepted(openState(), startMaintenance(2));
  assertEquals(state.members.get(2)?.maintenance, true);
});

Deno.test("a data directory is kept if it has WAL of an epoch that its primary has lost altogether (R38)", async (t) => {
  const opened = applyAccepted(grantedState(), OPENED);
  const { startLsn } = present(newestGrant(opened), "a grant");
  const state: ClusterState = {
    ...opened,
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
  };
  const grant = { ...grantCommand(), epoch: 3, timeline: 99 };

  await assertWording(t, applyRefused(state, grant));

  // No flushed position is recorded while commits wait for no standby.
  const granted = applyAccepted({ ...state, flushed: null }, grant);
  assertEquals(holdsLostWal(granted, { epoch: 2, lsn: startLsn + 1 }, 3), true);
});

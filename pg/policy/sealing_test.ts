// Tests what the Raft leader decides while members seal: to wait, to order a catch-up, or to grant the epoch.
//
// `membersSealedAt()` maps node IDs to their final LSNs. `outcome()` returns the leader's command and the node that it
// selects, or what the leader waits for and null. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and
// 3. `copy(id)` identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync
// rule. `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or
// has been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import {
  applyAccepted,
  copy,
  grantAt,
  member,
  membersById,
  rule,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  report,
  sealedReport,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, type ObservedMembers, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import type { ClusterState } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";

Deno.test("a member in maintenance is granted no epoch, but its data directory counts", () => {
  const state = sealingState({ members: membersById(member(1), member(2, { maintenance: true }), member(3)) });
  assertEquals(outcome(membersSealedAt({ 2: 100, 3: 100 }), state), ["grant", 3]);
});

Deno.test("no epoch is granted until the sealed members cover every sync rule in effect (R2)", () => {
  assertEquals(outcome({}), ["uncovered", null]);
  assertEquals(outcome(membersSealedAt({ 2: 100 })), ["uncovered", null]);
  assertEquals(outcome(membersSealedAt({ 2: 100, 3: 90 })), ["grant", 2]);
  assertEquals(outcome(membersSealedAt({ 1: 100 })), ["grant", 1]);

  const twoState = sealingState({
    rules: [rule([2, 3], 1), rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) })],
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: copy(2) })],
  });
  const sealedInEpoch3 = (id: number): Observation => alive(sealedReport(id, 100, { sealed: 3, pledge: 3 }));

  assertEquals(outcome({ 1: sealedInEpoch3(1) }, twoState), ["uncovered", null]);
  assertEquals(outcome({ 1: sealedInEpoch3(1), 3: sealedInEpoch3(3) }, twoState), ["grant", 1]);
});

Deno.test("a report does not count if it is for another attempt, has no position or names another data directory (R3, R10, R11)", () => {
  const good = membersSealedAt({ 2: 100 });
  const others = [
    sealedReport(3, 90, { sealed: 1 }),
    sealedReport(3, 90, { sealed: 0 }),
    sealedReport(3, 90, { position: null }),
    sealedReport(3, 90, { incarnation: null }),
    sealedReport(3, 90, { incarnation: 31 }),
  ];

  for (const other of others) {
    assertEquals(outcome({ ...good, 3: alive(other) }), ["uncovered", null]);
  }
});

Deno.test("an ineligible member covers and is a source, and the best of the others catches up first (R16)", () => {
  const state = sealingState({ members: membersById(member(1), member(2), member(3, { tags: { nofailover: true } })) });
  const seen = membersSealedAt({ 2: 80, 3: 100 });
  const { command } = decide(state, policyInput(seen));

  assertEquals(command, {
    type: "catch_up",
    epoch: 2,
    catchUp: { source: copy(3), target: copy(2), epoch: 1, lsn: 100 },
  });
  assert(command);

  const catchingUp = applyAccepted(state, command);
  assertEquals(outcome(seen, catchingUp), ["catching_up", null]);
  assertEquals(outcome(membersSealedAt({ 2: 100, 3: 100 }), catchingUp), ["grant", 2]);
});

Deno.test("a failover waits for a read replica's WAL only if a commit may depend on it (R52)", () => {
  const members = membersById(member(1), member(2), member(3), { ...member(4), isReplica: true });
  assertEquals(outcome(membersSealedAt({ 2: 80, 3: 70, 4: 100 }), sealingState({ members })), ["grant", 2]);

  const stillNamed = sealingState({ members, rules: [rule([2, 3, 4], 2)] });
  assertEquals(outcome(membersSealedAt({ 2: 80, 4: 100 }), stillNamed), ["catch_up", 2]);
});

Deno.test("a catch-up keeps its target unless that node goes down (R16)", () => {
  const state = fiveNodes({ 5: { nofailover: true } });
  const first = membersSealedAt({ 2: 80, 3: 70, 4: 60, 5: 100 });
  const { command } = decide(state, policyInput(first));

  assert(command?.type === "catch_up" && command.catchUp?.target.id === 2);

  const catchingUp = applyAccepted(state, command);
  const streaming = { ...membersSealedAt({ 3: 70, 4: 60, 5: 100 }), 2: alive(report(2, { pledge: 2 })) };

  assertEquals(outcome(streaming, catchingUp), ["catching_up", null]);

  const dead = { ...streaming, 2: unheard("gone", 5) };
  assertEquals(outcome(dead, catchingUp), ["catch_up", 3]);
});

Deno.test("a member with another history than the source is no catch-up target: it would have to rewind (R16, R29)", () => {
  const state = sealingState({
    members: membersById(member(1), member(2), member(3, { tags: { nofailover: true } })),
    grants: [grantAt(1), grantAt(2, { winner: copy(2) })],
    rules: [rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) })],
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
  });
  const sealedAt = (id: number, epoch: number, lsn: number): Observation =>
    alive(sealedReport(id, 0, { sealed: 3, position: { epoch, lsn } }));
  const source = { 3: sealedAt(3, 2, 250) };

  assertEquals(outcome({ ...source, 1: sealedAt(1, 1, 101) }, state), ["highest_unreachable", null]);

  const seen = { ...source, 1: sealedAt(1, 1, 100) };
  assertEquals(outcome(seen, state), ["catch_up", 1]);

  const { command } = decide(state, policyInput(seen));
  assert(command?.type === "catch_up");
  assertEquals(command.catchUp?.epoch, 2);
});

Deno.test("a diverged member that covers every rule wins if only an ineligible one has newer WAL (R16, R21)", () => {
  // Node 2 won epoch 2, and was lost before it opened. Node 3 has its WAL, and the old primary has a longer epoch 1.
  const position = (epoch: number, lsn: number) => ({ sealed: 3, position: { epoch, lsn } });
  const seen = { 1: alive(sealedReport(1, 0, position(1, 101))), 3: alive(sealedReport(3, 0, position(2, 250))) };
  const ineligible = [
    member(3, { tags: { nofailover: true } }),
    member(3, { maintenance: true }),
    // Its new clone is not registered yet.
    member(3, { incarnation: 31 }),
  ];

  for (const third of ineligible) {
    const state = sealingState({
      members: membersById(member(1), member(2), third),
      grants: [grantAt(1), grantAt(2, { winner: copy(2) })],
      phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    });

    assertEquals(outcome(seen, state), ["grant", 1]);
  }
});

Deno.test("a catch-up ends with its source, so that its target seals again (R12, R16)", () => {
  const state = applyAccepted(fiveNodes({ 5: { nofailover: true } }), {
    type: "catch_up",
    epoch: 2,
    catchUp: { source: copy(5), target: copy(2), epoch: 1, lsn: 100 },
  });
  const rest = { ...membersSealedAt({ 3: 70, 4: 60 }), 2: alive(report(2, { pledge: 2 })) };
  const down = { ...rest, 5: unheard("gone", 5, sealedReport(5, 100)) };

  assertEquals(outcome(down, state), ["catch_up", null]);

  const silent = { ...rest, 5: unheard("silent", 1000, sealedReport(5, 100)) };
  assertEquals(outcome(silent, state), ["catch_up", null]);

  const sourceAlive = { ...rest, ...membersSealedAt({ 5: 100 }) };
  assertEquals(outcome(sourceAlive, state), ["catching_up", null]);
});

Deno.test("a grant has a sync rule of all counted members, even those that are down, and an unused timeline (R1, R6, R17)", () => {
  const seen = {
    ...membersSealedAt({ 2: 100 }),
    3: alive(sealedReport(3, 90, { timeline: 7 })),
    1: unheard("gone", 5),
  };
  const { command } = decide(sealingState(), policyInput(seen));

  assert(command?.type === "grant");
  assertEquals(command.standbys, [copy(1), copy(3)]);
  assertEquals([command.required, command.timeline], [1, 11]);
  assertEquals([command.parent, command.startLsn], [1, 100]);
  assertEquals(command.coverage, "covered");
});

Deno.test("a granted timeline is above those that a manual promotion could create (R17, T27)", () => {
  const { command } = decide(sealingState(), policyInput(membersSealedAt({ 2: 1, 3: 1 })));
  assert(command?.type === "grant");
  // Manual promotions from epoch 1's timeline, 2, would create timelines 3 and 4.
  assert(command.timeline > 4);
});

Deno.test("of two database nodes the last one is granted the degraded rule, and waits in mode strict (R6, R20)", () => {
  const twoState = (mode: "quorum" | "strict"): ClusterState =>
    sealingState({ mode, members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const ruleOf = (other: ObservedMembers, mode: "quorum" | "strict", phaseMs = 10_000): number[] => {
    const seen = { ...membersSealedAt({ 2: 100 }), ...other };
    const { command } = decide(twoState(mode), policyInput(seen, { phaseMs }));

    assert(command?.type === "grant");

    return [command.required, command.standbys.length];
  };

  // `ruleOf()` returns k and the number of standbys in the granted rule.
  const down = { 1: unheard("gone", 5) };
  assertEquals(ruleOf(down, "quorum"), [0, 0]);
  assertEquals(ruleOf(down, "strict"), [1, 1]);
  assertEquals(ruleOf({ 1: alive(null) }, "quorum"), [1, 1]);
  // Without any report from node 1, the leader keeps it in the rule until failover_timeout has passed.
  assertEquals(ruleOf({}, "quorum", 4999), [1, 1]);
  assertEquals(ruleOf({}, "quorum", 5000), [0, 0]);
});

Deno.test("mode off grants only after the old primary has sealed, however long it is down (R30)", () => {
  const off = sealingState({ mode: "off", rules: [rule([], 0)] });
  const down = { ...membersSealedAt({ 2: 100, 3: 100 }), 1: unheard("gone", 900_000, primaryReport()) };

  assertEquals(outcome(down, off, 900_000), ["uncovered", null]);
  assertEquals(outcome(membersSealedAt({ 1: 100, 2: 100, 3: 100 }), off), ["grant", 1]);
});

Deno.test("a data directory that streamed an epoch without recording it covers it, and is not chosen (R2, R3, R14)", () => {
  const state = sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2)],
    rules: [rule([2, 3], 1, { number: 2, epoch: 2 })],
  });
  const sealed = { pledge: 3, sealed: 3 };
  const withPosition = alive(sealedReport(3, 50, { ...sealed, position: { epoch: 2, lsn: 50 } }));
  const withoutPosition = (followed: number): Observation =>
    alive(sealedReport(2, 0, { ...sealed, position: null, followed }));

  assertEquals(outcome({ 2: withoutPosition(1), 3: withPosition }, state), ["grant", 3]);
  assertEquals(outcome({ 2: withoutPosition(2), 3: withPosition }, state), ["uncovered", null]);
  assertEquals(outcome({ 2: withoutPosition(1) }, state), ["uncovered", null]);
});

Deno.test("a forced grant lists the sync rules that it abandons (R31)", () => {
  const state = applyAccepted(sealingState(), { type: "force", epoch: 2, target: 2, atMs: 0 });
  const { command } = decide(state, policyInput(membersSealedAt({ 2: 100 })));

  assert(command?.type === "grant");
  assertEquals(command.coverage, "forced");
  assertEquals(command.gaveUp, state.rules);

  const covered = decide(state, policyInput(membersSealedAt({ 2: 100, 3: 90 })));
  assert(covered.command?.type === "grant");
  assertEquals(covered.command.coverage, "covered");
});

Deno.test("a forced attempt takes an unregistered clone if it has the most WAL (R3, R31)", () => {
  const clone = alive(sealedReport(2, 100, { incarnation: 21 }));
  const seen = { 2: clone, 3: unheard("gone", 5) };

  assertEquals(outcome(seen), ["uncovered", null]);

  const force = { type: "force", epoch: 2, target: null, atMs: 0 } as const;
  const forced = applyAccepted(sealingState(), force);
  const { command } = decide(forced, policyInput(seen));

  assert(command?.type === "grant");
  assertEquals(command.winner, copy(2, 21));

  // If no rule has to be abandoned, the unregistered clone only serves as a source of WAL.
  const withNode3 = { ...membersSealedAt({ 3: 50 }), 2: clone };
  const known = sealingState({ rules: [rule([copy(3)], 1)] });

  assertEquals(outcome(withNode3, applyAccepted(known, force)), ["catch_up", 3]);
});

Deno.test("a forced attempt gives the live members time to seal (R31)", () => {
  const forced = sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "forced", target: null }, catchUp: null },
  });
  const sealing = { ...membersSealedAt({ 2: 50 }), 3: alive(report(3)) };

  assertEquals(outcome(sealing, forced, 1999), ["awaits_seals", null]);
  assertEquals(outcome(sealing, forced, 2000), ["grant", 2]);

  const down = { ...membersSealedAt({ 2: 50 }), 3: unheard("gone", 5) };
  assertEquals(outcome(down, forced, 0), ["grant", 2]);
});

Deno.test("a switchover waits for its target, and falls back to another standby or the old primary (R32)", () => {
  const state = (target: number | null): ClusterState =>
    sealingState({ phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target }, catchUp: null } });
  const others = membersSealedAt({ 2: 100, 3: 100 });
  const stopping = { ...others, 1: alive(primaryReport()) };

  assertEquals(outcome(stopping, state(3), 0), ["grant", 3]);

  const streaming = { ...membersSealedAt({ 1: 100, 2: 100 }), 3: alive(report(3)) };
  assertEquals(outcome(streaming, state(3), 1999)[1], null);

  const all = membersSealedAt({ 1: 100, 2: 100, 3: 100 });
  assertEquals(outcome(all, state(3), 0), ["grant", 3]);
  assertEquals(outcome(all, state(null), 0), ["grant", 2]);

  // A target that lacks WAL catches up first. If that takes too long, another node wins.
  const lacking = membersSealedAt({ 1: 100, 2: 100, 3: 9 });
  assertEquals(outcome(lacking, state(3), 0), ["catch_up", 3]);
  assertEquals(outcome(lacking, state(3), 8000), ["grant", 2]);
  assertEquals(outcome(membersSealedAt({ 1: 100, 2: 9, 3: 9 }), state(3), 8000), ["grant", 1]);

  const dead = { ...membersSealedAt({ 1: 100, 2: 100 }), 3: unheard("gone", 5) };
  assertEquals(outcome(dead, state(3), 0), ["grant", 2]);
});

Deno.test("a switchover on a starved machine waits for its standbys, although the old primary has sealed first (R32)", () => {
  const slow = {
    1: alive(sealedReport(1, 100, { role: "none", isShutDown: true })),
    2: alive(report(2)),
    3: unheard("silent", 1500, report(3)),
  };

  for (const target of [3, null]) {
    const state = sealingState({
      phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target }, catchUp: null },
    });

    assertEquals(outcome(slow, state, 7999), ["awaits_target", null]);
    assertEquals(outcome(slow, state, 8000), ["grant", 1]);

    const down = { ...slow, 2: unheard("gone", 5, report(2)), 3: unheard("silent", 2000, report(3)) };
    assertEquals(outcome(down, state, 2000), ["grant", 1]);
  }
});

Deno.test("pausing failover blocks an automatic attempt, but not a planned one (R33)", () => {
  const seen = membersSealedAt({ 2: 100, 3: 100 });
  assertEquals(outcome(seen, sealingState({ paused: true })), ["paused", null]);

  const planned = sealingState({
    paused: true,
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target: 3 }, catchUp: null },
  });

  assertEquals(outcome(seen, planned), ["grant", 3]);
});

Deno.test("a member that is leaving or has an unregistered data directory does not win (R3, R18)", () => {
  const leaving = sealingState({ members: membersById(member(1), member(2, { leaving: true }), member(3)) });
  assertEquals(outcome(membersSealedAt({ 2: 100, 3: 100 }), leaving), ["grant", 3]);

  const fresh = { ...membersSealedAt({ 1: 100, 3: 90 }), 2: alive(sealedReport(2, 100, { incarnation: 21 })) };
  const members = membersById(member(1, { tags: { nofailover: true } }), member(2), member(3));

  assertEquals(outcome(fresh, sealingState({ members })), ["catch_up", 3]);
});

Deno.test("the recovery of a site grants nothing before its best data directory has sealed (R48)", () => {
  const attempt = { kind: "forced", target: 3, awaitsTarget: true } as const;
  const state = sealingState({ phase: { kind: "sealing", epoch: 2, attempt, catchUp: null } });

  assertEquals(outcome(membersSealedAt({ 2: 90 }), state), ["best_copy", null]);
  assertEquals(outcome(membersSealedAt({ 2: 90, 3: 100 }), state), ["grant", 3]);
});

Deno.test("a restart does not wait for an old primary that has lost WAL (R38)", () => {
  const state = sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "restart", target: 1 }, catchUp: null },
  });

  assertEquals(outcome(membersSealedAt({ 1: 100, 2: 100, 3: 200 }), state, 100), ["grant", 3]);
});

// Tests which of the sealed members the Raft leader chooses as the next primary.
//
// `membersSealedAt()` maps node IDs to their final LSNs. `outcome()` returns the leader's command and the node that it
// selects, or what the leader waits for and null. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and
// 3, and node 2 wins epoch 2. `copy(id)` identifies a node's data directory (incarnation 10 * id by default). The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { describeWinner } from "../../server/ha/history_messages.ts";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  copy,
  grantAt,
  grantedState,
  member,
  membersById,
  openState,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, sealedReport, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { ClusterState, EpochEndReason, Tags } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("the highest position wins, by epoch first (R14, R16)", () => {
  assertEquals(outcome(membersSealedAt({ 2: 90, 3: 91 })), ["grant", 3]);

  const state = sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: copy(9) })],
  });
  const sealedAt = (id: number, epoch: number, lsn: number): Observation =>
    alive(sealedReport(id, 0, { sealed: 3, position: { epoch, lsn } }));

  assertEquals(outcome({ 2: sealedAt(2, 1, 900), 3: sealedAt(3, 2, 150) }, state), ["grant", 3]);
});

Deno.test("a tie is broken by priority, then for the former primary, then by the lowest ID (R16)", () => {
  const equal = membersSealedAt({ 1: 100, 2: 100, 3: 100 });
  const withTags = (tags: Readonly<Record<number, Partial<Tags>>>): ClusterState =>
    sealingState({ members: membersById(...[1, 2, 3].map((id) => member(id, { tags: tags[id] ?? {} }))) });

  assertEquals(outcome(equal), ["grant", 1]);
  assertEquals(outcome(membersSealedAt({ 2: 100, 3: 100 })), ["grant", 2]);

  const priority = withTags({ 3: { failoverPriority: 200 } });
  assertEquals(outcome(equal, priority), ["grant", 3]);
  assertEquals(outcome(membersSealedAt({ 1: 100, 2: 100, 3: 99 }), priority), ["grant", 1]);

  const nofailover = withTags({ 1: { nofailover: true }, 2: { nofailover: true } });
  assertEquals(outcome(equal, nofailover), ["grant", 3]);
});

Deno.test("a sealed member that has died is waited for only where the others don't cover (R2, R16)", () => {
  const dead = unheard("gone", 50, sealedReport(3, 200));
  assertEquals(outcome({ ...membersSealedAt({ 2: 100 }), 3: dead }), ["highest_unreachable", null]);

  const five = { ...membersSealedAt({ 2: 100, 4: 90, 5: 80 }), 3: dead };
  assertEquals(outcome(five, fiveNodes()), ["grant", 2]);

  const forced = sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "forced", target: null }, catchUp: null },
  });

  assertEquals(outcome({ ...membersSealedAt({ 2: 1 }), 3: dead }, forced), ["grant", 2]);
});

Deno.test("a primary with a persistent failure wins again only if the others don't cover the sync rule (R16)", () => {
  const failedWith = (reason: EpochEndReason): ClusterState => applyAccepted(openState(), attemptCommand({ reason }));
  const all = membersSealedAt({ 1: 200, 2: 90, 3: 100 });

  assertEquals(outcome(all, failedWith("postmaster_exited")), ["grant", 1]);
  assertEquals(outcome(all, failedWith("disk_full")), ["grant", 3]);

  const withoutNode3 = membersSealedAt({ 1: 200, 2: 90 });
  assertEquals(outcome(withoutNode3, failedWith("disk_full")), ["grant", 1]);
});

Deno.test("a failed winner counts toward coverage, but loses a tie (R2, R16)", () => {
  const state = applyAccepted(
    grantedState(),
    attemptCommand({ epoch: 3, expected: { kind: "granted", epoch: 2 }, reason: "takeover_failed" }),
  );
  const seal = (id: number, lsn: number): Observation => alive(sealedReport(id, lsn, { pledge: 3, sealed: 3 }));

  // Node 2 has failed to take over, but is needed to cover the commits that node 1 acknowledged.
  assertEquals(outcome({ 2: seal(2, 100), 3: seal(3, 100) }, state), ["grant", 3]);
  assertEquals(outcome({ 2: seal(2, 100), 3: seal(3, 90) }, state), ["grant", 2]);
});

Deno.test("a failed member is not skipped for one that can never catch up with it (R16, R29)", () => {
  const members = membersById(member(1), member(2), member(3, { incarnation: 31 }));
  const state = applyAccepted(openState({ members }), attemptCommand({ reason: "takeover_failed" }));
  // Node 3 has all WAL but an unregistered data directory, and node 2 has diverged.
  const seen = {
    1: alive(sealedReport(1, 200)),
    2: alive(sealedReport(2, 150, { position: { epoch: 0, lsn: 150 } })),
    3: alive(sealedReport(3, 200)),
  };

  assertEquals(outcome(seen, state), ["grant", 1]);
});

Deno.test("a member with a large replay backlog loses a tie (R13, R16)", () => {
  const endLsn = 1 << 30;
  const seen = {
    2: alive(sealedReport(2, endLsn, { replayLsn: 100 })),
    3: alive(sealedReport(3, endLsn, { replayLsn: endLsn - 100 })),
  };

  assertEquals(outcome(seen), ["grant", 3]);
});

Deno.test("a member that refuses client logins loses a tie", () => {
  const locked = alive(sealedReport(2, 100, { loginsRefused: "a wrong rule" }));
  assertEquals(outcome({ ...membersSealedAt({ 3: 100 }), 2: locked }), ["grant", 3]);
});

Deno.test("a grant says why each other member was not chosen", async (t) => {
  const tags: Readonly<Record<number, Partial<Tags>>> = { 1: { nofailover: true }, 3: { failoverPriority: 200 } };
  const state = sealingState({ members: membersById(...[1, 2, 3].map((id) => member(id, { tags: tags[id] ?? {} }))) });
  const explanationFor = (lsns: Record<number, number>): string => {
    const { command } = decide(state, policyInput(membersSealedAt(lsns), { phaseMs: 10_000 }));
    return command?.type === "grant" ? describeWinner(command.why, (id) => `node ${id}`) : "";
  };

  await assertWording(t, explanationFor({ 1: 100, 2: 100, 3: 100 }));
  await assertWording(t, explanationFor({ 2: 100, 3: 99 }));
});

Deno.test("a member that another one can't connect to loses a tie", () => {
  const cutOff = alive(sealedReport(3, 100, { unreachable: [2] }));
  assertEquals(outcome({ ...membersSealedAt({ 2: 100 }), 3: cutOff }), ["grant", 3]);
});

Deno.test("the history explains why a sealed node with more WAL was no candidate (R16)", async (t) => {
  const state = applyAccepted(openState(), attemptCommand({ reason: "postmaster_hung" }));
  const { command } = decide(state, policyInput(membersSealedAt({ 1: 200, 2: 90, 3: 100 })));

  assert(command?.type === "grant" && command.why?.kind === "highest");
  assertEquals(command.why.others.map(({ id, lacks }) => [id, lacks]), [[1, "just_failed"], [2, "behind"]]);
  await assertWording(t, describeWinner(command.why, (id) => `node${id}`));
});

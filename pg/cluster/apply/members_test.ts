// Tests the Raft commands that register, change and remove the members of the cluster.
//
// In `openState()`, node 1 is the primary, and its "sync rule" lists nodes 2 and 3 as synchronous standbys. A removal
// has three steps: `leave` marks the member, `exclude` disables replication to it, and `forget` deletes it. The member
// must be out of the sync rule before the last two (R18 in docs/internals/rules.md).
//
// `applyAccepted()` applies commands and returns the new state. `applyRefused()` asserts that a command is refused
// without changing the state, and returns the reason.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { attemptCommand, registerCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  applyRefused,
  member,
  membersById,
  openState,
  rule,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { ClusterCommand } from "../commands.ts";
import { EMPTY_STATE } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

/** Asserts that the reason for a refusal contains `part`, and that its whole text matches the snapshot. */
async function assertReason(t: Deno.TestContext, reason: string, part: string): Promise<void> {
  assertStringIncludes(reason, part);
  await assertWording(t, reason);
}

const NON_MEMBER = 9;
/** The sync rule requires one standby, and lists only node 2. */
const RULES_WITHOUT_NODE_3 = [rule([2], 1)];

const LEAVE = { type: "leave", id: 3 } as const;
const EXCLUDE = { type: "exclude", id: 3 } as const;
const FORGET = { type: "forget", id: 3 } as const;
const CANCEL_REMOVAL = { type: "stay", id: 3 } as const;

Deno.test("a member that registers again changes its address, and nothing else", () => {
  const tags = { nofailover: true };
  const before = openState({ members: membersById(member(1, { tags })) });

  const after = applyAccepted(before, { ...registerCommand(1), host: "h1", port: 6000 });

  assertEquals(after.members.get(1), member(1, { host: "h1", port: 6000, tags }));
  assertEquals(after.mode, before.mode);
});

Deno.test("the first member to register sets the synchronous mode", () => {
  const state = applyAccepted(EMPTY_STATE, { ...registerCommand(1), mode: "off" });

  assertEquals(state.mode, "off");
});

Deno.test("a registering member does not override a configured synchronous mode", () => {
  const state = applyAccepted(EMPTY_STATE, { type: "mode", mode: "strict" }, { ...registerCommand(1), mode: "off" });

  assertEquals(state.mode, "strict");
});

Deno.test("a registering member does not change the synchronous mode of an existing database", () => {
  const state = applyAccepted(openState({ mode: "quorum" }), { ...registerCommand(4), mode: "off" });

  assertEquals(state.mode, "quorum");
});

Deno.test("a standby can leave", () => {
  const state = applyAccepted(openState(), LEAVE);

  assertEquals(state.members.get(3)?.leaving, true);
});

Deno.test("the primary cannot leave", async (t) => {
  const reason = applyRefused(openState(), { ...LEAVE, id: 1 });

  await assertReason(t, reason, "The node is the primary");
});

Deno.test("a leaving member that no sync rule lists is excluded, and only once", async (t) => {
  const state = applyAccepted(openState({ rules: RULES_WITHOUT_NODE_3 }), LEAVE, EXCLUDE);

  assertEquals(state.members.get(3)?.excluded, true);

  const secondTime = applyRefused(state, EXCLUDE);

  await assertReason(t, secondTime, "already been disabled");
});

Deno.test("a member that is not leaving cannot be excluded", async (t) => {
  const reason = applyRefused(openState({ rules: [] }), EXCLUDE);

  await assertReason(t, reason, "not being removed");
});

Deno.test("a member cannot be excluded while a sync rule lists it", async (t) => {
  const leaving = applyAccepted(openState(), LEAVE);

  const reason = applyRefused(leaving, EXCLUDE);

  await assertReason(t, reason, "still in the synchronous replication configuration");
});

Deno.test("a member that no sync rule lists is forgotten, and only once", async (t) => {
  const state = applyAccepted(openState({ rules: RULES_WITHOUT_NODE_3 }), FORGET);

  assertEquals([...state.members.keys()], [1, 2]);

  const secondTime = applyRefused(state, FORGET);

  await assertReason(t, secondTime, "not a member");
});

Deno.test("a member cannot be forgotten while a sync rule lists it, even if it is leaving", async (t) => {
  const leaving = applyAccepted(openState(), LEAVE);

  const beforeLeaving = applyRefused(openState(), FORGET);
  const whileLeaving = applyRefused(leaving, FORGET);

  await assertReason(t, beforeLeaving, "still in the synchronous replication configuration");
  await assertReason(t, whileLeaving, "still in the synchronous replication configuration");
});

Deno.test("cancelling a removal restores the state from before it", () => {
  const before = openState({ rules: RULES_WITHOUT_NODE_3 });

  const after = applyAccepted(before, LEAVE, EXCLUDE, CANCEL_REMOVAL);

  assertEquals(after, before);
});

Deno.test("a removal cannot be cancelled once the member has left the Raft group", async (t) => {
  const left = applyAccepted(openState({ rules: RULES_WITHOUT_NODE_3 }), { ...LEAVE, leftGroup: true });

  const reason = applyRefused(left, CANCEL_REMOVAL);

  await assertReason(t, reason, "not a member");
});

/** Node 1 reports WAL that it discarded to rejoin (R29) after the failover to the second primary (`epoch: 2`). */
const DISCARDED_WAL = { type: "gave_up", id: 1, epoch: 2, bytes: 10, commits: 1, mayBeAcknowledged: false } as const;

Deno.test("a failover's history keeps each member's latest report of discarded WAL", () => {
  const failingOver = applyAccepted(openState(), attemptCommand());
  const correction = { ...DISCARDED_WAL, bytes: 20, commits: null };

  const state = applyAccepted(failingOver, DISCARDED_WAL, correction, { ...DISCARDED_WAL, id: 3 });

  assertEquals(state.history.at(-1)?.givenUp, [
    { id: 1, bytes: 20, commits: null, mayBeAcknowledged: false },
    { id: 3, bytes: 10, commits: 1, mayBeAcknowledged: false },
  ]);
});

Deno.test("a report of discarded WAL is refused if its failover is not in the history", async (t) => {
  const reason = applyRefused(openState(), DISCARDED_WAL);

  await assertReason(t, reason, "no longer in the history");
});

Deno.test("commands about a member are refused if it does not exist", async (t) => {
  const id = NON_MEMBER;
  const commands: readonly ClusterCommand[] = [
    { type: "leave", id },
    { type: "exclude", id },
    { type: "count", id },
    { type: "away", id, away: true },
    { type: "tags", id, tags: member(1).tags },
    { type: "maintenance", id, maintenance: true },
    { type: "task", id, kind: "reload", inPlace: false, atMs: 0 },
  ];

  for (const command of commands) {
    const reason = applyRefused(openState(), command);

    await assertReason(t, reason, "not a member");
  }
});

Deno.test("a member that already counts as a synchronous standby is not counted again", async (t) => {
  // All members of `openState()` do.
  const reason = applyRefused(openState(), { type: "count", id: 1 });

  await assertReason(t, reason, "already eligible as a synchronous standby");
});

Deno.test("a member can announce that it is away", () => {
  const state = applyAccepted(openState(), { type: "away", id: 1, away: true });

  assertEquals(state.members.get(1), member(1, { away: true }));
});

Deno.test("a change of one tag keeps the others", () => {
  const state = applyAccepted(
    openState(),
    { type: "tags", id: 3, tags: { failoverPriority: 2, cascadeFrom: 2 } },
    { type: "tags", id: 3, tags: { noloadbalance: true } },
  );

  assertEquals(state.members.get(3), member(3, { tags: { failoverPriority: 2, cascadeFrom: 2, noloadbalance: true } }));
});

// A task is an operator's request to a member. Tasks are numbered across the cluster, and `checkedAfter` is the last
// one that existed at a request's preflight check.

/** A reinit replaces the data of a member with a clone. */
const REINIT = { type: "task", kind: "reinit", inPlace: false, atMs: 5, checkedAfter: 0 } as const;

Deno.test("a reinit is refused if another one was accepted after its preflight check", async (t) => {
  // This becomes task 1, which the second request has not seen.
  const reinitializing = applyAccepted(openState(), { ...REINIT, id: 2 });

  const reason = applyRefused(reinitializing, { ...REINIT, id: 3 });

  await assertReason(t, reason, "reinit of node 2 was requested concurrently");
});

Deno.test("a reinit is accepted if its preflight check has seen the other one", () => {
  const reinitializing = applyAccepted(openState(), { ...REINIT, id: 2 });

  const state = applyAccepted(reinitializing, { ...REINIT, id: 3, checkedAfter: 1 });

  assertEquals(state.members.get(3)?.task?.kind, "reinit");
});

Deno.test("a reload does not invalidate the preflight check of a reinit", () => {
  const reloading = applyAccepted(openState(), { ...REINIT, id: 2, kind: "reload" });

  const state = applyAccepted(reloading, { ...REINIT, id: 3 });

  assertEquals(state.members.get(3)?.task?.kind, "reinit");
});

const RESTART = { type: "task", id: 2, kind: "restart", inPlace: false, atMs: 5 } as const;
const RELOAD = { ...RESTART, kind: "reload" } as const;
const SUCCESS = { done: true, why: "" };

Deno.test("a member's new task replaces its previous one", () => {
  const state = applyAccepted(openState(), RESTART, RELOAD);

  assertEquals(state.members.get(2)?.task, { number: 2, kind: "reload", inPlace: false, atMs: 5, outcome: null });
});

Deno.test("the outcome of the current task is recorded", () => {
  const state = applyAccepted(openState(), RESTART, RELOAD, { type: "fulfil", id: 2, number: 2, outcome: SUCCESS });

  assertEquals(state.members.get(2)?.task?.outcome, SUCCESS);
});

Deno.test("the outcome of a replaced task is refused", async (t) => {
  const state = applyAccepted(openState(), RESTART, RELOAD);

  const reason = applyRefused(state, { type: "fulfil", id: 2, number: 1, outcome: SUCCESS });

  await assertReason(t, reason, "A newer task has replaced this one");
});

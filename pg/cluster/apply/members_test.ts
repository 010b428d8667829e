// Tests the Raft commands that register, change and remove members.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3. `rule(standbys, k)` is a sync rule.
// `applyRefused()` asserts that a command is refused, and `assertWording()` compares the reason with a snapshot. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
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

Deno.test("a member that registers again keeps its data directory and tags", () => {
  const before = openState({ members: membersById(member(1, { tags: { nofailover: true } })) });
  const after = applyAccepted(before, { ...registerCommand(1), port: 6000 });

  assertEquals(after.members.get(1), member(1, { host: "h1", port: 6000, tags: { nofailover: true } }));
  assertEquals(after.mode, "quorum");
});

Deno.test("a registering member sets the synchronous mode only before it is configured or a database exists", () => {
  assertEquals(applyAccepted(EMPTY_STATE, registerCommand(1, "off")).mode, "off");

  const set = applyAccepted(EMPTY_STATE, { type: "mode", mode: "strict" });
  assertEquals(applyAccepted(set, registerCommand(1, "off")).mode, "strict");
  assertEquals(applyAccepted(openState(), registerCommand(4, "off")).mode, "quorum");
});

Deno.test("a member is forgotten only once no sync rule names it (R18)", async (t) => {
  const forget = { type: "forget", id: 3 } as const;
  await assertWording(t, applyRefused(openState(), forget));
  await assertWording(t, applyRefused(openState(), { type: "leave", id: 1 }));
  await assertWording(t, applyRefused(openState(), { type: "leave", id: 9 }));

  const leaving = applyAccepted(openState(), { type: "leave", id: 3 });
  assertEquals(leaving.members.get(3)?.leaving, true);
  await assertWording(t, applyRefused(leaving, forget));

  const released = applyAccepted(openState({ rules: [rule([2], 1)] }), forget);
  assertEquals([...released.members.keys()], [1, 2]);
  await assertWording(t, applyRefused(released, forget));
});

Deno.test("a removal can be cancelled until the member has left the Raft group", async (t) => {
  const state = openState({ rules: [rule([2], 1)] });
  const excluded = applyAccepted(applyAccepted(state, { type: "leave", id: 3 }), { type: "exclude", id: 3 });

  assertEquals(applyAccepted(excluded, { type: "stay", id: 3 }), state);

  const leftGroup = applyAccepted(state, { type: "leave", id: 3, leftGroup: true });
  await assertWording(t, applyRefused(leftGroup, { type: "stay", id: 3 }));
});

Deno.test("a leaving member is excluded once no rule names it (R18)", async (t) => {
  const exclude = { type: "exclude", id: 3 } as const;
  await assertWording(t, applyRefused(openState({ rules: [] }), exclude));

  const leaving = applyAccepted(openState(), { type: "leave", id: 3 });
  await assertWording(t, applyRefused(leaving, exclude));

  const released = applyAccepted({ ...leaving, rules: [rule([2], 1)] }, exclude);
  assertEquals(released.members.get(3)?.excluded, true);
  await assertWording(t, applyRefused(released, exclude));
  await assertWording(t, applyRefused(released, { ...exclude, id: 9 }));
});

Deno.test("discarded WAL is recorded once for each member, in the record of the epoch (R29)", async (t) => {
  const gaveUp = { type: "gave_up", id: 1, epoch: 2, bytes: 10, commits: 1, mayBeAcknowledged: false } as const;
  const state = applyAccepted(openState(), attemptCommand(), gaveUp, {
    ...gaveUp,
    bytes: 20,
    commits: null,
    mayBeAcknowledged: false,
  }, { ...gaveUp, id: 3 });

  assertEquals(state.history.at(-1)?.givenUp, [
    { id: 1, bytes: 20, commits: null, mayBeAcknowledged: false },
    { id: 3, bytes: 10, commits: 1, mayBeAcknowledged: false },
  ]);
  await assertWording(t, applyRefused(openState(), gaveUp));
});

Deno.test("commands about a member are refused if it does not exist", async (t) => {
  const commands: readonly ClusterCommand[] = [
    { type: "count", id: 9 },
    { type: "away", id: 9, away: true },
    { type: "tags", id: 9, tags: member(1).tags },
    { type: "maintenance", id: 9, maintenance: true },
    { type: "task", id: 9, kind: "reload", inPlace: false, atMs: 0 },
  ];

  for (const command of commands) {
    await assertWording(t, applyRefused(openState(), command));
  }

  await assertWording(t, applyRefused(openState(), { type: "count", id: 1 }));

  const away = applyAccepted(openState(), { type: "away", id: 1, away: true });
  assertEquals(away.members.get(1), member(1, { away: true }));
});

Deno.test("a change of one tag keeps the others", () => {
  const state = applyAccepted(
    openState(),
    { type: "tags", id: 3, tags: { failoverPriority: 2, cascadeFrom: 2 } },
    { type: "tags", id: 3, tags: { noloadbalance: true } },
  );

  assertEquals(state.members.get(3), member(3, { tags: { failoverPriority: 2, cascadeFrom: 2, noloadbalance: true } }));
});

Deno.test("a task is refused if another one was accepted after its preflight check", async (t) => {
  const reinit = { type: "task", kind: "reinit", inPlace: false, atMs: 5, checkedAfter: 0 } as const;
  const first = applyAccepted(openState(), { ...reinit, id: 2 });

  await assertWording(t, applyRefused(first, { ...reinit, id: 3 }));

  // It is accepted after a new check, or if the other task is only a reload.
  applyAccepted(first, { ...reinit, id: 3, checkedAfter: 1 });
  applyAccepted(openState(), { ...reinit, id: 2, kind: "reload" }, { ...reinit, id: 3 });
});

Deno.test("a member has one task at a time, and an outcome belongs to its task", async (t) => {
  const task = (kind: "restart" | "reload"): ClusterCommand => ({
    type: "task",
    id: 2,
    kind,
    inPlace: false,
    atMs: 5,
  });
  const outcome = { done: true, why: "" };
  const fulfil = (number: number): ClusterCommand => ({ type: "fulfil", id: 2, number, outcome });
  const requested = applyAccepted(openState(), task("restart"), task("reload"));
  const { task: current } = requested.members.get(2) ?? {};

  assertEquals(current, { number: 2, kind: "reload", inPlace: false, atMs: 5, outcome: null });
  await assertWording(t, applyRefused(requested, fulfil(1)));

  const finished = applyAccepted(requested, fulfil(2));
  assertEquals(finished.members.get(2)?.task?.outcome, outcome);
});

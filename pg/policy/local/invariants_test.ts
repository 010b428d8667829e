// Tests the last check before a node's agent runs a step. Each test gives it an unsafe step, which the planner should
// never produce.
//
// An epoch is the term of one primary, and a grant assigns it to a node. In `openState()`, node 1 is the primary of
// epoch 1. In `grantedState()`, node 2 has the grant of epoch 2. To open is to admit clients. A primary does so only
// after its barrier: a commit that standbys confirm under the newest sync rule (`synchronous_standby_names`).

import { assertStringIncludes, assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/errors.ts";
import { grantedState, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, primaryTestView, testView } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { assertStepIsSafe } from "./invariants.ts";
import { UNGRANTED } from "./local_data.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CLONE = { kind: "clone", epoch: 1, source: 1, lost: null } as const;

/** What node 3 observes as a standby that does not stream. */
const DISCONNECTED = testView(3, { server: cutStandby() });

Deno.test("a node without the grant may not promote", async (t) => {
  const step = { kind: "promote", timeline: 6 } as const;

  const { message } = assertThrows(() => assertStepIsSafe(grantedState(), DISCONNECTED, step), InvariantError);

  assertStringIncludes(message, "promoting without a grant");
  await assertWording(t, message);
});

Deno.test("a node that has promised to follow only a later epoch may not open", async (t) => {
  const view = testView(1, { saved: { pledge: 2 } });

  const { message } = assertThrows(() => assertStepIsSafe(openState(), view, { kind: "open" }), InvariantError);

  assertStringIncludes(message, "opening outside the active epoch");
  await assertWording(t, message);
});

Deno.test("a standby may not open before it streams", async (t) => {
  const { message } = assertThrows(() => assertStepIsSafe(openState(), DISCONNECTED, { kind: "open" }), InvariantError);

  assertStringIncludes(message, "opening before the barrier or the stream");
  await assertWording(t, message);
});

Deno.test("a primary may not announce its opening with the barrier of an older sync rule", async (t) => {
  const passedRule1 = primaryTestView({ barrier: 1 });
  const step = { kind: "announce_opening", epoch: 2, rule: 2 } as const;

  const { message } = assertThrows(() => assertStepIsSafe(grantedState(), passedRule1, step), InvariantError);

  assertStringIncludes(message, "announcing an opening before its barrier");
  await assertWording(t, message);
});

Deno.test("the primary's own node may not rewind", async (t) => {
  const rewind = { kind: "rewind", epoch: 1, source: 1, lost: { sinceLsn: 1, mayBeAcknowledged: false } } as const;

  const { message } = assertThrows(() => assertStepIsSafe(openState(), testView(1), rewind), InvariantError);

  assertStringIncludes(message, "rewinding with an upstream, or without another primary");
  await assertWording(t, message);
});

Deno.test("the primary's own node may not replace its data with a clone", async (t) => {
  const { message } = assertThrows(() => assertStepIsSafe(openState(), testView(1), CLONE), InvariantError);

  assertStringIncludes(message, "replacing data without another primary");
  await assertWording(t, message);
});

Deno.test("data that was promoted by hand may not be deleted before its clone", async (t) => {
  // Such data belongs to no epoch, and may have WAL that no other node has.
  const view = testView(3, { saved: { epoch: UNGRANTED } });
  const deleteAndClone = { ...CLONE, discards: true } as const;

  const { message } = assertThrows(() => assertStepIsSafe(openState(), view, deleteAndClone), InvariantError);

  assertStringIncludes(message, "deleting WAL that no open primary holds");
  await assertWording(t, message);
});

Deno.test("replaced data may not be deleted before its clone streams", async (t) => {
  const step = { kind: "drop_old_data", upstream: 1 } as const;

  const { message } = assertThrows(() => assertStepIsSafe(openState(), DISCONNECTED, step), InvariantError);

  assertStringIncludes(message, "deleting replaced data before its clone streams");
  await assertWording(t, message);
});

// Tests the last check before a node's agent runs a step. Each test gives it an unsafe step, which the planner should
// never produce. The error messages are compared with snapshots.
//
// An epoch is the term of one primary, and a grant assigns it to a node. In `openState()`, node 1 is the primary of
// epoch 1. In `grantedState()`, node 2 has the grant of epoch 2. To open is to admit clients. A primary does so only
// after its barrier: a commit that standbys confirm under the newest sync rule (`synchronous_standby_names`).

import { assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/errors.ts";
import { grantedState, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, primaryTestView, testView } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { assertStepIsSafe } from "./invariants.ts";
import { UNGRANTED } from "./local_data.ts";

const assertWording = wordingOf(import.meta.url);

const CLONE = { kind: "clone", epoch: 1, source: 1, lost: null } as const;

/** What node 3 observes as a standby that does not stream. */
const DISCONNECTED = testView(3, { server: cutStandby() });

/** Asserts that a step is refused, and returns the message. */
function refusalOf(...args: Parameters<typeof assertStepIsSafe>): string {
  return assertThrows(() => assertStepIsSafe(...args), InvariantError).message;
}

Deno.test("a node without the grant may not promote", async (t) => {
  const message = refusalOf(grantedState(), DISCONNECTED, { kind: "promote", timeline: 6 });

  await assertWording(t, message);
});

Deno.test("a node that has promised to follow only a later epoch may not open", async (t) => {
  const view = testView(1, { saved: { pledge: 2 } });

  const message = refusalOf(openState(), view, { kind: "open" });

  await assertWording(t, message);
});

Deno.test("a standby may not open before it streams", async (t) => {
  const message = refusalOf(openState(), DISCONNECTED, { kind: "open" });

  await assertWording(t, message);
});

Deno.test("a primary may not announce its opening with the barrier of an older sync rule", async (t) => {
  const passedRule1 = primaryTestView({ barrier: 1 });

  const message = refusalOf(grantedState(), passedRule1, { kind: "announce_opening", epoch: 2, rule: 2 });

  await assertWording(t, message);
});

Deno.test("the primary's own node may not rewind", async (t) => {
  const rewind = { kind: "rewind", epoch: 1, source: 1, lost: { sinceLsn: 1, mayBeAcknowledged: false } } as const;

  const message = refusalOf(openState(), testView(1), rewind);

  await assertWording(t, message);
});

Deno.test("the primary's own node may not replace its data with a clone", async (t) => {
  const message = refusalOf(openState(), testView(1), CLONE);

  await assertWording(t, message);
});

Deno.test("data that was promoted by hand may not be deleted before its clone", async (t) => {
  const view = testView(3, { saved: { epoch: UNGRANTED } });

  const message = refusalOf(openState(), view, { ...CLONE, discards: true });

  await assertWording(t, message);
});

Deno.test("replaced data may not be deleted before its clone streams", async (t) => {
  const message = refusalOf(openState(), DISCONNECTED, { kind: "drop_old_data", upstream: 1 });

  await assertWording(t, message);
});

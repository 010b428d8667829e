// Tests the last check before an agent runs a step. Each row is an unsafe step that the planner should never produce.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/errors.ts";
import { grantedState, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, primaryTestView, testView } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { assertStepIsSafe } from "./invariants.ts";

const assertWording = wordingOf(import.meta.url);

const CLONE = { kind: "clone", epoch: 1, source: 1, lost: null } as const;
const REWIND = { ...CLONE, kind: "rewind", lost: { sinceLsn: 1, mayBeAcknowledged: false } } as const;
const DISCONNECTED = testView(3, { server: cutStandby() });

for (
  const [violation, state, view, step] of [
    ["promoting without a grant", grantedState(), DISCONNECTED, { kind: "promote", timeline: 6 }],
    ["opening outside the active epoch", openState(), testView(1, { saved: { pledge: 2 } }), { kind: "open" }],
    ["opening before the barrier or the stream", openState(), DISCONNECTED, { kind: "open" }],
    ["announcing an opening before its barrier", grantedState(), primaryTestView({ barrier: 1 }), {
      kind: "announce_opening",
      epoch: 2,
      rule: 2,
    }],
    ["rewinding with an upstream, or without another primary", openState(), testView(1), REWIND],
    ["replacing data without another primary", openState(), testView(1), CLONE],
    ["deleting WAL that no open primary holds", openState(), testView(3, { saved: { epoch: -1 } }), {
      ...CLONE,
      discards: true,
    }],
    ["deleting replaced data before its clone streams", openState(), DISCONNECTED, {
      kind: "drop_old_data",
      upstream: 1,
    }],
  ] as const
) {
  Deno.test(`an invariant prevents ${violation}`, async (t) => {
    await assertWording(t, assertThrows(() => assertStepIsSafe(state, view, step), InvariantError).message);
  });
}

// Tests when a clone or rewind without progress is aborted. The third argument of `isJobStale()` is the time without
// progress in milliseconds.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. The protocol's
// terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { grantedState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { isJobStale } from "./stale_job.ts";

Deno.test("a stalled clone or rewind is aborted after 10 s if its source is outdated or in doubt", () => {
  const clone = { kind: "clone", epoch: 1 } as const;
  const inEpoch2 = grantedState();

  assertEquals(isJobStale(inEpoch2, clone, 10_000), true);
  assertEquals(isJobStale(inEpoch2, clone, 9_999), false);
  assertEquals(isJobStale(inEpoch2, { ...clone, kind: "rewind" }, 10_000), true);

  // A job of the current epoch is aborted this early only if its source is in doubt.
  assertEquals(isJobStale(inEpoch2, { ...clone, epoch: 2 }, 60_000), false);
  assertEquals(isJobStale(inEpoch2, { ...clone, epoch: 2 }, 10_000, { isDoubted: true }), true);
  assertEquals(isJobStale(inEpoch2, { ...clone, epoch: 2 }, 9_999, { isDoubted: true }), false);

  // There is no newer primary yet, and an adoption has no source.
  assertEquals(isJobStale(sealingState(), clone, 60_000), false);

  const adopting = { kind: "adopt", epoch: 0 } as const;
  assertEquals(isJobStale(inEpoch2, adopting, 60_000), false);
});

Deno.test("a rewind from the current primary is aborted after an hour without progress", () => {
  const rewind = { kind: "rewind", epoch: 2 } as const;
  assertEquals([3_599_999, 3_600_000].map((ms) => isJobStale(grantedState(), rewind, ms)), [false, true]);
});

import { assertEquals } from "@std/assert";
import { grantedState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { isJobStale } from "./stale_job.ts";

Deno.test("a stalled copy job is aborted once there is a newer primary, and no sooner", () => {
  const clone = { kind: "clone", epoch: 1 } as const;
  const next = grantedState();
  assertEquals(isJobStale(next, clone, 10_000), true);
  assertEquals(isJobStale(next, clone, 9_999), false);
  assertEquals(isJobStale(next, { ...clone, kind: "rewind" }, 10_000), true);
  assertEquals(isJobStale(next, { ...clone, epoch: 2 }, 60_000), false);
  assertEquals(isJobStale(next, { ...clone, epoch: 2 }, 10_000, { isDoubted: true }), true);
  assertEquals(isJobStale(next, { ...clone, epoch: 2 }, 9_999, { isDoubted: true }), false);
  assertEquals(isJobStale(sealingState(), clone, 60_000), false);
  const adopting = { kind: "adopt", epoch: 0 } as const;
  assertEquals(isJobStale(next, adopting, 60_000), false);
});

Deno.test("a rewind from the current primary is aborted after an hour without progress", () => {
  const rewind = { kind: "rewind", epoch: 2 } as const;
  assertEquals([3_599_999, 3_600_000].map((ms) => isJobStale(grantedState(), rewind, ms)), [false, true]);
});

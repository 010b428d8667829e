import { assertEquals } from "@std/assert";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { standby } from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { Context } from "../core/context.ts";
import { Interruptions } from "./interruptions.ts";

/** For how long neither reports nor WAL have arrived, at one observation per second. */
const OUTAGE = [0, 1000, 2000, 3000, 4000];

function countAfter(silencesMs: readonly number[], { hasLeader = true, isWalFlowing = false } = {}): number {
  const now = { ms: 0, silentMs: 0 };
  const interruptions = new Interruptions({
    get nowMs(): number {
      return now.ms;
    },
    options: { electionTimeoutMs: 1000 },
    state: openState(),
    ports: { hasLeader: () => hasLeader, silentMsOf: () => now.silentMs },
  } as unknown as Context);
  const reports = silencesMs.map((silentMs) => {
    Object.assign(now, { ms: now.ms + 1000, silentMs });
    return interruptions.observe(standby({ silentMs: isWalFlowing ? 0 : silentMs }));
  });
  return reports.at(-1)?.interruptions?.count ?? 0;
}

Deno.test("each silence of the primary counts once, and for a minute", () => {
  assertEquals(countAfter([0, 1000, 0, 1000]), 0);
  assertEquals(countAfter(OUTAGE), 1);
  assertEquals(countAfter([...OUTAGE, ...OUTAGE, ...OUTAGE]), 3);
  assertEquals(countAfter([...OUTAGE, ...OUTAGE, ...Array(55).fill(0)]), 1);
});

Deno.test("a silence does not count on a node without a leader, or while WAL arrives", () => {
  assertEquals(countAfter(OUTAGE, { hasLeader: false }), 0);
  assertEquals(countAfter(OUTAGE, { isWalFlowing: true }), 0);
});

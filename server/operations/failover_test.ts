// Tests how maximum_lag_on_failover limits a forced failover (R30). Node 1 is the primary of epoch 1, where an epoch is
// the tenure of one primary. An observation is what the Raft leader knows of a node: its last report, and whether it
// still responds.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { AgentReport, Observation } from "../../pg/policy/mod.ts";
import { openState, rule } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyLagIsTooHigh } from "./failover.ts";

const assertWording = wordingOf(import.meta.url);

const MAX_LAG_BYTES = 1000;
const STANDBY_LSN = 100;
const FAR_AHEAD_LSN = 9000;

/** A node that has not responded for a minute. */
function unreachable(lastReport: AgentReport | null): Observation {
  return unheard("silent", 60_000, lastReport);
}

/** Why a forced failover is refused, or null. Node 2 is at `STANDBY_LSN`. Node 3 has more WAL, but is unreachable. */
function refusalFor(primary: Observation, mode: "off" | "quorum" = "off"): string | null {
  const cluster = { synchronousMode: mode, maximumLagBytes: MAX_LAG_BYTES, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
  const config = { version: 1, cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 };
  const noSynchronousStandby = rule([], 0);
  const state = openState({ mode, rules: [noSynchronousStandby], configs: [config] });
  const { observations } = policyInput({
    1: primary,
    2: alive(report(2, { position: { epoch: 1, lsn: STANDBY_LSN } })),
    3: unreachable(report(3, { position: { epoch: 1, lsn: FAR_AHEAD_LSN } })),
  });
  return whyLagIsTooHigh(state, observations);
}

/** Asserts that a failover is refused in the recorded words, which must say how to override the refusal. */
async function assertRefused(t: Deno.TestContext, refusal: string | null): Promise<void> {
  assert(refusal !== null);
  assertStringIncludes(refusal, "--ignore-lag");
  await assertWording(t, refusal);
}

Deno.test("whyLagIsTooHigh() allows a lag at the limit", () => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN + MAX_LAG_BYTES }));

  assertEquals(refusalFor(primary), null);
});

Deno.test("whyLagIsTooHigh() refuses a lag above the limit", async (t) => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN + MAX_LAG_BYTES + 1 }));

  await assertRefused(t, refusalFor(primary));
});

Deno.test("whyLagIsTooHigh() refuses if the primary's last report is of an earlier epoch", async (t) => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN, epoch: 0 }));

  await assertRefused(t, refusalFor(primary));
});

Deno.test("whyLagIsTooHigh() refuses if the primary has never reported", async (t) => {
  const primary = unreachable(null);

  await assertRefused(t, refusalFor(primary));
});

Deno.test("whyLagIsTooHigh() allows any lag while the primary responds", () => {
  const primary = alive(primaryReport({ flushLsn: FAR_AHEAD_LSN }));

  assertEquals(refusalFor(primary), null);
});

Deno.test("whyLagIsTooHigh() allows any lag with synchronous replication", () => {
  const primary = unreachable(primaryReport({ flushLsn: FAR_AHEAD_LSN }));

  assertEquals(refusalFor(primary, "quorum"), null);
});

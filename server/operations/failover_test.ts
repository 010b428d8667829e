// Tests how maximum_lag_on_failover limits a forced failover. Rule R30 in docs/internals/rules.md applies it only with
// synchronous replication off, when the primary acknowledges commits alone.
//
// Node 1 is the primary of epoch 1, where an epoch is the tenure of one primary. An observation is what the Raft leader
// knows of a node: its last report, and whether it still responds.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { AgentReport, Observation, Observations } from "../../pg/policy/mod.ts";
import { openState, rule } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyLagIsTooHigh } from "./failover.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const MAX_LAG_BYTES = 1000;
const STANDBY_LSN = 100;
const FAR_AHEAD_LSN = 9000;

/** A node that has not responded for a minute. */
function unreachable(lastReport: AgentReport | null): Observation {
  return unheard("silent", 60_000, lastReport);
}

/** A cluster whose maximum_lag_on_failover is `MAX_LAG_BYTES`. */
function clusterWith({ synchronousMode }: { synchronousMode: "off" | "quorum" }): ClusterState {
  const cluster = { synchronousMode, maximumLagBytes: MAX_LAG_BYTES, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
  const config = { version: 1, cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 };
  const noSynchronousStandby = rule([], 0);
  return openState({ mode: synchronousMode, rules: [noSynchronousStandby], configs: [config] });
}

/** Adds the standbys. Node 2 is at `STANDBY_LSN`. Node 3 has more WAL, but does not count, since it is unreachable. */
function withStandbys(primary: Observation): Observations {
  const { observations } = policyInput({
    1: primary,
    2: alive(report(2, { position: { epoch: 1, lsn: STANDBY_LSN } })),
    3: unreachable(report(3, { position: { epoch: 1, lsn: FAR_AHEAD_LSN } })),
  });
  return observations;
}

/** Asserts that a failover is refused for this reason, with a hint on how to override the refusal. */
async function assertRefused(t: Deno.TestContext, refusal: string | null, reason: string): Promise<void> {
  assert(refusal !== null);
  assertStringIncludes(refusal, reason);
  assertStringIncludes(refusal, "--ignore-lag");
  await assertWording(t, refusal);
}

Deno.test("whyLagIsTooHigh() allows a lag at the limit", () => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN + MAX_LAG_BYTES }));

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "off" }), withStandbys(primary));

  assertEquals(refusal, null);
});

Deno.test("whyLagIsTooHigh() refuses a lag above the limit", async (t) => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN + MAX_LAG_BYTES + 1 }));

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "off" }), withStandbys(primary));

  await assertRefused(t, refusal, `${MAX_LAG_BYTES + 1} B behind`);
});

Deno.test("whyLagIsTooHigh() refuses if the primary's last report is of an earlier epoch", async (t) => {
  const primary = unreachable(primaryReport({ flushLsn: STANDBY_LSN, epoch: 0 }));

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "off" }), withStandbys(primary));

  await assertRefused(t, refusal, "The replication lag is unknown");
});

Deno.test("whyLagIsTooHigh() refuses if the primary has never reported", async (t) => {
  const primary = unreachable(null);

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "off" }), withStandbys(primary));

  await assertRefused(t, refusal, "The replication lag is unknown");
});

Deno.test("whyLagIsTooHigh() allows any lag while the primary responds", () => {
  const primary = alive(primaryReport({ flushLsn: FAR_AHEAD_LSN }));

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "off" }), withStandbys(primary));

  assertEquals(refusal, null);
});

Deno.test("whyLagIsTooHigh() allows any lag with synchronous replication", () => {
  const primary = unreachable(primaryReport({ flushLsn: FAR_AHEAD_LSN }));

  const refusal = whyLagIsTooHigh(clusterWith({ synchronousMode: "quorum" }), withStandbys(primary));

  assertEquals(refusal, null);
});

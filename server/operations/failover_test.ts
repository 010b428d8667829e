import { assertEquals, assertStringIncludes } from "@std/assert";
import type { Observation } from "../../pg/policy/mod.ts";
import { openState, rule } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyLagIsTooHigh } from "./failover.ts";

const assertWording = wordingOf(import.meta.url);

/** A primary that has been unreachable for a minute, and whose last report had this flush position. */
function lostPrimaryAt(flushLsn: number, epoch = 1): Observation {
  return unheard("silent", 60_000, primaryReport({ flushLsn, epoch }));
}

Deno.test("maximum_lag_on_failover limits a forced failover in synchronous mode off (R30)", async (t) => {
  // The reachable standby, node 2, is at LSN 100, and the limit is 1000 bytes.
  const cases = [
    ["at the limit", "off", lostPrimaryAt(1100), false],
    ["above the limit", "off", lostPrimaryAt(1101), true],
    ["a report of an earlier epoch", "off", lostPrimaryAt(100, 0), true],
    ["no report", "off", unheard("silent", 60_000), true],
    ["a live primary", "off", alive(primaryReport({ flushLsn: 9000 })), false],
    ["mode quorum", "quorum", lostPrimaryAt(9000), false],
  ] as const;

  const messages: Record<string, string> = {};
  for (const [name, mode, primary, isRefused] of cases) {
    const cluster = { synchronousMode: mode, maximumLagBytes: 1000, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
    const config = { version: 1, cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 };
    const state = openState({ mode, rules: [rule([], 0)], configs: [config] });
    // Node 3 has more WAL, but cannot be promoted.
    const unreachable = unheard("silent", 60_000, report(3, { position: { epoch: 1, lsn: 9000 } }));
    const { observations } = policyInput({ 1: primary, 2: alive(report(2)), 3: unreachable });

    const why = whyLagIsTooHigh(state, observations);
    assertEquals(why !== null, isRefused, name);
    if (why === null) continue;
    assertStringIncludes(why, "--ignore-lag");
    messages[name] = why;
  }
  await assertWording(t, messages);
});

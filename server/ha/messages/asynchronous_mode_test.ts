import { assertMatch } from "@std/assert";
import type { Observation } from "../../../pg/policy/mod.ts";
import { openState, rule } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { whyLagIsTooHigh } from "./asynchronous_mode.ts";

function lostAt(flushLsn: number, epoch = 1): Observation {
  return unheard("silent", 60_000, primaryReport({ flushLsn, epoch }));
}

Deno.test("maximum_lag_on_failover bounds a forced failover in mode off (R30)", () => {
  const cases = [
    ["off", lostAt(1100), /^allowed$/],
    ["off", lostAt(1101), /exceeds maximum_lag_on_failover.*--ignore-lag/],
    ["off", lostAt(100, 0), /lag is unknown.*--ignore-lag/],
    ["off", unheard("silent", 60_000), /lag is unknown/],
    ["off", alive(primaryReport({ flushLsn: 9000 })), /^allowed$/],
    ["quorum", lostAt(9000), /^allowed$/],
  ] as const;
  for (const [mode, primary, expected] of cases) {
    const cluster = { synchronousMode: mode, maximumLagBytes: 1000, failoverTimeoutMs: 5000, kvQuotaBytes: 0 };
    const config = { version: 1, cluster, parameters: {}, hba: [], author: "", comment: "", atMs: 0 };
    const state = openState({ mode, rules: [rule([], 0)], configs: [config] });
    const unreachable = unheard("silent", 60_000, report(3, { position: { epoch: 1, lsn: 9000 } }));
    const { observations } = policyInput({ 1: primary, 2: alive(report(2)), 3: unreachable });
    assertMatch(whyLagIsTooHigh(state, observations) ?? "allowed", expected);
  }
});

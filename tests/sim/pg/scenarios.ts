import { createScenarioCluster, finishScenario, type SimScenario } from "./scenario_cluster.ts";
import { BARRIER_SCENARIOS } from "./scenarios_barrier.ts";
import { CLAIM_SCENARIOS } from "./scenarios_claims.ts";
import { FAILOVER_SCENARIOS } from "./scenarios_failover.ts";
import { FAILURE_DOMAINS_SCENARIOS } from "./scenarios_failure_domains.ts";
import { OPERATORS_SCENARIOS } from "./scenarios_operators.ts";
import { REJOIN_SCENARIOS } from "./scenarios_rejoin.ts";
import { SERVER_FAULTS_SCENARIOS } from "./scenarios_server_faults.ts";
import { SYNC_RULES_SCENARIOS } from "./scenarios_sync_rules.ts";
import { UNUSABLE_DATA_SCENARIOS } from "./scenarios_unusable_data.ts";

/** Each scenario runs with several seeds, because random delays determine the interleaving. */
const SEEDS_EACH = 6;

/** The scripted events for the rules in docs/internals/rules.md. The invariants in checks.ts judge each of them. */
export const SCENARIOS: readonly SimScenario[] = [
  ...FAILOVER_SCENARIOS,
  ...SYNC_RULES_SCENARIOS,
  ...BARRIER_SCENARIOS,
  ...OPERATORS_SCENARIOS,
  ...UNUSABLE_DATA_SCENARIOS,
  ...SERVER_FAULTS_SCENARIOS,
  ...FAILURE_DOMAINS_SCENARIOS,
  ...CLAIM_SCENARIOS,
  ...REJOIN_SCENARIOS,
];

/**
 * Runs a scenario, heals the cluster and checks all invariants.
 *
 * @param trace Receives the trace lines.
 * @throws {Violation} When an invariant is violated.
 */
export async function runScenario(
  { shape, play }: SimScenario,
  trace: ((line: string) => void) | null = null,
): Promise<void> {
  for (let seed = 1; seed <= SEEDS_EACH; seed++) {
    const cluster = await createScenarioCluster(seed, shape, trace);
    await play(cluster, seed);
    await finishScenario(cluster);
  }
}

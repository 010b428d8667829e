/**
 * Which test files run at which level. The gate runs all of them.
 *
 * @module
 */

/** What a test needs, as its folder says. */
export type Requirement = "nothing" | "postgres" | "cluster";

/** The cluster tests that `.ci/run` adds to the smoke tests, slowest first. */
export const CI_CLUSTER_TESTS: readonly string[] = [
  "tests/cluster/router/router_test.ts",
  "tests/cluster/failover/failover_test.ts",
  "tests/cluster/sql/functions_test.ts",
  "tests/cluster/backup/backup_test.ts",
  "tests/cluster/operator/operator_test.ts",
  "tests/cluster/router/standalone_test.ts",
  "tests/cluster/failover/witness_test.ts",
  "tests/cluster/setup/bundle_test.ts",
  "tests/cluster/setup/certificates_test.ts",
  "tests/cluster/setup/idle_test.ts",
  "tests/cluster/setup/init_test.ts",
  "tests/cluster/setup/root_test.ts",
  "tests/cluster/setup/start_test.ts",
  "tests/cluster/nodes/cluster_test.ts",
  "tests/cluster/nodes/membership_test.ts",
  "tests/cluster/nodes/peer_port_test.ts",
  "tests/cluster/nodes/recover_test.ts",
  "tests/cluster/nodes/removed_test.ts",
  "tests/cluster/nodes/requests_test.ts",
  "tests/cluster/nodes/serve_user_test.ts",
  "tests/cluster/nodes/signals_test.ts",
  "tests/cluster/nodes/tls_check_test.ts",
  "tests/cluster/nodes/tls_wire_test.ts",
  "tests/cluster/nodes/tokens_test.ts",
  "tests/cluster/nodes/unauthenticated_test.ts",
  "tests/fuzz/fuzz_test.ts",
  "tests/fuzz/steps_test.ts",
];

/**
 * `deno task test` runs no other job beside these; the gate has a list of its own. The router's test moves dozens of
 * sessions at once, within timeouts that no setting can extend.
 */
export const EXCLUSIVE_TESTS: readonly string[] = ["tests/cluster/router/router_test.ts"];

export function requirementOf(file: string): Requirement {
  if (file.startsWith("tests/postgres/")) return "postgres";
  return /^tests\/(?:cluster|install|fuzz)\//.test(file) ? "cluster" : "nothing";
}

/** Whether `deno task test` runs a file: unit tests, short simulations, and each feature's smoke test. */
export function runsByDefault(file: string): boolean {
  return requirementOf(file) === "nothing" || file.endsWith("/smoke_test.ts");
}

/** Whether `deno task test --extended` runs a file. `.ci/run` calls both commands. */
export function isExtended(file: string): boolean {
  return requirementOf(file) === "postgres" || CI_CLUSTER_TESTS.includes(file);
}

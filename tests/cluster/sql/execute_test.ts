import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { EXECUTE_STEPS } from "./execute.ts";
import { TRUST_STEPS } from "./execute_trust.ts";

Deno.test("replicated SQL", (t) =>
  withSqlCluster(
    { flags: LONG_TIMEOUT_FLAGS, parameters: { log_statement: "all" } },
    (cluster) => runSteps(t, cluster, [...TRUST_STEPS, ...EXECUTE_STEPS]),
  ));

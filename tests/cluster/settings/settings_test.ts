// Tests `pgraft ctl`, the health checks and the cluster's configuration with real PostgreSQL servers. Starting a
// cluster is slow, so the steps of four files share one of three nodes, and run in order until the first failure.

import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { runCommandSteps } from "./commands.ts";
import { runHealthCheckSteps } from "./haproxy.ts";
import { runHbaSteps } from "./hba.ts";
import { runParameterSteps } from "./parameters.ts";

Deno.test("cluster configuration:", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    await runCommandSteps(t, cluster);
    await runHealthCheckSteps(t, cluster);
    await runParameterSteps(t, cluster);
    await runHbaSteps(t, cluster);
  }));

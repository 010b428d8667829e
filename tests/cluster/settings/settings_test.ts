// Tests `pgraft ctl`, the health checks and the cluster's configuration with real PostgreSQL servers. Starting a
// cluster is slow, so the steps of four files share one of three nodes, and run in order until the first failure.

import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { runCommandSteps } from "./commands.ts";
import { runHealthCheckSteps } from "./haproxy.ts";
import { runHbaSteps } from "./hba.ts";
import { runParameterSteps } from "./parameters.ts";

Deno.test("cluster configuration:", (t) =>
  // Long Raft timeouts keep a busy machine from changing the leader or the primary.
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    // The everyday commands of `pgraft ctl`.
    await runCommandSteps(t, cluster);
    // The HTTP checks with which a load balancer finds the primary and the standbys.
    await runHealthCheckSteps(t, cluster);
    // Changing parameters and settings, and restarting or recloning a node.
    await runParameterSteps(t, cluster);
    // Changing the pg_hba rules.
    await runHbaSteps(t, cluster);
  }));

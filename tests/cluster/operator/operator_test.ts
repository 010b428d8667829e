/**
 * Runs the steps for `pgraft ctl`, and for the APIs that imitate Patroni and ramd (the failover daemon that pgraft
 * replaces). They share one cluster of three nodes and run in order. ramd's come last, because they remove a node.
 * The steps are in `commands.ts`, `patroni_api.ts` and `ramd_api.ts`.
 *
 * @module
 */
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { COMMAND_STEPS } from "./commands.ts";
import { PATRONI_API_STEPS } from "./patroni_api.ts";
import { RAMD_API_STEPS } from "./ramd_api.ts";

testOnCluster("ctl and the compatibility APIs:", {
  flags: {
    // Publish the metrics under Patroni's and ramd's names too.
    "api-metrics-aliases": "all",
    // Serve Patroni's status routes without a token, as Patroni does.
    "api-open-patroni-status": "true",
  },
  // A step lowers this, to test a change that needs a restart.
  parameters: { max_connections: "70" },
}, [...COMMAND_STEPS, ...Object.entries(PATRONI_API_STEPS), ...Object.entries(RAMD_API_STEPS)]);

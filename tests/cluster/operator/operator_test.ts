// Runs the steps for `pgraft ctl` and for the Patroni and ramd compatibility APIs on one shared cluster.

import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { COMMAND_STEPS } from "./commands.ts";
import { PATRONI_API_STEPS } from "./patroni_api.ts";
import { RAMD_API_STEPS } from "./ramd_api.ts";

testOnCluster("ctl and the compatibility APIs:", {
  flags: { "api-metrics-aliases": "all", "api-open-patroni-status": "true" },
  parameters: { max_connections: "70" },
}, [...COMMAND_STEPS, ...Object.entries({ ...PATRONI_API_STEPS, ...RAMD_API_STEPS })]);

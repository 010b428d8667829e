// Runs the steps for parameters, pg_hba rules and health checks on one shared cluster. `stepsUnderLoad()` keeps clients
// writing during a step, and checks that no acknowledged row is lost.

import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { COMMAND_STEPS } from "./commands.ts";
import { HBA_SCENARIOS } from "./hba.ts";
import { PARAMETER_SCENARIOS } from "./parameters.ts";

testOnCluster("cluster configuration:", {}, [
  ...COMMAND_STEPS,
  ...stepsUnderLoad([...PARAMETER_SCENARIOS, ...HBA_SCENARIOS]),
]);

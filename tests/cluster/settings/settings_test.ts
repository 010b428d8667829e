import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { COMMAND_STEPS } from "./commands.ts";
import { HBA_SCENARIOS } from "./hba.ts";
import { PARAMETER_SCENARIOS } from "./parameters.ts";

testOnCluster("settings of the cluster:", {}, [
  ...COMMAND_STEPS,
  ...stepsUnderLoad([...PARAMETER_SCENARIOS, ...HBA_SCENARIOS]),
]);

import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { HBA_SCENARIOS } from "./hba.ts";
import { PARAMETER_SCENARIOS } from "./parameters.ts";
import { PATRONICTL_STEPS } from "./patronictl.ts";

testOnCluster("settings of the cluster:", {}, [
  ...PATRONICTL_STEPS,
  ...stepsUnderLoad([...PARAMETER_SCENARIOS, ...HBA_SCENARIOS]),
]);

import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { LIFE_SCENARIOS } from "./life.ts";
import { REMOVAL_STEPS } from "./removal.ts";
import { SWITCHOVER_SCENARIOS } from "./switchover.ts";

testOnCluster("no acknowledged row is lost when", {}, [
  ...stepsUnderLoad([...SWITCHOVER_SCENARIOS, ...LIFE_SCENARIOS]),
  ...REMOVAL_STEPS,
]);

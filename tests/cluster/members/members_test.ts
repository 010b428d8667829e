/**
 * Runs the planned operations on one shared three-node cluster: switchovers, maintenance and the removal of nodes. The
 * steps under load check afterwards that every acknowledged row exists. The steps are in `switchover.ts`,
 * `maintenance.ts` and `removal.ts`, and each name continues that of the test.
 *
 * @module
 */
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { MAINTENANCE_SCENARIOS } from "./maintenance.ts";
import { REMOVAL_STEPS } from "./removal.ts";
import { SWITCHOVER_SCENARIOS } from "./switchover.ts";

testOnCluster("no acknowledged row is lost when", {}, [
  ...stepsUnderLoad([...SWITCHOVER_SCENARIOS, ...MAINTENANCE_SCENARIOS]),
  ...REMOVAL_STEPS,
]);

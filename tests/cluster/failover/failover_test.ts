import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { CRASH_SCENARIOS, seeLoss } from "./crashes.ts";
import { REJOIN_SCENARIOS } from "./rejoin.ts";
import { IMPOSTOR_SCENARIOS, POSER } from "./impostors.ts";

testCells("a client can do what it could on a plain PostgreSQL, after", 1, [
  [STATES.subtransactions, EVENTS.backendKilled],
  [STATES.wraparound, EVENTS.cleanRestart],
  [STATES.superuserDefaults, EVENTS.backendKilled],
]);

testOnCluster("no acknowledged row is lost when", { hba: [`host replication ${POSER} 127.0.0.1/32 trust`] }, [
  ...stepsUnderLoad(CRASH_SCENARIOS, "heavy"),
  ...stepsUnderLoad([...REJOIN_SCENARIOS, ...IMPOSTOR_SCENARIOS]),
  ["(a ledger would see it)", seeLoss],
]);

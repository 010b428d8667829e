/**
 * Runs the crash, rejoin and impersonation scenarios as steps on one shared cluster.
 *
 * @module
 */
import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { assertLedgerDetectsDamage, CRASH_SCENARIOS } from "./crashes.ts";
import { REJOIN_SCENARIOS } from "./rejoin.ts";
import { IMPOSTOR_ROLE, IMPOSTOR_SCENARIOS } from "./impostors.ts";

// Each pair is a state to put a single-node cluster in, and the event that then strikes it.
testCells("clients can do what they could on a plain PostgreSQL after", 1, [
  [STATES.subtransactions, EVENTS.backendKilled],
  [STATES.wraparound, EVENTS.cleanRestart],
  [STATES.superuserDefaults, EVENTS.backendKilled],
]);

testOnCluster("no acknowledged row is lost when", { hba: [`host replication ${IMPOSTOR_ROLE} 127.0.0.1/32 trust`] }, [
  ...stepsUnderLoad(CRASH_SCENARIOS, "heavy"),
  ...stepsUnderLoad([...REJOIN_SCENARIOS, ...IMPOSTOR_SCENARIOS]),
  ["(control: the ledger check detects lost rows)", assertLedgerDetectsDamage],
]);

/**
 * Runs the main failover scenarios. Those of each test share one cluster and run in order, to save cluster starts.
 *
 * A scenario injects a fault while clients insert numbered rows into a ledger table. Afterwards, every acknowledged row
 * must exist exactly once, and exactly one server must accept writes.
 *
 * @module
 */
import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { AGENT_RESTART, assertLedgerDetectsDamage, CRASH_SCENARIOS } from "./crashes.ts";
import { IMPOSTOR_ROLE, IMPOSTOR_SCENARIOS } from "./impostors.ts";
import { REJOIN_SCENARIOS } from "./rejoin.ts";

const SINGLE_NODE = 1;

// Each pair is a difficult state to put PostgreSQL in, and the event that then strikes it. The same pair runs on a
// plain PostgreSQL server, which shows what clients should still be able to do.
testCells("clients can do what they could on a plain PostgreSQL after", SINGLE_NODE, [
  // A transaction has 100 open subtransactions.
  [STATES.subtransactions, EVENTS.backendKilled],
  // Transaction IDs are at their limit.
  [STATES.wraparound, EVENTS.cleanRestart],
  // The superuser's role settings break each of its sessions.
  [STATES.superuserDefaults, EVENTS.backendKilled],
]);

/** Makes the grace period so long that the time which an agent needs to start on a busy machine decides nothing. */
const LONG_GRACE_PERIOD = { flags: { "cluster-failover-timeout": "120s" } };

testOnCluster("no failover starts when", LONG_GRACE_PERIOD, stepsUnderLoad([AGENT_RESTART], "heavy"));

/** Lets the role that poses as a standby connect for replication. */
const IMPOSTOR_HBA_RULE = `host replication ${IMPOSTOR_ROLE} 127.0.0.1/32 trust`;

testOnCluster("no acknowledged row is lost when", { hba: [IMPOSTOR_HBA_RULE] }, [
  // Postmasters and whole nodes are killed or frozen. Under heavy load, that hits commits in flight.
  ...stepsUnderLoad(CRASH_SCENARIOS, "heavy"),
  // Old primaries return, and an operator promotes or starts servers behind pgraft's back.
  ...stepsUnderLoad(REJOIN_SCENARIOS, "light"),
  // Clients forge a log message, drop a replication slot, and pose as a synchronous standby.
  ...stepsUnderLoad(IMPOSTOR_SCENARIOS, "light"),
  ["(control: the ledger check detects lost rows)", assertLedgerDetectsDamage],
]);

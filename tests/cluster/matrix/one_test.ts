/**
 * Combines every database state (such as 100 open subtransactions) with every event (such as a killed backend) on a
 * single node.
 *
 * `testCells()` defines a test with one step for each pair, or cell. A step enters the state and injects the event,
 * first on a plain PostgreSQL and then on the cluster. It fails if clients of the cluster can afterwards do less than
 * those of the plain server, or if an acknowledged row is lost. Events that need a standby are skipped.
 *
 * @module
 */
import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";

const NODE_COUNT = 1;

for (const state of Object.values(STATES)) {
  const cells = Object.values(EVENTS).map((event) => [state, event] as const);
  testCells(`one node: ${state.name}`, NODE_COUNT, cells);
}

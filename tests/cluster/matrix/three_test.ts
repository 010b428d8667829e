/**
 * Combines every database state with every event on three nodes. Each cell enters the state, injects the event, and
 * checks that clients can still do what they could on a plain PostgreSQL.
 *
 * @module
 */
import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";

const NODE_COUNT = 3;

for (const state of Object.values(STATES)) {
  const cells = Object.values(EVENTS).map((event) => [state, event] as const);
  testCells(`three nodes: ${state.name}`, NODE_COUNT, cells);
}

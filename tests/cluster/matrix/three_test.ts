import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";

for (const state of Object.values(STATES)) {
  testCells(`three nodes: ${state.name}`, 3, Object.values(EVENTS).map((event) => [state, event]));
}

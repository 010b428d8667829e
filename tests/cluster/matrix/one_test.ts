import { EVENTS, STATES, testCells } from "../../kits/matrix/mod.ts";

for (const state of Object.values(STATES)) {
  testCells(`one node: ${state.name}`, 1, Object.values(EVENTS).map((event) => [state, event]));
}

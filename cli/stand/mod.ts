/**
 * The fault stand: a cluster whose nodes have their own network, disk and clock, clients that keep a ledger, and the
 * commands that break and check it. `docs/faults.md` describes it.
 *
 * @module
 */
export { listenForDemoStop } from "../demo/stop_signals.ts";
export {
  parseStandLine,
  readStandScript,
  runStandLine,
  standHelp,
} from "./interpreter.ts";
export { parseStandLayout, STAND_PORTS } from "./layout.ts";
export type { StandMachine } from "./machine.ts";
export { isolateStand, printStandEvidence, runStand } from "./run.ts";
export {
  expectOnStand,
  isMajorityWhole,
  type Stand,
  startStand,
} from "./stand.ts";
export { StandRefusal } from "./system.ts";

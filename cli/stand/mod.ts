/**
 * The fault stand: a cluster whose nodes have their own network, disk and clock, clients that keep a ledger, and the
 * commands that break and check it. `docs/faults.md` describes it.
 *
 * @module
 */
export {
  type DemoStopSignals,
  listenForDemoStop,
} from "../demo/stop_signals.ts";
export {
  parseStandLine,
  readStandScript,
  runStandLine,
  standHelp,
} from "./interpreter.ts";
export { parseStandLayout, STAND_PORTS, type StandLayout } from "./layout.ts";
export { isMachineWhole, type StandMachine } from "./machine.ts";
export {
  isolateStand,
  printStandEvidence,
  runStand,
  type StandRequest,
} from "./run.ts";
export {
  expectOnStand,
  type Stand,
  type StandOptions,
  startStand,
} from "./stand.ts";
export { StandRefusal } from "./system.ts";
export type {
  DemoConnection,
  DemoRows,
  DemoTarget,
} from "../demo/connection.ts";
export type {
  DemoNodeCondition,
  DemoNodePorts,
  DemoNodeProcess,
} from "../demo/node.ts";
export type { StandCommand } from "./arguments.ts";
export type { StandClient, StandClients } from "./clients.ts";
export type { StandClock } from "./clock.ts";
export {
  damageWal,
  DISK_STATES,
  type DiskState,
  type StandDisk,
} from "./disk.ts";
export type { StandLink, StandNetwork } from "./network.ts";

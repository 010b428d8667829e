/**
 * The fault stand: a cluster whose nodes have their own network, disk and clock, clients that keep a ledger, and the
 * commands that break and check it. `docs/faults.md` describes it.
 *
 * @module
 */
export type {
  DemoNodeCondition,
  DemoNodePorts,
  DemoNodeProcess,
} from "../demo/cluster.ts";
export { type DemoStopSignals, listenForDemoStop } from "../demo/demo.ts";
export type { DemoConnection, DemoRows, DemoTarget } from "../demo/writer.ts";
export type { StandCommand } from "./arguments.ts";
export type { StandClient, StandClients } from "./clients.ts";
export {
  damageWal,
  DISK_STATES,
  type DiskState,
  isMachineWhole,
  type StandClock,
  type StandDisk,
  type StandMachine,
} from "./machine.ts";
export type { StandLink, StandNetwork } from "./network.ts";
export {
  isolateStand,
  parseStandLine,
  printStandEvidence,
  readStandScript,
  runStand,
  runStandLine,
  standHelp,
  type StandRequest,
} from "./run.ts";
export {
  expectOnStand,
  type Stand,
  type StandOptions,
  startStand,
} from "./stand.ts";
export {
  parseStandLayout,
  STAND_PORTS,
  type StandLayout,
  StandRefusal,
} from "./system.ts";

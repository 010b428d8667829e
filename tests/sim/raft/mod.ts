/**
 * The simulator and the checkers. Only tests and benchmarks import it.
 *
 * @module
 */
export { ArgumentsError, parseIntegerOption } from "./arguments.ts";
export { Violation } from "./checks.ts";
export type { CompletedOperation, HistoryOperation, SequentialModel, UnknownOperation } from "./history.ts";
export { checkLinearizable, type LinearizableOptions, type LinearizableVerdict } from "./linearizable.ts";
export {
  createKvModel,
  createLogModel,
  type KvInput,
  type KvModelState,
  type KvOutput,
  type LogModelInput,
  type LogModelOutput,
} from "./linearizable_models.ts";
export type { DeadEnd } from "./linearizable_search.ts";
export { runSimulator } from "./main.ts";
export { type SimOptions, type SimReport, simulate } from "./run.ts";
export {
  chance,
  createWorld,
  pickRandom,
  randomBetween,
  runNext,
  schedule,
  traceLine,
  type World,
  type WorldEvent,
} from "./world.ts";

/**
 * The interface between a node and its process. The log and the configuration file belong to the process, which
 * outlives a suspended node. server/run.ts implements it.
 *
 * @module
 */
import type { LogLevel } from "./observe/logger.ts";
import type { RecentLogEvent } from "./observe/logging.ts";

/** The result of reading the configuration file again. The node's log says why it failed. */
export type ReloadOutcome =
  | { readonly kind: "failed" }
  | { readonly kind: "read"; readonly changed: readonly string[]; readonly applied: readonly string[] };

/** The controls that the process gives to its node. */
export interface NodeHost {
  /** The last events that were logged. */
  recentLogs(): readonly RecentLogEvent[];
  /** Changes the log level. */
  setLevel(level: LogLevel): void;
  /** Reads the configuration file again. */
  readonly reloadConfig: () => Promise<ReloadOutcome>;
}

/** A process without a log or a configuration file. */
export const NO_HOST: NodeHost = {
  recentLogs: () => [],
  setLevel: () => {},
  reloadConfig: () => Promise.resolve({ kind: "failed" }),
};

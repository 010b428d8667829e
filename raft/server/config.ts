import { MIN_HEARTBEATS } from "../../base/mod.ts";
import { DEFAULT_CORE_OPTIONS } from "../core/mod.ts";
import type { CoreOptions } from "../core/mod.ts";
import { COMMAND_HEADER_BYTES } from "../driver/mod.ts";
import { RaftError } from "../errors.ts";

/** The settings that all members of a cluster share. */
export interface RaftClusterConfig {
  /** Stores and messages of another cluster are refused. */
  readonly clusterId: string;
  /**
   * The interval between two heartbeats.
   *
   * @default {100}
   */
  readonly heartbeatIntervalMs?: number;
  /**
   * A follower starts an election after 1 to 1.3 times this long without a leader.
   *
   * @default {1000}
   */
  readonly electionTimeoutMs?: number;
  /**
   * The minimum number of entries between two snapshots; 0 disables them. A snapshot also waits until the log is as
   * large as the state, and has 16 MiB or five times this many entries.
   *
   * @default {10000}
   */
  readonly snapshotDistance?: number;
  /**
   * The largest operation; at most 32 MiB.
   *
   * @default {1048576}
   */
  readonly maxEntrySizeBytes?: number;
}

/** The trailing entries kept for lagging followers, as a multiple of the snapshot distance. */
const TRAILING_RATIO = 1;
/** The most trailing entries kept while a member receives a snapshot, as a multiple of the snapshot distance. */
const MAX_TRAILING_RATIO = 10;
/** Two entries of this size and all other uncommitted entries must fit into one write of any store. */
const MAX_ENTRY_SIZE_BYTES = 32 << 20;
/** The default distance between two snapshots. */
export const DEFAULT_SNAPSHOT_DISTANCE = 10_000;

/**
 * Validates a cluster's settings and converts them to core options.
 *
 * @param config The cluster's settings.
 * @returns The options.
 * @throws {RaftError} If a setting is invalid; the message names it.
 */
export function coreOptionsOf(config: RaftClusterConfig): CoreOptions {
  const {
    heartbeatIntervalMs = DEFAULT_CORE_OPTIONS.heartbeatIntervalMs,
    electionTimeoutMs = DEFAULT_CORE_OPTIONS.electionTimeoutMs,
    maxEntrySizeBytes = DEFAULT_CORE_OPTIONS.maxEntryBytes,
    snapshotDistance = DEFAULT_SNAPSHOT_DISTANCE,
  } = config;
  const problem = timingProblem(heartbeatIntervalMs, electionTimeoutMs) ??
    sizeProblem(maxEntrySizeBytes, snapshotDistance) ?? nameProblem(config);
  if (problem) throw new RaftError("bad_call", problem);
  return {
    ...DEFAULT_CORE_OPTIONS,
    heartbeatIntervalMs,
    electionTimeoutMs,
    maxEntryBytes: maxEntrySizeBytes + COMMAND_HEADER_BYTES,
    maxUncommittedBytes: Math.max(
      DEFAULT_CORE_OPTIONS.maxUncommittedBytes,
      2 * maxEntrySizeBytes,
    ),
    diskStallTimeoutMs: 2 * electionTimeoutMs,
    snapshotRetryMs: electionTimeoutMs,
    trailingEntries: snapshotDistance * TRAILING_RATIO,
    maxTrailingEntries: snapshotDistance * MAX_TRAILING_RATIO,
  };
}

function timingProblem(
  heartbeatIntervalMs: number,
  electionTimeoutMs: number,
): string | null {
  if (!(heartbeatIntervalMs > 0)) {
    return `heartbeatIntervalMs ${heartbeatIntervalMs} must be above 0`;
  }
  if (heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs) return null;
  return `electionTimeoutMs ${electionTimeoutMs} must be at least ${MIN_HEARTBEATS} times ` +
    `heartbeatIntervalMs ${heartbeatIntervalMs}`;
}

function sizeProblem(
  maxEntrySizeBytes: number,
  snapshotDistance: number,
): string | null {
  const fits = maxEntrySizeBytes >= 1 &&
    maxEntrySizeBytes <= MAX_ENTRY_SIZE_BYTES;
  if (!fits) {
    return `maxEntrySizeBytes ${maxEntrySizeBytes} must be from 1 to ` +
      `${MAX_ENTRY_SIZE_BYTES}`;
  }
  if (Number.isInteger(snapshotDistance) && snapshotDistance >= 0) return null;
  return `snapshotDistance ${snapshotDistance} must be a whole number, 0 for none`;
}

function nameProblem(config: RaftClusterConfig): string | null {
  return config.clusterId === "" ? "The cluster's id is empty; name it" : null;
}

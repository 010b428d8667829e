import { isDeepStrictEqual } from "node:util";
import type { RaftServer, RaftTuning } from "../../../raft/mod.ts";
import type { LogLevelControl } from "../observe/logger.ts";
import type { NodeConfig } from "./node_config.ts";
import type { SettingTexts } from "./report.ts";
import { RAFT_SETTINGS } from "./settings.ts";
import { withSharedSettings } from "./shared_settings.ts";

const NONE: SettingTexts = {};

/** The parts of a node that keep a copy of a setting. */
interface Consumers {
  readonly logLevel: Pick<LogLevelControl, "configure">;
  readonly raft: Pick<RaftServer, "tune">;
  readonly raftRuns: boolean;
}

function tuningOf(
  { raft: { heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, batchSize } }: NodeConfig,
): RaftTuning {
  return { heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, maxAppendEntries: batchSize };
}

/**
 * A node's settings: those of its file, and over them those of the cluster's configuration. Nothing else changes a
 * setting. Most are read from `config` at each use, and `apply()` passes on the rest.
 */
export class SettingsInForce {
  /** Reads the cluster's settings. Their part of the replicated state is above this one, so the wiring sets it. */
  readShared: () => SettingTexts | undefined = () => NONE;
  #own: NodeConfig;
  #cached: { readonly shared: SettingTexts; readonly config: NodeConfig } | null = null;
  #tuning: RaftTuning;

  constructor(own: NodeConfig, private readonly consumers: Consumers) {
    this.#own = own;
    // Raft is created with these. Tuning it needlessly would put off its first election.
    this.#tuning = { ...tuningOf(own), maxAppendEntries: Number(RAFT_SETTINGS.batchSize.default) };
  }

  /** The node's file, with its environment and flags. */
  get own(): NodeConfig {
    return this.#own;
  }

  /** What the cluster's configuration sets for all nodes. */
  get shared(): SettingTexts {
    return this.readShared() ?? NONE;
  }

  /** It stays the same object until a setting changes. */
  get config(): NodeConfig {
    const { shared } = this;
    if (this.#cached?.shared !== shared) this.#cached = { shared, config: withSharedSettings(this.#own, shared) };
    return this.#cached.config;
  }

  /** Takes from a file that was read again what needs no restart, which is the log level. */
  reload({ log: { level } }: NodeConfig): void {
    this.#own = { ...this.#own, log: { ...this.#own.log, level } };
    this.#cached = null;
    this.apply();
  }

  /** Call it when Raft has started, and when the cluster's configuration may have changed. */
  apply(): void {
    const { logLevel, raft, raftRuns } = this.consumers;
    logLevel.configure(this.config.log.level);
    const tuning = tuningOf(this.config);
    if (!raftRuns || isDeepStrictEqual(tuning, this.#tuning)) return;
    this.#tuning = tuning;
    raft.tune(tuning);
  }
}

/**
 * Combines a running node's local settings with those of the replicated cluster configuration, which take precedence.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import type { RaftServer, RaftTuning } from "../../../raft/mod.ts";
import type { LogLevelControl } from "../observe/logger.ts";
import type { NodeConfig } from "./node_config.ts";
import type { SettingTexts } from "./setting_texts.ts";
import { RAFT_SETTINGS } from "./settings.ts";
import { withSharedSettings } from "./shared_settings.ts";

const NO_SHARED_SETTINGS: SettingTexts = {};

/** The parts of a node that keep a copy of a setting. */
interface Consumers {
  readonly logLevel: Pick<LogLevelControl, "configure">;
  readonly raft: Pick<RaftServer, "tune">;
  readonly isRaftRunning: boolean;
}

function tuningOf(config: NodeConfig): RaftTuning {
  const { heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, batchSize } = config.raft;
  return { heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, maxAppendEntries: batchSize };
}

/**
 * The effective settings of a node. Most code reads `config` at each use, and so sees changes at once. The logger and
 * Raft cache their settings, and `apply()` updates them.
 */
export class EffectiveSettings {
  /**
   * Reads the cluster-wide settings. They belong to a feature that this layer may not import, so `Node` assigns this.
   * It must return the same object until they change, and a new one then: `config` is cached by its identity.
   */
  readShared: () => SettingTexts | undefined = () => NO_SHARED_SETTINGS;
  #local: NodeConfig;
  #cached: { readonly shared: SettingTexts; readonly config: NodeConfig } | null = null;
  /** The values that Raft currently uses. */
  #tuning: RaftTuning;

  constructor(local: NodeConfig, private readonly consumers: Consumers) {
    this.#local = local;
    // Raft is created with these. Tuning it needlessly would delay its first election.
    this.#tuning = { ...tuningOf(local), maxAppendEntries: Number(RAFT_SETTINGS.batchSize.default) };
  }

  /** The local settings: the node's file, environment and flags. */
  get own(): NodeConfig {
    return this.#local;
  }

  /** The settings that the cluster configuration sets for all nodes. */
  get shared(): SettingTexts {
    return this.readShared() ?? NO_SHARED_SETTINGS;
  }

  /** The effective configuration. The same object is returned until a setting changes. */
  get config(): NodeConfig {
    const { shared } = this;
    if (this.#cached?.shared !== shared) this.#cached = { shared, config: withSharedSettings(this.#local, shared) };
    return this.#cached.config;
  }

  /** Adopts the log level of a reloaded file. All other local settings need a restart. */
  reload(reloaded: NodeConfig): void {
    const { level } = reloaded.log;
    this.#local = { ...this.#local, log: { ...this.#local.log, level } };
    this.#cached = null;
    this.apply();
  }

  /** Updates the logger and Raft. Call it once Raft has started, and whenever the shared settings may have changed. */
  apply(): void {
    const { logLevel, raft, isRaftRunning } = this.consumers;
    logLevel.configure(this.config.log.level);
    const tuning = tuningOf(this.config);
    if (!isRaftRunning || isDeepStrictEqual(tuning, this.#tuning)) return;
    this.#tuning = tuning;
    raft.tune(tuning);
  }
}

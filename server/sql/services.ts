/**
 * Wires the SQL interface into a node: the bridge (the socket that pgraft's SQL functions call), the `pgraft.*`
 * settings, the extension's installer and the periodic health check.
 *
 * @module
 */
import type { ClusterState } from "../../pg/cluster/mod.ts";
import { changeConfig, NO_CHANGE } from "../cluster_config/change.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import { logFindings } from "../health/findings/log.ts";
import type { Health } from "../health/service/health.ts";
import type { WatchHub } from "../kv/watch_hub.ts";
import { logger } from "../platform/observe/logger.ts";
import type { FindingJson } from "../status/finding_schemas.ts";
import { startBridge } from "./bridge.ts";
import { ExtensionInstaller } from "./extension_installer.ts";
import type { BridgeContext } from "./functions/context.ts";
import { type ClusterHealth, HealthMonitor } from "./functions/health_monitor.ts";
import { GucService } from "./settings/guc_service.ts";

/** The delay before a stop requested by SQL, so that the response is sent first. */
const STOP_DELAY_MS = 50;

const LOG = logger("health");

/** The services behind a node's SQL interface. */
export class SqlServices {
  readonly settings: GucService;
  readonly context: BridgeContext;
  readonly #ha: Ha;
  /** Null if there is no PostgreSQL, or no extension is wanted. */
  readonly #installer: ExtensionInstaller | null;
  /** The replicated state at the last notification. It is immutable, so a change gives a different object. */
  #lastState: ClusterState | null = null;

  constructor(health: Health, hub: WatchHub, stopNode: () => void) {
    const { ha } = health;
    const { node, local } = ha;
    this.#ha = ha;
    this.settings = new GucService(
      ha,
      (cluster) => changeConfig(ha, { ...NO_CHANGE, cluster, author: "ALTER SYSTEM" }),
    );
    this.#installer = local && node.config.bridge.createExtension ? new ExtensionInstaller(node, local.instance) : null;
    this.context = {
      node,
      ha,
      members: health.members,
      settings: this.settings,
      hub,
      health: new HealthMonitor(health, (...result) => this.#onHealthCheck(...result)),
      pending: new Set(),
      counts: { puts: 0, deletes: 0, gets: 0, failedAppends: 0, connections: 0 },
      stopNode: () => setTimeout(stopNode, STOP_DELAY_MS),
      measure: () => health.measure(),
    };
  }

  /** Starts accepting clients, and checking the cluster's health. */
  async listen(): Promise<void> {
    const { node, local } = this.#ha;
    const { context } = this;
    node.background.spawn(() => context.health.run(() => node.config.bridge.healthPeriodMs));
    // A witness has no PostgreSQL that could call the bridge.
    if (!local) return;
    await startBridge(
      { directory: local.instance.data.socketDir, port: node.config.postgresql.listen.port },
      { context, audit: node.audit, traces: () => node.config.bridge.trace },
      node.scope,
    );
  }

  /** Call it after every Raft change. It ignores those that leave the cluster state alone, such as key-value writes. */
  onClusterChange(): void {
    const state = this.#ha.node.state(CLUSTER);
    if (state === this.#lastState) return;
    this.#lastState = state;
    this.settings.onClusterChange();
    this.#installer?.onClusterChange();
  }

  /** Call it after PostgreSQL has read its configuration files again. */
  configurationLoaded(): void {
    this.settings.configurationLoaded();
    this.#installer?.onServerRunning();
  }

  #onHealthCheck(health: ClusterHealth, hasChanged: boolean, findings: readonly FindingJson[]): void {
    const { node } = this.#ha;
    // A change of the members does not show in the state that `onClusterChange` compares.
    if (node.hasJoined) this.settings.onClusterChange();

    const isNewProblem = hasChanged && health.errors.length + health.warnings.length > 0;
    if (node.config.bridge.healthVerbose || isNewProblem) {
      LOG.info("cluster_health", "Checked cluster health", { status: health.overall_status });
      logFindings(LOG.log, findings);
    }
  }
}

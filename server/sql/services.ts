import type { ClusterState } from "../../pg/cluster/mod.ts";
import { changeConfig, NO_CHANGE } from "../ha/config/cluster_config.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import type { Health } from "../health/service/health.ts";
import type { WatchHub } from "../kv/watch.ts";
import { logger } from "../platform/observe/logger.ts";
import { startBridge } from "./bridge.ts";
import type { BridgeContext } from "./functions/context.ts";
import { ExtensionInstaller } from "./extension.ts";
import { GucService } from "./settings/guc_service.ts";
import { HealthMonitor } from "./functions/health_monitor.ts";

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
  /** The replicated state at the last notification. */
  #seen: ClusterState | null = null;

  constructor(health: Health, hub: WatchHub, stopNode: () => void) {
    const ha = this.#ha = health.ha;
    const { node, local } = ha;
    const settings = this.settings = new GucService(
      ha,
      (cluster) => changeConfig(ha, { ...NO_CHANGE, cluster, author: "ALTER SYSTEM" }),
    );
    this.#installer = local && node.config.bridge.createExtension ? new ExtensionInstaller(node, local.instance) : null;
    this.context = {
      node,
      ha,
      members: health.members,
      settings,
      hub,
      health: new HealthMonitor(health, ({ overall_status: status, warnings, errors }, isNews) => {
        // A change of the members does not show in the state that `groupChanged` compares.
        if (node.hasJoined) settings.groupChanged();
        const why = [...errors, ...warnings].join("; ");
        if (node.config.bridge.healthVerbose || (isNews && why !== "")) {
          LOG.info(`The cluster's health is ${status}`, why ? { why } : {});
        }
      }),
      pending: new Set(),
      counts: { puts: 0, deletes: 0, gets: 0, failedAppends: 0, connections: 0 },
      stopNode: () => void setTimeout(stopNode, STOP_DELAY_MS),
      measure: () => health.measure(),
    };
  }

  /** Starts accepting clients, and checking the cluster's health. */
  async listen(): Promise<void> {
    const { node, local } = this.#ha;
    const { context } = this;
    node.background.spawn(() => context.health.run(() => node.config.bridge.healthPeriodMs));
    if (!local) return;
    await startBridge(
      { directory: local.instance.data.socketDir, port: node.config.postgresql.listen.port },
      { context, audit: node.audit, traces: () => node.config.bridge.trace },
      node.scope,
    );
  }

  /** Call it after every Raft change. That is each batch of puts, so an unchanged cluster state is ignored. */
  groupChanged(): void {
    const state = this.#ha.node.state(CLUSTER);
    if (state === this.#seen) return;
    this.#seen = state;
    this.settings.groupChanged();
    this.#installer?.groupChanged();
  }

  /** PostgreSQL has read its configuration files again. */
  configurationLoaded(): void {
    this.settings.configurationLoaded();
    this.#installer?.serverSeen();
  }
}

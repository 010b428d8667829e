import { ARCHIVE } from "./backup/member.ts";
import { BackupService } from "./backup/service.ts";
import type { Ha } from "./ha/ha.ts";
import { runScheduledJobs } from "./ha/jobs.ts";
import { Placement } from "./ha/placement.ts";
import { exportKeys } from "./kv/export.ts";
import { KV } from "./kv/state.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import type { Routing } from "./router/service.ts";
import type { SqlServices } from "./sql/services.ts";

/** The features that a member runs. They exist from the node's start. */
interface Features {
  readonly ha: Ha;
  readonly routing: Routing;
  readonly sql: SqlServices;
}

/** What runs on a node once it has joined its cluster. */
export class Member {
  readonly #ha: Ha;
  /** Null on a witness. */
  readonly #backups: BackupService | null;
  readonly #stopPolicy = new AbortController();
  readonly #policy: Promise<void>;
  readonly #loops: Promise<unknown>;
  /** Settles when the agent runs. */
  readonly started: Promise<void>;

  private constructor({ ha, routing, sql }: Features) {
    const { node, local } = this.#ha = ha;
    ha.reports.start();
    this.#policy = ha.policy.run(this.#stopPolicy.signal);
    const backups = this.#backups = local && new BackupService(ha, local, () => exportKeys(node.state(KV)));
    this.#loops = Promise.all([runScheduledJobs(ha), new Placement(ha).run()]);
    this.started = backups === null ? Promise.resolve() : ha.agent.start({
      ...backups.ports,
      checkRemoval: () => backups.checkRemoval(),
      hasArchive: () => node.state(ARCHIVE).archive !== null,
      keepsUnarchivedWal: () => node.state(ARCHIVE).command !== null,
      configurationLoaded: () => sql.configurationLoaded(),
      takeReloadRequest: () => sql.settings.takeReloadRequest(),
      routerReport: () => routing.report(),
    });
  }

  /** Returns null if the node stops meanwhile. */
  static async start(features: Features): Promise<Member | null> {
    const { ha: { node }, sql } = features;
    node.raft.onChange(() => {
      if (!node.signal.aborted) sql.groupChanged();
    });
    sql.groupChanged();
    await sql.settings.prepare();
    return node.signal.aborted ? null : new Member(features);
  }

  /**
   * Call it after the node's signal has aborted, and before Raft stops: the agent must still report that PostgreSQL
   * keeps running.
   */
  async stop(onStop: NodeConfig["postgresql"]["onStop"]): Promise<void> {
    await this.started.catch(() => {});
    await this.#ha.agent.stop(onStop);
    this.#stopPolicy.abort();
    await Promise.all([this.#policy, this.#backups?.stopped()]);
  }

  /** Waits for the loops, whose last proposals end when Raft stops. */
  async ended(): Promise<void> {
    await this.#loops;
  }
}

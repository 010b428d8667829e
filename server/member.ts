/**
 * The services that need cluster membership: status reports, the failover policy, scheduled jobs, backups and
 * the PostgreSQL agent. The API and the router start earlier, in node.ts.
 *
 * They stop in this order:
 *
 * 1. The backups prepare for the stop, while everything still runs. A node that has failed skips this.
 * 2. The agent stops. It reports what becomes of PostgreSQL, and may need the policy for a switchover.
 * 3. The policy stops, and then the backups.
 * 4. Raft stops, and last the scheduled jobs and the placement, which may be waiting for it.
 *
 * @module
 */
import { endOf, Scope } from "../base/mod.ts";
import type { OnStop } from "../pg/agent/mod.ts";
import { BackupService } from "./backup/archiver/service.ts";
import { ARCHIVE } from "./backup/member.ts";
import type { Ha } from "./ha/ha.ts";
import { exportKeys } from "./kv/export.ts";
import { KV } from "./kv/state.ts";
import { runScheduledJobs } from "./operations/jobs.ts";
import { Placement } from "./operations/placement.ts";
import type { Routing } from "./router/service.ts";
import type { SqlServices } from "./sql/services.ts";

/** The features that a member runs. They exist from the node's start. */
interface Features {
  readonly ha: Ha;
  readonly routing: Routing;
  readonly sql: SqlServices;
  /** Returns what happens to PostgreSQL when the node stops. That is decided only at the stop. */
  onStop(): OnStop;
}

/** What runs on a node once it has joined its cluster. */
export class MemberServices {
  /** Null until the start, and on a witness. */
  #backups: BackupService | null = null;

  constructor(private readonly features: Features) {}

  /** Resolves when the agent runs. Closing `scope` does steps 2 and 3 of the stop, so Raft must still run then. */
  async start(scope: Scope): Promise<void> {
    const { ha, sql } = this.features;
    const { node, local } = ha;
    node.raft.onChange(() => {
      if (!node.signal.aborted) sql.onClusterChange();
    });
    sql.onClusterChange();
    await sql.settings.writeDefaults();
    // The node began to stop during the write, so nothing more may start.
    if (node.signal.aborted) return;

    // The scope stops its parts in the reverse order of their start.
    ha.reports.start();
    if (local !== null) this.#backups = scope.use(new BackupService(ha, local, () => exportKeys(node.state(KV))));
    // A scope aborts its own tasks before it stops any part, so the policy is a part with a scope of its own.
    scope.use(new Scope()).spawn((signal) => ha.policy.run(signal));
    node.background.spawn(() => runScheduledJobs(ha));
    node.background.spawn(() => new Placement(ha).run());

    // A witness only votes in Raft. It has no PostgreSQL, and so neither backups nor an agent.
    if (this.#backups !== null) await this.#startAgent(this.#backups, scope);
  }

  /** The first step of a graceful stop. */
  async prepareStop(): Promise<void> {
    await this.#backups?.prepareStop();
  }

  async #startAgent(backups: BackupService, scope: Scope): Promise<void> {
    const { ha, routing, sql, onStop } = this.features;
    const { node } = ha;
    scope.defer(() => ha.agent.stop(onStop()));
    const started = ha.agent.start({
      ...backups.ports,
      hasArchive: () => node.state(ARCHIVE).archive !== null,
      keepsUnarchivedWal: () => node.state(ARCHIVE).command !== null,
      configurationLoaded: () => sql.configurationLoaded(),
      takeReloadRequest: () => sql.settings.takeReloadRequest(),
      routerReport: () => routing.report(),
    });

    // A stop must wait for the agent's start to finish.
    scope.spawn(() => endOf(started));
    await started;
  }
}

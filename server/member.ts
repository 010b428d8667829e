/**
 * Starts the services that need cluster membership: status reports, the failover policy, scheduled jobs, backups and
 * the PostgreSQL agent. The API and the router start earlier, in node.ts.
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
  /** Collects work that must precede a graceful stop, while all services still run. */
  readonly beforeStop: (() => Promise<void>)[];
}

/**
 * Starts what runs on a node once it has joined its cluster, and resolves when the agent runs. Close `scope` while Raft
 * still runs: the agent must report what becomes of PostgreSQL, and may need the policy for a switchover.
 */
export async function startMember({ ha, routing, sql, onStop, beforeStop }: Features, scope: Scope): Promise<void> {
  const { node, local } = ha;
  node.raft.onChange(() => {
    if (!node.signal.aborted) sql.onClusterChange();
  });
  sql.onClusterChange();
  await sql.settings.writeDefaults();
  // The node began to stop during the write, so nothing more may start.
  if (node.signal.aborted) return;

  // The scope stops these in reverse order: the agent first, while the policy and the backups still run.
  ha.reports.start();
  const backups = local === null ? null : scope.use(new BackupService(ha, local, () => exportKeys(node.state(KV))));
  // The policy has its own scope, so that it is not aborted until the agent has stopped.
  const policyScope = scope.use(new Scope());
  policyScope.spawn((signal) => ha.policy.run(signal));
  node.background.spawn(() => runScheduledJobs(ha));
  node.background.spawn(() => new Placement(ha).run());

  // A witness only votes in Raft. It has no PostgreSQL, and so neither backups nor an agent.
  if (backups === null) return;
  beforeStop.push(() => backups.prepareStop());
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

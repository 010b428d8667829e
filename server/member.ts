import { endOf, Scope } from "../base/mod.ts";
import type { OnStop } from "../pg/agent/mod.ts";
import { ARCHIVE } from "./backup/member.ts";
import { BackupService } from "./backup/archiver/service.ts";
import type { Ha } from "./ha/ha.ts";
import { runScheduledJobs } from "./ha/requests/jobs.ts";
import { Placement } from "./ha/requests/placement.ts";
import { exportKeys } from "./kv/export.ts";
import { KV } from "./kv/state.ts";
import type { Routing } from "./router/service.ts";
import type { SqlServices } from "./sql/services.ts";

/** The features that a member runs. They exist from the node's start. */
interface Features {
  readonly ha: Ha;
  readonly routing: Routing;
  readonly sql: SqlServices;
  /** What becomes of PostgreSQL. Only the stop knows. */
  onStop(): OnStop;
}

/**
 * Starts what runs on a node once it has joined its cluster, and resolves when the agent runs. Close `scope` while Raft
 * still runs: the agent must report what becomes of PostgreSQL, and may need the policy for a switchover.
 */
export async function startMember({ ha, routing, sql, onStop }: Features, scope: Scope): Promise<void> {
  const { node, local } = ha;
  node.raft.onChange(() => {
    if (!node.signal.aborted) sql.groupChanged();
  });
  sql.groupChanged();
  await sql.settings.prepare();
  if (node.signal.aborted) return;
  ha.reports.start();
  const backups = scope.use(local && new BackupService(ha, local, () => exportKeys(node.state(KV))));
  scope.use(new Scope()).spawn((signal) => ha.policy.run(signal));
  node.background.spawn(() => runScheduledJobs(ha));
  node.background.spawn(() => new Placement(ha).run());
  if (backups === null) return;
  scope.defer(() => ha.agent.stop(onStop()));
  const started = ha.agent.start({
    ...backups.ports,
    hasArchive: () => node.state(ARCHIVE).archive !== null,
    keepsUnarchivedWal: () => node.state(ARCHIVE).command !== null,
    configurationLoaded: () => sql.configurationLoaded(),
    takeReloadRequest: () => sql.settings.takeReloadRequest(),
    routerReport: () => routing.report(),
  });
  scope.spawn(() => endOf(started));
  await started;
}

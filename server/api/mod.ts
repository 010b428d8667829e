/**
 * The HTTP API of a node, route by route; `docs/api.md` describes it.
 *
 * @module
 */
import { backupRoutes } from "./backups.ts";
import type { Route } from "../http/mod.ts";
import { catalogRoutes } from "./catalog.ts";
import { changeRoutes } from "./changes.ts";
import { clusterRoutes } from "./cluster.ts";
import { withClusterCheck } from "./cluster_check.ts";
import { configRoutes } from "./config.ts";
import type { NodeContext } from "./context.ts";
import { doctorRoutes } from "./doctor.ts";
import { etcdRoutes } from "./etcd.ts";
import { etcdLeaseRoutes } from "./etcd_leases.ts";
import { etcdMemberRoutes } from "./etcd_members.ts";
import { etcdTransactionRoutes } from "./etcd_transaction.ts";
import { etcdWatchRoutes } from "./etcd_watch.ts";
import { eventRoutes } from "./events.ts";
import { haRoutes } from "./ha.ts";
import { healthRoutes } from "./health.ts";
import { inspectRoutes } from "./inspect.ts";
import { joinRoutes } from "./join.ts";
import { kvRoutes } from "./kv.ts";
import { logRoutes } from "./log.ts";
import { findStillKnown, membershipRoutes } from "./membership.ts";
import { createMetricsPage } from "./metrics_page.ts";
import { openapiRoute } from "./openapi.ts";
import { overviewRoutes } from "./overview.ts";
import { pageFileRoute, withPageAtRoot } from "./page.ts";
import { patroniConfigRoutes } from "./patroni_config.ts";
import { patroniScheduleRoutes } from "./patroni_schedule.ts";
import { patroniStatusRoutes } from "./patroni_status.ts";
import { patroniSwitchoverRoutes } from "./patroni_switchover.ts";
import { patroniTaskRoutes } from "./patroni_tasks.ts";
import { processRoutes } from "./process.ts";
import { ramdChangeRoutes } from "./ramd_changes.ts";
import { ramdStatusRoutes } from "./ramd_status.ts";
import { roleRoutes } from "./roles.ts";
import { routerRoutes } from "./router.ts";
import { scheduleRoutes } from "./schedule.ts";
import { sqlRoutes } from "./sql.ts";
import { tokenRoutes } from "./tokens.ts";
import { watchRoutes } from "./watch.ts";
import type { WatchHub } from "./watch_hub.ts";

export { availabilityOf, clusterToJson, isReachable } from "./cluster.ts";
export {
  type LeaderOperation,
  type NodeContext,
  type NodeProgress,
  type NodeStage,
  type PeerView,
  proposePart,
  raftStatus,
  type ReloadOutcome,
  requireJoined,
  requireMember,
} from "./context.ts";
export { notReadyReason, postgresNotReadyReason } from "./health.ts";
export {
  type MembershipRouteContext,
  removeMember,
  type RemoveMemberOptions,
  waitForNewLeader,
} from "./membership.ts";
export { monitorCluster } from "./overview.ts";
export { memberOrigins } from "./page.ts";
export { createPatroniMetrics } from "./patroni_metrics.ts";
export { createRamdMetrics } from "./ramd_metrics.ts";
export { readWithConsistency } from "./read_consistency.ts";
export {
  createWatchHub,
  type KeyWatchOptions,
  type WatchContext,
  type WatchEnd,
  type WatcherView,
  type WatchFormat,
  type WatchHub,
} from "./watch_hub.ts";

/**
 * All routes of a node.
 *
 * @param context The node.
 * @param renderMetrics Renders the body of `/metrics`.
 * @param hub Serves the key watchers.
 */
export function apiRoutes(
  context: NodeContext,
  renderMetrics: () => string | Promise<string>,
  hub: WatchHub,
): Route[] {
  const page = createMetricsPage(renderMetrics, () => context.nowMs());
  const resetMetrics = (): void => {
    context.resetMetrics();
    page.invalidate();
  };
  const routes = [
    ...healthRoutes(context, page.read),
    ...roleRoutes(context).map((route) => withPageAtRoot(context, route)),
    pageFileRoute(),
    ...etcdRoutes(context),
    ...etcdTransactionRoutes(context),
    ...etcdLeaseRoutes(context),
    ...etcdMemberRoutes(context),
    ...clusterRoutes(context),
    ...overviewRoutes(context),
    ...membershipRoutes(
      context,
      (...removal) => findStillKnown(context, ...removal),
    ),
    ...haRoutes(context),
    ...scheduleRoutes(context),
    ...backupRoutes(context),
    ...configRoutes(context),
    ...tokenRoutes(context),
    ...joinRoutes(context),
    ...changeRoutes(context),
    ...catalogRoutes(context),
    ...sqlRoutes(context),
    ...routerRoutes(context),
    ...inspectRoutes(context),
    ...doctorRoutes(context),
    ...logRoutes(context),
    ...kvRoutes(context),
    ...watchRoutes(context, hub),
    ...eventRoutes(context),
    ...processRoutes({ ...context, resetMetrics }),
    ...etcdWatchRoutes(context, hub),
    ...patroniStatusRoutes(context),
    ...patroniConfigRoutes(context),
    ...patroniSwitchoverRoutes(context),
    ...patroniTaskRoutes(context),
    ...patroniScheduleRoutes(context),
    ...ramdStatusRoutes(context),
    ...ramdChangeRoutes(context),
  ];
  return [
    ...routes.map((route) => withClusterCheck(context, route)),
    openapiRoute(context.version, routes),
  ];
}
export { backupsToJson } from "./backup_status.ts";

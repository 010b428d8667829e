/**
 * Collects the routes of all features into a node's API.
 *
 * @module
 */
import { registerArchiveReachCall } from "./backup/api/reach_call.ts";
import { backupRoutes } from "./backup/api/routes.ts";
import { BackupSettings } from "./backup/api/setup.ts";
import { backupSetupRoutes } from "./backup/api/setup_routes.ts";
import { whyArchivingLags } from "./backup/api/status.ts";
import type { ExtensionWatch } from "./catalog/extension_watch.ts";
import { catalogRoutes } from "./catalog/routes.ts";
import { configRoutes } from "./cluster_config/routes.ts";
import { createMetricAliases } from "./compat/metric_aliases.ts";
import { patroniConfigRoute } from "./compat/patroni_config.ts";
import { patroniStatusRoutes } from "./compat/patroni_status.ts";
import { ramdChangeRoutes } from "./compat/ramd_changes.ts";
import { ramdStatusRoutes } from "./compat/ramd_status_routes.ts";
import { defineLevelRaise } from "./ha/feature_level.ts";
import type { Ha } from "./ha/ha.ts";
import { eventRoutes } from "./health/events/stream.ts";
import type { Health } from "./health/service/health.ts";
import { overviewRoutes } from "./health/service/overview.ts";
import { healthRoutes } from "./health/service/routes.ts";
import { statisticsRoutes } from "./health/service/statistics.ts";
import { clusterRoutes } from "./health/status.ts";
import { webhookRoutes } from "./health/webhook/routes.ts";
import { etcdRoutes } from "./kv/etcd.ts";
import { kvRoutes } from "./kv/routes.ts";
import { watchRoutes } from "./kv/watch.ts";
import type { WatchHub } from "./kv/watch_hub.ts";
import type { Members } from "./members/members.ts";
import { membershipRoutes } from "./members/routes.ts";
import { operationRoutes } from "./operations/routes.ts";
import { withClusterCheck } from "./platform/api_server.ts";
import { changeRoutes } from "./platform/change_routes.ts";
import { openapiRoute } from "./platform/http/openapi.ts";
import { Problem } from "./platform/http/problem.ts";
import type { Route } from "./platform/http/route.ts";
import { processRoutes } from "./platform/observe_routes.ts";
import { tokenRoutes } from "./platform/token_routes.ts";
import { routerRoutes } from "./router/routes.ts";
import type { Routing } from "./router/service.ts";
import { sqlRoutes } from "./sql/routes.ts";
import { failoverStatusRoutes } from "./status/failover.ts";
import { roleRoutes } from "./status/role_checks.ts";
import type { ServiceJson } from "./status/schemas.ts";
import { upgradeRoutes } from "./upgrade/routes.ts";
import { webUiRoutes } from "./web_ui/routes.ts";

interface Features {
  readonly ha: Ha;
  readonly members: Members;
  readonly routing: Routing;
  readonly health: Health;
  readonly hub: WatchHub;
  readonly extensions: ExtensionWatch;
  /** Returns the cluster's current availability. */
  readonly service: () => ServiceJson | null;
}

/** Returns all routes of the API. Call it once per node, because it also registers handlers for calls from peers. */
export function createRoutes({ ha, members, routing, health, hub, extensions, service }: Features): Route[] {
  const { node } = ha;
  const prepareAliases = createMetricAliases(health);
  const backupSettings = new BackupSettings(ha);

  /** Renders pgraft's own metrics, followed by their compatibility aliases. */
  async function renderMetrics(): Promise<string> {
    if (!node.config.api.metricsEnabled) {
      throw new Problem("not_found", "Metrics are disabled: api.metrics_enabled is off");
    }
    const [collectors, renderAliases] = await Promise.all([health.measure(), prepareAliases()]);
    return collectors.render() + renderAliases(collectors);
  }

  const routes = [
    ...processRoutes(node, renderMetrics),
    ...changeRoutes(node),
    ...tokenRoutes(node),
    ...webUiRoutes(members, roleRoutes(ha)),
    ...failoverStatusRoutes(ha, service),
    ...operationRoutes(ha, registerArchiveReachCall(node)),
    ...configRoutes(ha, backupSettings.commit),
    ...upgradeRoutes(
      ha,
      defineLevelRaise(node, () => routing.attached?.levels() ?? []),
      () => whyArchivingLags(node),
    ),
    ...membershipRoutes(members),
    ...backupRoutes(ha),
    ...backupSetupRoutes(ha, backupSettings),
    ...routerRoutes(routing),
    ...healthRoutes(health),
    ...catalogRoutes(ha, extensions),
    ...clusterRoutes(ha, () => health.checked()),
    ...overviewRoutes(health),
    ...webhookRoutes(ha),
    ...statisticsRoutes(ha),
    ...eventRoutes(node, health.recorder),
    ...kvRoutes(node),
    ...watchRoutes(node, hub),
    ...etcdRoutes(node),
    ...sqlRoutes(ha),

    // Compatibility with clients of Patroni and ramd.
    ...patroniStatusRoutes(health),
    patroniConfigRoute(ha),
    ...ramdStatusRoutes(health),
    ...ramdChangeRoutes(members),
  ];
  // Every route but the OpenAPI document refuses a request that names another cluster.
  return [...routes.map((route) => withClusterCheck(node, route)), openapiRoute(node.version, routes)];
}

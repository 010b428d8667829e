import { backupRoutes } from "./backup/routes.ts";
import {
  patroniConfigRoutes,
  patroniSwitchoverRoutes,
  patroniTaskRoutes,
} from "./compat/patroni_changes.ts";
import { patroniScheduleRoutes } from "./compat/patroni_format.ts";
import { patroniStatusRoutes } from "./compat/patroni_status.ts";
import { ramdChangeRoutes } from "./compat/ramd_changes.ts";
import { ramdStatusRoutes } from "./compat/ramd_status.ts";
import type { NodeContext } from "./context.ts";
import { configRoutes } from "./ha/config_routes.ts";
import { haRoutes, scheduleRoutes } from "./ha/routes.ts";
import { clusterRoutes, roleRoutes } from "./ha/status.ts";
import { overviewRoutes } from "./health/overview.ts";
import {
  catalogRoutes,
  doctorRoutes,
  healthRoutes,
  inspectRoutes,
} from "./health/routes.ts";
import {
  etcdMemberRoutes,
  etcdRoutes,
  etcdTransactionRoutes,
} from "./kv/etcd.ts";
import { etcdLeaseRoutes } from "./kv/etcd_leases.ts";
import { etcdWatchRoutes } from "./kv/etcd_watch.ts";
import { kvRoutes, logRoutes } from "./kv/routes.ts";
import { type WatchHub, watchRoutes } from "./kv/watch.ts";
import {
  findStillKnown,
  joinRoutes,
  membershipRoutes,
} from "./members/routes.ts";
import { pageFileRoute, withPageAtRoot } from "./page/routes.ts";
import { openapiRoute } from "./platform/http/openapi.ts";
import { Problem } from "./platform/http/problem.ts";
import type { Route } from "./platform/http/route.ts";
import { changeRoutes, tokenRoutes } from "./platform/http/token_routes.ts";
import {
  createMetricsPage,
  eventRoutes,
  processRoutes,
} from "./platform/observe/routes.ts";
import { routerRoutes } from "./router/routes.ts";
import { sqlRoutes } from "./sql/routes.ts";

/** Makes a route refuse a request that names another cluster in `X-Pgraft-Cluster`. */
function withClusterCheck(context: NodeContext, route: Route): Route {
  if (!route.path.startsWith("/v1/")) return route;
  return {
    ...route,
    handle: (call) => {
      const meant = call.request.headers.get("x-pgraft-cluster");
      if (meant === null || meant === encodeURIComponent(context.clusterName)) {
        return route.handle(call);
      }
      throw new Problem(
        "conflict",
        "This node belongs to another cluster than the one that was named; nothing was done. Check the address",
      );
    },
  };
}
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

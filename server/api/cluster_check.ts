import type { Route } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import type { NodeContext } from "./context.ts";

/** Makes a route refuse a request that names another cluster in `X-Pgraft-Cluster`. */
export function withClusterCheck(context: NodeContext, route: Route): Route {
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

/**
 * Patroni's `GET /config`: a read-only view of the cluster's configuration.
 *
 * @module
 */
import type { ClusterState } from "../../pg/cluster/mod.ts";
import { isMap } from "../../pg/instance/mod.ts";
import { currentClusterConfig } from "../cluster_config/versions.ts";
import type { Ha } from "../ha/ha.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { hasPermission } from "../platform/http/permissions.ts";
import { defineRoute, type Route, type RouteCall } from "../platform/http/route.ts";
import { PATRONI_CONFIG_RESPONSE, type Writable } from "./patroni_schemas.ts";

/** The route that shows the configuration in Patroni's format. */
export function patroniConfigRoute(ha: Ha): Route {
  return defineRoute(
    "GET /config",
    { access: "read", summary: "Patroni: get the configuration", response: PATRONI_CONFIG_RESPONSE },
    (_input, call) => patroniConfigOf(ha.joined().state(), call),
  );
}

function patroniConfigOf(state: ClusterState, { identity }: RouteCall): JsonOf<typeof PATRONI_CONFIG_RESPONSE> {
  const { parameters, hba, cluster } = currentClusterConfig(state);
  const mode = cluster.synchronousMode;
  const config: Writable<JsonOf<typeof PATRONI_CONFIG_RESPONSE>> = {
    synchronous_mode: mode === "off" ? false : "quorum",
    synchronous_mode_strict: mode === "strict",
    maximum_lag_on_failover: cluster.maximumLagBytes,
    // Values and rules may contain secrets, so callers who are not administrators see only the parameters' names.
    postgresql: hasPermission(identity, "administer")
      ? { parameters, pg_hba: hba.filter((entry) => !isMap(entry)).map(({ rule }) => rule) }
      : { parameters: Object.fromEntries(Object.keys(parameters).map((name) => [name, null])) },
  };
  if (state.paused) config.pause = true;
  return config;
}

/**
 * The contracts of all features in one table, from which `ctl` and the web UI get typed calls. It loads no handlers.
 *
 * May import: server/backup, server/catalog, server/cluster_config, server/health, server/kv, server/members,
 * server/operations, server/platform, server/router, server/sql, server/status, server/upgrade.
 *
 * @module
 */
import { BACKUP_API, BACKUP_SETUP_API } from "../backup/schemas.ts";
import { CATALOG_API } from "../catalog/schemas.ts";
import { CLUSTER_CONFIG_API } from "../cluster_config/schemas.ts";
import { HEALTH_API } from "../health/schemas.ts";
import { KV_API } from "../kv/schemas.ts";
import { MEMBERS_API } from "../members/schemas.ts";
import { OPERATIONS_API } from "../operations/schemas.ts";
import type { RequestOf, ResponseOf } from "../platform/http/contract.ts";
import { PLATFORM_API } from "../platform/http/schemas.ts";
import { ROUTER_API } from "../router/schemas.ts";
import { SQL_API } from "../sql/schemas.ts";
import { FAILOVER_STATUS_API } from "../status/schemas.ts";
import { UPGRADE_API } from "../upgrade/schemas.ts";
import { WEB_UI_API } from "./web_ui_schemas.ts";

export const API = {
  ...PLATFORM_API,
  ...FAILOVER_STATUS_API,
  ...OPERATIONS_API,
  ...CLUSTER_CONFIG_API,
  ...UPGRADE_API,
  ...MEMBERS_API,
  ...BACKUP_API,
  ...BACKUP_SETUP_API,
  ...ROUTER_API,
  ...HEALTH_API,
  ...CATALOG_API,
  ...WEB_UI_API,
  ...KV_API,
  ...SQL_API,
};

/** A method and a path, such as `GET /v1/nodes/:id`. */
export type RouteName = keyof typeof API;
/** The parameters and the body that a route accepts. */
export type RequestTo<N extends RouteName> = RequestOf<typeof API[N]>;
export type BodyFor<N extends RouteName> = NonNullable<RequestTo<N>["body"]>;
/** The JSON that a route returns. */
export type ResponseFrom<N extends RouteName> = ResponseOf<typeof API[N]>;

/** The arguments after a route's name. The request may be left out if nothing in it is required. */
export type RequestArguments<N extends RouteName, More extends unknown[] = []> = object extends RequestTo<N>
  ? [request?: RequestTo<N>, ...More]
  : [request: RequestTo<N>, ...More];

/**
 * The HTTP handlers behind `pgraft ctl sql` and `pgraft ctl sql functions`. schemas.ts has their contracts.
 *
 * @module
 */
import type { Ha } from "../ha/ha.ts";
import { LOCAL_OPERATOR } from "../platform/http/access.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import { requirePrimaryId } from "../status/service.ts";
import { installExtension } from "./extension.ts";
import { SQL_API } from "./schemas.ts";
import { SqlTunnels } from "./tunnel/tunnels.ts";

/** The routes of local logins and of the extension. */
export function sqlRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const tunnels = ha.local && new SqlTunnels(node, ha.local.instance.data.socketDir);
  return bindRoutes(SQL_API, {
    "GET /v1/local-login": async ({ node: wanted }, call) => {
      const { superuser } = node.config.postgresql;
      if (!tunnels || call.identity !== LOCAL_OPERATOR) return { socket: null, superuser };
      const id = wanted ?? await requirePrimaryId(ha, call);
      if (!ha.state().members.has(id)) throw new Problem("not_found", `Node ${id} is not a database node`);
      return { socket: await tunnels.socketOf(id), superuser };
    },
    "POST /v1/functions": async ({ body: { database } }) => {
      const instance = ha.local?.instance ?? null;
      if (!instance) throw new Problem("conflict", "This node does not manage a PostgreSQL server");
      const { files, action, form, version } = await installExtension(instance, database);
      return { database, action, installed_as: form, version, files };
    },
  });
}

/**
 * `GET /v1/statistics`: the total size of the databases and the most expensive statements, from the primary.
 *
 * @module
 */
import { shareResult } from "../../../base/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import { hasPermission } from "../../platform/http/permissions.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import { MemberCall } from "../../platform/member_call.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { InspectQuery } from "../../postgres/inspect.ts";
import { primaryToJson } from "../../status/service.ts";
import { HEALTH_API, type StatisticsJson } from "../schemas.ts";

const MAX_STATEMENTS = 10;
/** How long a result is reused. Computing the size visits every file, and many browsers may poll. */
const CACHE_MS = 15_000;

const TOTAL_SIZE = "select pg_catalog.sum(pg_catalog.pg_database_size(oid)) as bytes from pg_catalog.pg_database";
/** Selects the schema of pg_stat_statements, if the extension is installed and its library is loaded. */
const EXTENSION_SCHEMA = `
select extnamespace::pg_catalog.regnamespace as name
from pg_catalog.pg_extension
where extname = 'pg_stat_statements'
  and pg_catalog.current_setting('shared_preload_libraries') ~ extname`;

/** Selects the statements with the most total time, except pgraft's own, which are recognised by user and text. */
function topStatementsQuery(schema: string): string {
  // `schema` is safe to interpolate, because PostgreSQL quotes the output of regnamespace.
  return `
select pg_catalog.left(query, 1024) as statement,
       datname as database,
       calls,
       mean_exec_time as mean_ms,
       total_exec_time as total_ms
from ${schema}.pg_stat_statements
left join pg_catalog.pg_database on oid = dbid
where calls > 0
  and not (pg_catalog.pg_get_userbyid(userid) = session_user and query ~* 'pg_catalog|pgraft|^checkpoint')
order by total_exec_time desc
limit ${MAX_STATEMENTS}`;
}

type StatementRow = NonNullable<StatisticsJson["statements"]>[number];

/** Queries the local server. `statements` is null if pg_stat_statements is not available. */
async function queryStatistics(query: InspectQuery): Promise<StatisticsJson> {
  const [schema] = await query<{ name: string }>(EXTENSION_SCHEMA);
  const statements = schema ? await query<StatementRow>(topStatementsQuery(schema.name)) : null;
  // This times out on a database with very many files. The statements are useful even so.
  const sizes = await query<{ bytes: number }>(TOTAL_SIZE).catch(logAtDebug("Could not get the database size"));
  return { database_bytes: sizes?.[0]?.bytes ?? null, statements };
}

/** Binds the route, and registers the remote call with which other nodes query the primary. */
export function statisticsRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const queryCached = shareResult(() => ha.inspect(queryStatistics), {
    nowMs: () => node.clock.nowMs(),
    forMs: CACHE_MS,
  });
  const statisticsCall = new MemberCall(node, "statistics", (_input: null) => queryCached());
  return bindRoutes(HEALTH_API, {
    "GET /v1/statistics": async (_input, { identity }) => {
      const primary = primaryToJson(ha);
      if (!primary) {
        throw new Problem(
          "conflict",
          "No primary is accepting connections. Run pgraft ctl failover status for details",
        );
      }
      const statistics = await statisticsCall.ask(primary.id, null);
      if (hasPermission(identity, "administer")) return statistics;
      // A statement may contain user data.
      return { ...statistics, statements: statistics.statements?.map((row) => ({ ...row, statement: null })) ?? null };
    },
  });
}

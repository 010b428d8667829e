import { shareResult } from "../../../base/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { InspectQuery } from "../../ha/postgres/inspect.ts";
import { primaryToJson } from "../../ha/status/responses.ts";
import { Problem } from "../../platform/http/problem.ts";
import { hasRight } from "../../platform/http/permissions.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import { Question } from "../../platform/question.ts";
import { HEALTH_API, type StatisticsJson } from "../schemas.ts";

const MAX_STATEMENTS = 10;
/** Adding up the sizes visits every file, and many pages may ask. */
const SHARED_MS = 15_000;

const SIZE = "select pg_catalog.sum(pg_catalog.pg_database_size(oid)) as bytes from pg_catalog.pg_database";
const SCHEMA = `
select extnamespace::pg_catalog.regnamespace as name from pg_catalog.pg_extension
where extname = 'pg_stat_statements' and pg_catalog.current_setting('shared_preload_libraries') ~ extname`;

/** pgraft's own statements are left out. They are the superuser's, and name the catalog or pgraft. */
function costliestIn(schema: string): string {
  return `
select pg_catalog.left(query, 1024) as statement, datname as database, calls, mean_exec_time as mean_ms, total_exec_time as total_ms
from ${schema}.pg_stat_statements left join pg_catalog.pg_database on oid = dbid
where calls > 0 and not (pg_catalog.pg_get_userbyid(userid) = session_user and query ~* 'pg_catalog|pgraft|^checkpoint')
order by total_exec_time desc limit ${MAX_STATEMENTS}`;
}

async function queryStatistics(query: InspectQuery): Promise<StatisticsJson> {
  const [schema] = await query<{ name: string }>(SCHEMA);
  const statements = schema
    ? await query<NonNullable<StatisticsJson["statements"]>[number]>(costliestIn(schema.name))
    : null;
  const [size] = await query<{ bytes: number }>(SIZE).catch(() => []);
  return { database_bytes: size?.bytes ?? null, statements };
}

export function statisticsRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const own = shareResult(() => ha.inspect(queryStatistics), { nowMs: () => node.clock.nowMs(), forMs: SHARED_MS });
  const question = new Question(node, "statistics", (_input: null) => own());
  return bindRoutes(HEALTH_API, {
    "GET /v1/statistics": async (_input, { identity }) => {
      const primary = primaryToJson(ha);
      if (!primary) throw new Problem("conflict", "No primary is open; pgraft ctl explain says why");
      const found = await question.ask(primary.id, null);
      if (hasRight(identity, "administer")) return found;
      return { ...found, statements: found.statements?.map((one) => ({ ...one, statement: null })) ?? null };
    },
  });
}

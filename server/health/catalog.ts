import { messageOf, quoteIdentifier, quoteLiteral } from "../../base/mod.ts";
import { type Instance, InstanceError } from "../../pg/instance/mod.ts";
import type { InspectQuery } from "../ha/inspect.ts";
import { Problem } from "../platform/http/problem.ts";
import type { DatabasesJson, UsersJson } from "./schemas.ts";

const MAX_ROWS = 5000;
const CONNECT_TIMEOUT_MS = 3000;
const STATEMENT_TIMEOUT_MS = 20_000;

export type CatalogChange =
  | {
    readonly kind: "create_user";
    readonly name: string;
    readonly verifier: string;
    readonly superuser: boolean;
    readonly createdb: boolean;
  }
  | { readonly kind: "set_password"; readonly name: string; readonly verifier: string }
  | { readonly kind: "create_database"; readonly name: string; readonly owner: string };

async function queryAll<T>(query: InspectQuery, text: string): Promise<T[]> {
  const rows = await query<T>(`${text} order by 1 limit ${MAX_ROWS + 1}`);
  if (rows.length <= MAX_ROWS) return rows;
  throw new Problem("conflict", `There are more than ${MAX_ROWS}; list them with pgraft ctl query`);
}

/** Lists the roles that may log in, without those of pgraft. */
export function queryUsers(query: InspectQuery): Promise<UsersJson> {
  return queryAll(
    query,
    `select rolname as name, rolsuper as superuser, rolcreatedb as createdb, rolpassword is not null as has_password,
       array(select distinct pg_catalog.pg_get_userbyid(roleid) from pg_catalog.pg_auth_members where member = a.oid order by 1) as member_of
     from pg_catalog.pg_authid as a where rolcanlogin and rolname !~ '^pgraft_'`,
  );
}

/** Lists the databases, without templates. */
export function queryDatabases(query: InspectQuery): Promise<DatabasesJson> {
  return queryAll(
    query,
    `select datname as name, pg_catalog.pg_get_userbyid(datdba) as owner, pg_catalog.pg_encoding_to_char(encoding) as encoding,
       datcollate as "collation", pg_catalog.pg_stat_get_db_numbackends(oid) as sessions
     from pg_catalog.pg_database where not datistemplate`,
  );
}

function statementOf(change: CatalogChange): string {
  const name = quoteIdentifier(change.name);
  if (change.kind === "create_database") return `create database ${name} owner ${quoteIdentifier(change.owner)}`;
  const password = `password ${quoteLiteral(change.verifier)}`;
  if (change.kind === "set_password") return `alter role ${name} ${password}`;
  const rights = (["superuser", "createdb"] as const).filter((right) => change[right]);
  return `create role ${name} login ${rights.join(" ")} ${password}`;
}

/** Makes a change on the primary, and waits until the standbys have it. */
export async function changeCatalog(
  instance: Pick<Instance, "open" | "barrier">,
  change: CatalogChange,
): Promise<null> {
  const connection = await instance.open({
    timeoutMs: CONNECT_TIMEOUT_MS,
    settings: {
      // The barrier waits for the standbys instead. Here a timeout would end that wait with a success (R26).
      synchronous_commit: "local",
      statement_timeout: String(STATEMENT_TIMEOUT_MS),
      // Keeps the verifier out of PostgreSQL's log.
      log_statement: "none",
      log_min_error_statement: "panic",
      log_min_duration_statement: "-1",
    },
  });
  try {
    await connection.run(statementOf(change), [], STATEMENT_TIMEOUT_MS + CONNECT_TIMEOUT_MS).catch((error) => {
      throw error instanceof InstanceError && error.code === "query_failed"
        ? new Problem("conflict", error.message)
        : error;
    });
    await instance.barrier({ timeoutMs: STATEMENT_TIMEOUT_MS });
    return null;
  } catch (error) {
    if (error instanceof Problem) throw error;
    throw new Problem("outcome_unknown", `The change is not confirmed, and may or may not last: ${messageOf(error)}`);
  } finally {
    await connection.end();
  }
}

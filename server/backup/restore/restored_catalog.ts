/**
 * Queries and adjusts the system catalog of a temporary instance. Each exported function starts a writable server on
 * the restored data directory, and shuts it down again.
 *
 * @module
 */
import { quoteLiteral } from "../../../base/mod.ts";
import type { TableDrop } from "../../../pg/backup/archive/mod.ts";
import { startTemporaryServer, type TemporaryServerOptions } from "../../../pg/backup/postgres/mod.ts";
import type { RunSql } from "../../../pg/instance/mod.ts";

const STATEMENT_TIMEOUT_MS = 600_000;

/** A table as an operator names it. Without a schema, it may be in any. */
export interface TableName {
  readonly schema: string | null;
  readonly name: string;
}

/** A relation in the restored catalog. */
interface FoundTable {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  /** The qualified and quoted name. */
  readonly sql: string;
}

/** A restored data directory on which no server runs. */
interface StoppedInstance {
  readonly destination: TemporaryServerOptions;
  readonly superuser: string;
}

/** Starts a writable server on the instance, calls `run`, and shuts the server down. */
async function withServer<T>(
  { destination, superuser }: StoppedInstance,
  run: (queryIn: (database: string) => RunSql) => Promise<T>,
): Promise<T> {
  // The replica role keeps the ordinary triggers of the restored databases from firing.
  await using server = await startTemporaryServer(destination, { session_replication_role: "replica" });
  if (!await server.untilReady()) throw new Error(`Could not start the temporary instance: ${await server.ended}`);

  /** Returns a function that runs each statement in a new session in the database. */
  function queryIn(database: string): RunSql {
    return async <R>(text: string, ...params: string[]) => {
      const session = await server.connect(superuser, database);
      return await session.run<R>(text, params, STATEMENT_TIMEOUT_MS).finally(() => session.end());
    };
  }

  const result = await run(queryIn);
  await server.stop();
  return result;
}

/** Finds the non-temporary relations with a name. In the query, an empty schema name matches every schema. */
function findTablesNamed(query: RunSql, { schema, name }: TableName): Promise<FoundTable[]> {
  return query(
    `select c.oid::pg_catalog.int8::pg_catalog.float8, nspname as schema, relname as name,
       pg_catalog.format('%I.%I', nspname, relname) as sql
     from pg_catalog.pg_class as c
     join pg_catalog.pg_namespace as n on n.oid = relnamespace
     where relname = $1
       and $2::pg_catalog.name in ('', nspname)
       and relpersistence <> 't'
     order by nspname`,
    name,
    schema ?? "",
  );
}

/** Rolls back prepared transactions. They were uncommitted at the restored time, and would hold their locks forever. */
async function rollBackPrepared(query: RunSql): Promise<void> {
  const prepared = await query<{ gid: string }>(
    "select gid from pg_catalog.pg_prepared_xacts where database = pg_catalog.current_database()",
  );
  for (const { gid } of prepared) await query(`rollback prepared ${quoteLiteral(gid)}`);
}

/**
 * Returns the wanted table if a commit is about to drop it, and null if that commit drops only others.
 *
 * @param wantedDatabase Null if the table may be in any database.
 */
export function findDroppedTable(
  instance: StoppedInstance,
  drop: TableDrop,
  wanted: TableName,
  wantedDatabase: string | null,
): Promise<{ readonly table: FoundTable; readonly database: string } | null> {
  return withServer(instance, async (queryIn) => {
    const [database] = await queryIn("postgres")<{ name: string }>(
      `select datname as name from pg_catalog.pg_database where oid = ${drop.databaseOid}`,
    );
    if (!database) return null;
    if (wantedDatabase !== null && database.name !== wantedDatabase) return null;

    const query = queryIn(database.name);
    await rollBackPrepared(query);
    const candidates = await findTablesNamed(query, wanted);
    const table = candidates.find(({ oid }) => drop.oids.includes(oid));
    return table ? { table, database: database.name } : null;
  });
}

/**
 * Removes all databases but `wanted` and `postgres` from the catalog. Their files may not have been restored, and a
 * login to such a database would crash the server. Returns the OID of `wanted`.
 */
export function hideOtherDatabases(instance: StoppedInstance, wanted: string): Promise<string> {
  return withServer(instance, async (queryIn) => {
    const query = queryIn("postgres");
    const databases = await query<{ oid: string; name: string }>(
      "select oid::pg_catalog.text, datname as name from pg_catalog.pg_database",
    );
    const database = databases.find(({ name }) => name === wanted);
    if (!database) {
      throw new Error(
        `Database ${wanted} did not exist at the recovery target. ` +
          `Available databases: ${databases.map(({ name }) => name).join(", ")}`,
      );
    }
    // DROP DATABASE would refuse one with a subscription or a prepared transaction.
    await query("delete from pg_catalog.pg_database where datname not in ('postgres', $1::pg_catalog.name)", wanted);
    return database.oid;
  });
}

/**
 * Restores a point in time into a temporary instance beside a running node. To save time and disk space it can restore
 * a single database, and it can find the moment before a table was dropped.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, quoteLiteral } from "../../../base/mod.ts";
import { findTableDrops, type RestoreTarget, type TableDrop } from "../../../pg/backup/archive/mod.ts";
import {
  checkDestination,
  databaseOfMainFork,
  readPlannedManifest,
  removeTemporaryInstance,
  restoreDatabase,
  startTemporaryServer,
  type TemporaryServerOptions,
} from "../../../pg/backup/postgres/mod.ts";
import {
  type Binaries,
  DataDir,
  findBinaries,
  findRememberedBinaries,
  hasCode,
  type RunSql,
} from "../../../pg/instance/mod.ts";
import { resolveNodeBinaries } from "../../ha/postgres/binaries.ts";
import { instanceOptions } from "../../ha/postgres/options.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { readRestoreKeys } from "../key_files.ts";
import type { RestoreChoice } from "../repository/archive_search.ts";
import { findRestorePlan, type FoundPlan } from "../repository/find_plan.ts";
import { accessRepository } from "../repository/repository.ts";
import { lockRestore, requireScratchDirectory, temporaryDestinationOf } from "../scratch_directories.ts";
import { describeState } from "./restore.ts";

/** Limits the search for a dropped table, because each false match costs a complete restore. */
const MAX_RESTORES = 5;
const STATEMENT_TIMEOUT_MS = 600_000;
/** Recovery connects to `postgres`, and replaying CREATE DATABASE may copy a template. */
const ALWAYS_RESTORED: readonly string[] = ["postgres", "template0", "template1"];

/** A table as an operator names it. Without a schema, it may be in any. */
export interface TableName {
  readonly schema: string | null;
  readonly name: string;
}

/** What to restore into a temporary instance. */
export interface TemporaryInstanceOptions extends RestoreChoice {
  /** The directory for the instance, instead of `scratch_dir`. */
  readonly dir?: string | null;
  /** The only database that is needed. */
  readonly database?: string | null;
  /** Stops before the last commit that dropped this table. `to` then only chooses the archive. */
  readonly beforeDrop?: TableName | null;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

/** A relation in the restored catalog. */
interface FoundTable {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  /** The qualified and quoted name. */
  readonly sql: string;
}

function findTables(query: RunSql, { schema, name }: TableName): Promise<FoundTable[]> {
  return query(
    `select c.oid::pg_catalog.int8::pg_catalog.float8, nspname as schema, relname as name,
       pg_catalog.format('%I.%I', nspname, relname) as sql
     from pg_catalog.pg_class as c join pg_catalog.pg_namespace as n on n.oid = relnamespace
     where relname = $1 and $2::pg_catalog.name in ('', nspname) and relpersistence <> 't' order by nspname`,
    name,
    schema ?? "",
  );
}

/** Finds the binaries of a backup's major version. After a major upgrade they are not those in `bin_dir`. */
async function binariesOfMajor(config: NodeConfig, major: number): Promise<Binaries> {
  const { postgresql, node } = config;
  if (postgresql.binDir !== null) {
    // Whatever is wrong with bin_dir, the other locations may still have the right version.
    const configured = await findBinaries(postgresql.binDir).catch(logAtDebug("bin_dir has no usable PostgreSQL"));
    if (configured && configured.major === major) return configured;
  }

  const remembered = await findRememberedBinaries(join(node.dataDir, "run"), major);
  if (remembered) return remembered;
  return await resolveNodeBinaries(
    { ...config, postgresql: { ...postgresql, binDir: null, version: major } },
    () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }),
  ).catch((cause) => {
    if (!hasCode(cause, "no_binaries")) throw cause;
    throw new Error(
      `The backup is of PostgreSQL ${major}, whose programs were not found: install them, or add their directory to PATH`,
      { cause },
    );
  });
}

/** A temporary data directory, with the repository connection and the lock that it needs. Disposal removes it. */
export class TemporaryInstance implements AsyncDisposable {
  private constructor(
    readonly destination: TemporaryServerOptions,
    readonly superuser: string,
    private readonly options: TemporaryInstanceOptions,
    private readonly findPlan: (to: RestoreTarget) => Promise<FoundPlan>,
    private readonly initial: FoundPlan,
    private readonly resources: DisposableStack,
  ) {}

  /** Finds the archive, the binaries and the directory. Nothing is restored yet. */
  static async prepare(config: NodeConfig, options: TemporaryInstanceOptions): Promise<TemporaryInstance> {
    const { backup, postgresql } = config;
    const { signal, onProgress, dir } = options;
    if (!postgresql.managed) throw new Error("This node is a witness: run this on one with PostgreSQL");
    if (backup.target === null) throw new Error("This node knows no backup target: run pgraft ctl backup setup TARGET");

    using resources = new DisposableStack();
    const keys = await readRestoreKeys(config);
    const access = resources.use(await accessRepository(backup.target, backup, signal, onProgress));
    const findPlan = (to: RestoreTarget): Promise<FoundPlan> => findRestorePlan(access, keys, { ...options, to });
    const initial = await findPlan(options.to);
    const { major, superuser } = await readPlannedManifest(initial.plan);
    const binaries = await binariesOfMajor(config, major);

    // Unlike createInstance(), this writes none of the running node's files.
    const data = await DataDir.open(instanceOptions(config, { binaries, log: (_level, text) => onProgress(text) }));
    const withScratchDir = { ...config, backup: { ...backup, scratchDir: dir ?? backup.scratchDir } };
    const destination = {
      ...await temporaryDestinationOf(withScratchDir, { instance: { data }, binaries }, "preview"),
      signal,
      onProgress,
    };
    await lockRestore(destination, resources);
    await requireScratchDirectory(destination);
    return new TemporaryInstance(destination, superuser, options, findPlan, initial, resources.move());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    using _resources = this.resources;
    await removeTemporaryInstance(this.destination.dataDir);
  }

  /** Restores the instance and leaves it shut down. Returns a description of its state, or null after a dry run. */
  async restore(): Promise<string | null> {
    const { beforeDrop } = this.options;
    return beforeDrop ? await this.#restoreBeforeDrop(beforeDrop) : await this.#restore(this.initial);
  }

  /** Restores to just before each candidate commit, newest first, until the catalog confirms the drop. */
  async #restoreBeforeDrop(beforeDrop: TableName): Promise<string | null> {
    const { database, signal, onProgress } = this.options;
    const { major, databaseNames } = await readPlannedManifest(this.initial.plan);
    const names = Object.values(databaseNames);
    const drops = findTableDrops(this.initial.plan.wal, major, beforeDrop.name, () => {
      signal.throwIfAborted();
      onProgress(`Searching the WAL for the drop of ${beforeDrop.name}`);
    });

    let restores = 0;
    for await (const drop of drops) {
      // A database that is not in the backup can't be ruled out by its OID.
      const droppedIn = databaseNames[drop.databaseOid];
      if (database && names.includes(database) && droppedIn !== undefined && droppedIn !== database) continue;

      const when = `${new Date(drop.atMs).toISOString()} (${formatLsn(drop.lsn)})`;
      if (restores === MAX_RESTORES) {
        throw new Error(`The drop is not in the last commits before ${when}: give --time`);
      }
      restores += 1;

      onProgress(`A commit at ${when} has dropped tables, and probably ${beforeDrop.name}`);
      const plan = await this.findPlan({ kind: "lsn", lsn: drop.lsn });
      if (await this.#restore(plan) === null) return null;
      const dropped = await this.#findDropped(drop, beforeDrop);
      if (dropped) {
        return `Restored to just before the commit at ${when}, which dropped ${dropped.table.sql} in ${dropped.database}`;
      }
      onProgress("That was another table");
    }
    const where = database ? ` in ${database}` : "";
    throw new Error(
      `The archive has no commit that dropped ${beforeDrop.name}${where}. Check the name. ` +
        "After TRUNCATE, DELETE or DROP DATABASE, give --time",
    );
  }

  /** Starts a writable server on the instance, calls `run`, and shuts the server down. */
  async #withServer<T>(run: (queryIn: (database: string) => RunSql) => Promise<T>): Promise<T> {
    await using server = await startTemporaryServer(this.destination, { session_replication_role: "replica" }, null);
    if (!await server.untilReady()) throw new Error(`The restored copy does not start: ${await server.ended}`);
    const result = await run((database) => async <R>(text: string, ...params: string[]) => {
      const session = await server.connect(this.superuser, database);
      return await session.run<R>(text, params, STATEMENT_TIMEOUT_MS).finally(() => session.end());
    });
    await server.stop();
    return result;
  }

  /** Checks in the restored catalog whether a commit is about to drop the wanted table. */
  #findDropped(drop: TableDrop, wanted: TableName): Promise<{ table: FoundTable; database: string } | null> {
    return this.#withServer(async (queryIn) => {
      const [row] = await queryIn("postgres")<{ database: string }>(
        `select datname as database from pg_catalog.pg_database where oid = ${drop.databaseOid}`,
      );
      if (!row || row.database !== (this.options.database ?? row.database)) return null;
      const query = queryIn(row.database);
      await rollBackPrepared(query);
      const table = (await findTables(query, wanted)).find(({ oid }) => drop.oids.includes(oid));
      return table ? { table, database: row.database } : null;
    });
  }

  /** Restores one plan. Returns a description of the state, or null after a dry run. */
  async #restore({ plan, notes }: FoundPlan): Promise<string | null> {
    const { database, isDryRun, onProgress } = this.options;
    for (const note of notes) onProgress(note);
    const manifest = await readPlannedManifest(plan);
    const databases = Object.entries(manifest.databaseNames);
    const [oid] = databases.find(([, name]) => name === database) ?? [];
    // A database that is newer than the backup may have any other as its template, so then none is skipped.
    const others = databases
      .filter(([otherOid, name]) => oid !== undefined && otherOid !== oid && !ALWAYS_RESTORED.includes(name))
      .map(([otherOid]) => otherOid);
    const isNeeded = ({ path }: { readonly path: string }): boolean => !others.includes(databaseOfMainFork(path) ?? "");
    const needed = { ...manifest, files: manifest.files.filter(isNeeded) };

    await removeTemporaryInstance(this.destination.dataDir);
    await checkDestination(needed, this.destination);
    if (isDryRun) {
      onProgress("Dry run: this can be restored here.");
      return null;
    }
    const skippedFiles = manifest.files.filter((file) => !isNeeded(file));
    const text = describeState(await restoreDatabase(plan, needed, this.destination, skippedFiles), plan);

    if (!database) return text;
    const restoredOid = await this.#withServer((queryIn) => removeOtherDatabases(queryIn("postgres"), database));
    if (others.length === 0 || restoredOid === oid) return text;
    onProgress(`${database} was made or renamed after the backup, so all databases are needed`);
    await removeTemporaryInstance(this.destination.dataDir);
    return describeState(await restoreDatabase(plan, manifest, this.destination), plan);
  }
}

/**
 * Hides the other databases, since a login to one without files would crash the server. Returns the wanted one's OID.
 */
async function removeOtherDatabases(query: RunSql, wanted: string): Promise<string> {
  const rows = await query<{ oid: string; name: string }>(
    "select oid::pg_catalog.text, datname as name from pg_catalog.pg_database",
  );
  const database = rows.find(({ name }) => name === wanted);
  if (!database) {
    throw new Error(`There was no database ${wanted} at that time, but: ${rows.map(({ name }) => name).join(", ")}`);
  }
  // DROP DATABASE would refuse one with a subscription or a prepared transaction.
  await query("delete from pg_catalog.pg_database where datname not in ('postgres', $1::pg_catalog.name)", wanted);
  return database.oid;
}

/** Rolls back prepared transactions. They were uncommitted at the restored time, and would hold their locks forever. */
async function rollBackPrepared(query: RunSql): Promise<void> {
  const prepared = await query<{ gid: string }>(
    "select gid from pg_catalog.pg_prepared_xacts where database = pg_catalog.current_database()",
  );
  for (const { gid } of prepared) await query(`rollback prepared ${quoteLiteral(gid)}`);
}

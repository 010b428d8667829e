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
import { findRestorePlan, type FoundPlan, type RestoreChoice } from "../repository/find_plan.ts";
import { readRestoreKeys } from "../member.ts";
import { describeState } from "./restore.ts";
import { lockRestore, requireScratchDirectory, temporaryDestinationOf } from "../scratch_directories.ts";
import { accessRepository } from "../repository/repository.ts";

/** Each commit that only seemed to drop the table costs a whole restore. */
const MAX_RESTORES = 5;
const STATEMENT_TIMEOUT_MS = 600_000;
/** A recovery logs in to the first, and may have to copy the others. */
const ALWAYS_RESTORED: readonly string[] = ["postgres", "template0", "template1"];

/** A table as an operator names it. Without a schema, it may be in any. */
export interface TableName {
  readonly schema: string | null;
  readonly name: string;
}

export interface TemporaryInstanceOptions extends RestoreChoice {
  /** Where the copy is kept, instead of `scratch_dir`. */
  readonly dir?: string | null;
  /** The only database that is needed. */
  readonly database?: string | null;
  /** Stops before the last commit that dropped this table. `to` then only chooses the archive. */
  readonly beforeDrop?: TableName | null;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

/** A relation in a copy. */
interface FoundTable {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  /** Both, as SQL has them. */
  readonly sql: string;
}

function findTables(query: RunSql, { schema, name }: TableName): Promise<FoundTable[]> {
  return query(
    `select c.oid::pg_catalog.int8::pg_catalog.float8, nspname as schema, relname as name, pg_catalog.format('%I.%I',
      nspname, relname) as sql
     from pg_catalog.pg_class as c join pg_catalog.pg_namespace as n on n.oid = relnamespace
     where relname = $1 and $2::pg_catalog.name in ('', nspname) and relpersistence <> 't' order by nspname`,
    name,
    schema ?? "",
  );
}

/** After a major upgrade, `bin_dir` names programs that can't read an earlier backup. */
async function binariesOfMajor(config: NodeConfig, major: number): Promise<Binaries> {
  const { postgresql, node } = config;
  const own = postgresql.binDir === null ? null : await findBinaries(postgresql.binDir).catch(() => null);
  if (own?.major === major) return own;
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

/** A past state of the database beside this machine's node. Disposal removes it. */
export class TemporaryInstance implements AsyncDisposable {
  private constructor(
    readonly destination: TemporaryServerOptions,
    readonly superuser: string,
    private readonly options: TemporaryInstanceOptions,
    private readonly find: (to: RestoreTarget) => Promise<FoundPlan>,
    private readonly first: FoundPlan,
    private readonly held: DisposableStack,
  ) {}

  /** Finds the archive, the programs and the place. Nothing is restored yet. */
  static async prepare(config: NodeConfig, options: TemporaryInstanceOptions): Promise<TemporaryInstance> {
    const { backup, postgresql } = config;
    const { signal, onProgress, dir } = options;
    if (!postgresql.managed) throw new Error("This node is a witness: run this on one with PostgreSQL");
    if (backup.target === null) throw new Error("This node knows no backup target: run pgraft ctl backup setup TARGET");
    using held = new DisposableStack();
    const keys = await readRestoreKeys(config);
    const access = held.use(await accessRepository(backup.target, backup, signal, onProgress));
    const find = (to: RestoreTarget): Promise<FoundPlan> => findRestorePlan(access, keys, { ...options, to });
    const first = await find(options.to);
    const { major, superuser } = await readPlannedManifest(first.plan);
    const binaries = await binariesOfMajor(config, major);
    // Unlike an instance, this writes none of the running node's files.
    const data = await DataDir.open(instanceOptions(config, { binaries, log: (_level, text) => onProgress(text) }));
    const placed = { ...config, backup: { ...backup, scratchDir: dir ?? backup.scratchDir } };
    const destination = {
      ...await temporaryDestinationOf(placed, { instance: { data }, binaries }, "preview"),
      signal,
      onProgress,
    };
    await lockRestore(destination, held);
    await requireScratchDirectory(destination);
    return new TemporaryInstance(destination, superuser, options, find, first, held.move());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    using _held = this.held;
    await removeTemporaryInstance(this.destination.dataDir);
  }

  /** Leaves a copy that is shut down. Returns its state in words, or null after a dry run. */
  async restore(): Promise<string | null> {
    const { beforeDrop, database, signal, onProgress } = this.options;
    if (!beforeDrop) return await this.#restore(this.first);
    const { major, databaseNames } = await readPlannedManifest(this.first.plan);
    const names = Object.values(databaseNames);
    const drops = findTableDrops(this.first.plan.wal, major, beforeDrop.name, () => {
      signal.throwIfAborted();
      onProgress(`Searching the WAL for the drop of ${beforeDrop.name}`);
    });
    let restores = 0;
    for await (const drop of drops) {
      if (database && names.includes(database) && (databaseNames[drop.databaseOid] ?? database) !== database) continue;
      const when = `${new Date(drop.atMs).toISOString()} (${formatLsn(drop.lsn)})`;
      if (restores++ === MAX_RESTORES) {
        throw new Error(`The drop is not in the last commits before ${when}: give --time`);
      }
      onProgress(`A commit at ${when} has dropped tables, and probably ${beforeDrop.name}`);
      if (await this.#restore(await this.find({ kind: "lsn", lsn: drop.lsn })) === null) return null;
      const found = await this.#findDropped(drop, beforeDrop);
      if (found) {
        return `Restored to just before the commit at ${when}, which dropped ${found.table.sql} in ${found.database}`;
      }
      onProgress("That was another table");
    }
    const where = database ? ` in ${database}` : "";
    throw new Error(
      `The archive has no commit that dropped ${beforeDrop.name}${where}. Check the name. ` +
        "After TRUNCATE, DELETE or DROP DATABASE, give --time",
    );
  }

  /** Starts the copy for writing, and shuts it down afterwards. */
  async #whileOpen<T>(run: (queryIn: (database: string) => RunSql) => Promise<T>): Promise<T> {
    await using server = await startTemporaryServer(this.destination, { session_replication_role: "replica" }, null);
    if (!await server.untilReady()) throw new Error(`The restored copy does not start: ${await server.ended}`);
    const result = await run((database) => async <R>(text: string, ...params: string[]) => {
      const session = await server.connect(this.superuser, database);
      return await session.run<R>(text, params, STATEMENT_TIMEOUT_MS).finally(() => session.end());
    });
    await server.stop();
    return result;
  }

  #findDropped(drop: TableDrop, wanted: TableName): Promise<{ table: FoundTable; database: string } | null> {
    return this.#whileOpen(async (queryIn) => {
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

  /** Returns the state in words; null after a dry run. */
  async #restore({ plan, notes }: FoundPlan): Promise<string | null> {
    const { database, isDryRun, onProgress } = this.options;
    for (const note of notes) onProgress(note);
    const manifest = await readPlannedManifest(plan);
    const databases = Object.entries(manifest.databaseNames);
    const [oid] = databases.find(([, name]) => name === database) ?? [];
    // A database that is newer than the backup may have any other as its template.
    const others = databases.flatMap(([one, name]) => oid && one !== oid && !ALWAYS_RESTORED.includes(name) ? one : []);
    const isNeeded = ({ path }: { readonly path: string }): boolean => !others.includes(databaseOfMainFork(path) ?? "");
    const needed = { ...manifest, files: manifest.files.filter(isNeeded) };
    await removeTemporaryInstance(this.destination.dataDir);
    await checkDestination(needed, this.destination);
    if (isDryRun) {
      onProgress("Dry run: this can be restored here.");
      return null;
    }
    const text = describeState(
      await restoreDatabase(plan, needed, this.destination, manifest.files.filter((file) => !isNeeded(file))),
      plan,
    );
    if (!database) return text;
    const restoredOid = await this.#whileOpen((queryIn) => removeOtherDatabases(queryIn("postgres"), database));
    if (others.length === 0 || restoredOid === oid) return text;
    onProgress(`${database} was made or renamed after the backup, so all databases are needed`);
    await removeTemporaryInstance(this.destination.dataDir);
    return describeState(await restoreDatabase(plan, manifest, this.destination), plan);
  }
}

/** A login to a database without its files would crash the copy. Returns the OID of the wanted one. */
async function removeOtherDatabases(query: RunSql, wanted: string): Promise<string> {
  const rows = await query<{ oid: string; name: string }>(
    "select oid::pg_catalog.text, datname as name from pg_catalog.pg_database",
  );
  const found = rows.find(({ name }) => name === wanted);
  if (!found) {
    throw new Error(`There was no database ${wanted} at that time, but: ${rows.map(({ name }) => name).join(", ")}`);
  }
  // DROP DATABASE would refuse one with a subscription or a prepared transaction.
  await query("delete from pg_catalog.pg_database where datname not in ('postgres', $1::pg_catalog.name)", wanted);
  return found.oid;
}

/** They were not committed at that time, and their locks would last for ever. */
async function rollBackPrepared(query: RunSql): Promise<void> {
  const prepared = await query<{ gid: string }>(
    "select gid from pg_catalog.pg_prepared_xacts where database = pg_catalog.current_database()",
  );
  for (const { gid } of prepared) await query(`rollback prepared ${quoteLiteral(gid)}`);
}

/**
 * A background check that every database can be opened on this node. Its result goes into the agent's report and the
 * health findings.
 *
 * @module
 */
import { type Clock, messageOf, pause } from "../../base/mod.ts";
import { type Instance, InstanceError } from "../../pg/instance/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { withInspectQuery } from "./inspect.ts";

const CHECK_INTERVAL_MS = 10_000;
const LOGIN_TIMEOUT_MS = 2000;
/** The limits keep a round cheap however many databases there are. */
const MAX_NEW_PER_ROUND = 20;
const MAX_FAILURES = 10;
/**
 * SQLSTATEs that say nothing about the database: a lost connection, a recovery conflict, overload, a lock or a
 * shutdown.
 */
const INCONCLUSIVE = /^(08|40|53|55P03|57)/;

/** A connection limit of -2 marks an interrupted DROP DATABASE. */
const DATABASES = `
select oid::bigint, datname as name
from pg_catalog.pg_database
where datallowconn
  and not datistemplate
  and datconnlimit <> -2`;

/** The `postgres` database with a placeholder OID, for when the list of databases cannot be read. */
const POSTGRES: Database = { oid: 0, name: "postgres" };

const LOG = logger("postgresql");

interface Database {
  readonly oid: number;
  readonly name: string;
}

/** A database that the local PostgreSQL cannot open. */
export interface DatabaseFailure extends Database {
  /** PostgreSQL's message. */
  readonly error: string;
}

/**
 * Finds databases that cannot be opened on this node, for example because their locale is not installed. Replication
 * works regardless, so only a login reveals it. Each round tries the failed databases, the new ones, and one other.
 */
export class DatabaseCheck {
  /** The databases that failed their last conclusive login. Only this class writes it, always as a new array. */
  failures: readonly DatabaseFailure[] = [];
  /** The OIDs of the databases that were tried, the least recent first. */
  #tried: readonly number[] = [];

  /** `serving` returns null while PostgreSQL must not be disturbed. */
  constructor(private readonly serving: () => Pick<Instance, "open"> | null) {}

  /** Checks periodically, until the signal aborts. */
  async run(clock: Clock, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      // A server that does not answer at all has its own finding.
      await this.#checkRound().catch((error) => LOG.debug(`Could not check the databases: ${messageOf(error)}`));
      await pause(clock, CHECK_INTERVAL_MS, signal);
    }
  }

  async #checkRound(): Promise<void> {
    const databases = await this.#list().catch(async (error) => {
      await this.#checkPostgresDatabase();
      throw error;
    });
    // While PostgreSQL must not be disturbed, the previous results remain valid.
    if (databases === null) return;
    const due = this.#takeDue(databases);

    const failures: DatabaseFailure[] = [];
    for (const database of databases.values().filter(({ oid }) => due.has(oid))) {
      const failure = await this.#tryLogin(database);
      if (failure) failures.push(failure);
    }

    // A login also fails if the database has just been dropped, renamed or closed, so list them again.
    const current = failures.length > 0 ? await this.#list() : databases;
    if (current === null) return;
    this.failures = failures.filter(({ oid, name }) => current.get(oid)?.name === name).slice(0, MAX_FAILURES);
  }

  /**
   * Records a failure of the `postgres` database. The list of databases is read there, so this may be why listing
   * failed. Without that database, the node cannot become the primary.
   */
  async #checkPostgresDatabase(): Promise<void> {
    const failure = await this.#tryLogin(POSTGRES);
    if (failure) this.failures = [failure, ...this.failures.filter(({ name }) => name !== POSTGRES.name)];
  }

  /** Returns the OIDs to try in this round, and moves them to the end of the rotation. */
  #takeDue(databases: ReadonlyMap<number, Database>): Set<number> {
    const tried = new Set(this.#tried.filter((oid) => databases.has(oid)));
    const failed = this.failures.map(({ oid }) => oid);
    const untried = databases.keys().filter((oid) => !tried.has(oid)).take(MAX_NEW_PER_ROUND);
    const leastRecent = tried.values().take(1);

    const due = new Set([...failed, ...untried, ...leastRecent]);
    this.#tried = [...tried.difference(due), ...due];
    return due;
  }

  /** Lists the databases by OID; null while PostgreSQL must not be disturbed. */
  async #list(): Promise<Map<number, Database> | null> {
    const instance = this.serving();
    if (instance === null) return null;

    const rows = await withInspectQuery(
      instance,
      { timeoutMs: LOGIN_TIMEOUT_MS },
      (query) => query<Database>(DATABASES),
    );
    return new Map(rows.map((row) => [row.oid, row]));
  }

  /** Connects to a database, and returns the failure, if any. An inconclusive attempt keeps the previous result. */
  async #tryLogin(database: Database): Promise<DatabaseFailure | null> {
    const previous = this.failures.find(({ oid }) => oid === database.oid) ?? null;
    const instance = this.serving();
    if (instance === null) return previous;
    try {
      const connection = await instance.open({
        database: database.name,
        loadsLibraries: true,
        timeoutMs: LOGIN_TIMEOUT_MS,
      });
      await connection.end();
      return null;
    } catch (error) {
      if (!(error instanceof InstanceError)) throw error;
      if (error.sqlState === null || INCONCLUSIVE.test(error.sqlState)) return previous;
      return { ...database, error: error.serverMessage };
    }
  }
}

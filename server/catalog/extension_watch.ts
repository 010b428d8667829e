/**
 * Watches for installed extensions whose files are missing on this member, for the health findings. That happens when
 * one is created with plain SQL, or a member is added without its package.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { logger } from "../platform/observe/logger.ts";
import { inKnownDatabase } from "./queries.ts";
import { hasLibrarySql } from "./extensions.ts";

const LOG = logger("ha");

/** The interval between scans, per database, so that an idle node's load does not grow with their number. */
const PAUSE_PER_DATABASE_MS = 30_000;

/** A connection limit of -2 marks a database whose drop was interrupted. */
const DATABASES_SQL = `
select datname as name from pg_catalog.pg_database where datallowconn and not datistemplate and datconnlimit <> -2`;

/** The current database's extensions whose control file or libraries are missing. */
const LACKING_SQL = `
select extname as name, pg_catalog.current_database() as database
from pg_catalog.pg_extension as e
where extname <> 'pgraft' and (
  extname not in (select name from pg_catalog.pg_available_extensions)
  or exists (
    select from (
      select distinct probin
      from pg_catalog.pg_depend join pg_catalog.pg_proc as p on p.oid = objid
      where refobjid = e.oid and deptype = 'e' and classid = 'pg_catalog.pg_proc'::pg_catalog.regclass and probin <> ''
    ) as used
    where not ${hasLibrarySql("probin")}
  )
)
order by 1`;

/** An extension that is installed in a database, but whose files this member lacks. */
export interface MissingExtension {
  readonly name: string;
  readonly database: string;
}

/** Periodically scans all databases for extensions whose files this member lacks. It works on standbys too. */
export class ExtensionWatch {
  /** The last scan's result, which only scans write. A database that could not be queried keeps its earlier result. */
  lacking: readonly MissingExtension[] = [];
  #dueAtMs = -Infinity;
  #scanning: Promise<void> | null = null;

  constructor(private readonly ha: Ha) {}

  /** Starts a scan in the background if one is due. */
  tick(): void {
    if (this.ha.node.clock.nowMs() >= this.#dueAtMs) this.#scanning ??= this.#scan();
  }

  /** Scans now, or joins the scan in progress. Never rejects. */
  async refresh(): Promise<void> {
    this.#scanning ??= this.#scan();
    await this.#scanning;
  }

  async #scan(): Promise<void> {
    const databases = await this.#query<{ name: string }>("postgres", DATABASES_SQL);
    let pauseMs: number;
    if (databases === null) {
      // If PostgreSQL is not serving, scan as soon as it is.
      pauseMs = this.ha.servingInstance() ? PAUSE_PER_DATABASE_MS : 0;
    } else {
      this.lacking = await this.#findLacking(databases);
      pauseMs = databases.length * PAUSE_PER_DATABASE_MS;
    }
    this.#dueAtMs = this.ha.node.clock.nowMs() + pauseMs;
    this.#scanning = null;
  }

  async #findLacking(databases: readonly { name: string }[]): Promise<MissingExtension[]> {
    const lacking: MissingExtension[] = [];
    for (const { name } of databases) {
      const rows = await this.#query<MissingExtension>(name, LACKING_SQL);
      if (rows === null) lacking.push(...this.lacking.filter(({ database }) => database === name));
      else lacking.push(...rows);
    }
    return lacking;
  }

  /** Returns null if the server cannot be queried, which another finding reports. */
  async #query<T>(database: string, sql: string): Promise<T[] | null> {
    const instance = this.ha.node.signal.aborted ? null : this.ha.servingInstance();
    if (!instance) return null;
    try {
      return await inKnownDatabase(instance, database, (query) => query<T>(sql));
    } catch (error) {
      // Nothing awaits a background scan, so every failure has to mean "unknown".
      LOG.debug("Could not check the extensions", { database, error: messageOf(error) });
      return null;
    }
  }
}

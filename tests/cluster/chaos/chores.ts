/**
 * What a database that people use does beside its transactions: reports, bulk updates and maintenance.
 *
 * @module
 */
import type { WireConnection } from "../../kits/postgres/mod.ts";
import { STAND_PORTS } from "../../stand/system.ts";

/** A statement that runs now and then. */
export interface Chore {
  readonly port: number;
  /** The mean time between two runs. */
  readonly everyMs: number;
  /**
   * How long its transaction stays open after the statements, at most. The client does the waiting: pg_sleep would last
   * an hour longer when the server's clock is set back.
   */
  readonly holdMs?: number;
  sql(below: (limit: number) => number): string;
}

export const CHORE_TIMEOUT_MS = 120_000;

/** A row of `bulk` takes about a kilobyte. */
const ROWS_PER_MEGABYTE = 900;
const MEGABYTES_PER_STATEMENT = 50;
const REPORT_SECONDS = 15;

/** Catalogs that every login reads. */
const CATALOGS = [
  "pg_authid",
  "pg_auth_members",
  "pg_database",
  "pg_db_role_setting",
  "pg_class",
  "pg_attribute",
  "pg_index",
];

/** Creates the table that gives the database its size. */
export async function fillDatabase(session: WireConnection, megabytes: number): Promise<void> {
  await session.query("create table bulk (id int primary key, version int, filler text); create table notes (id int)");
  for (let done = 0; done < megabytes; done += MEGABYTES_PER_STATEMENT) {
    const to = Math.min(megabytes, done + MEGABYTES_PER_STATEMENT);
    await session.query(
      `insert into bulk select id, 0, repeat(md5(id::text), 32)
       from generate_series(${done * ROWS_PER_MEGABYTE}, ${to * ROWS_PER_MEGABYTE - 1}) as id`,
      CHORE_TIMEOUT_MS,
    );
  }
}

/** The chores of a database of this size. */
export function dailyChores(megabytes: number): Chore[] {
  const { readOnly, readWrite } = STAND_PORTS;
  const burstRows = MEGABYTES_PER_STATEMENT * ROWS_PER_MEGABYTE;
  return [
    {
      // Its snapshot conflicts with the replay of vacuum, and its lock with that of TRUNCATE.
      port: readOnly,
      everyMs: 5000,
      holdMs: 1000 * REPORT_SECONDS,
      sql: () => "begin isolation level repeatable read; select count(*) from notes",
    },
    { port: readWrite, everyMs: 20_000, sql: () => "truncate notes" },
    // Every failover resets the counters that start autovacuum, and the table would outgrow the disks.
    { port: readWrite, everyMs: 120_000, sql: () => "vacuum bulk" },
    {
      port: readWrite,
      everyMs: 20_000,
      holdMs: 1000,
      sql: (below) => `begin; reindex table ${CATALOGS[below(CATALOGS.length)]}`,
    },
    { port: readWrite, everyMs: 20_000, sql: (below) => `vacuum full ${CATALOGS[below(CATALOGS.length)]}` },
    {
      port: readWrite,
      everyMs: 45_000,
      sql: (below) => {
        const from = below(megabytes + 1) * ROWS_PER_MEGABYTE;
        return `update bulk set version = version + 1 where id between ${from} and ${from + burstRows}`;
      },
    },
  ];
}

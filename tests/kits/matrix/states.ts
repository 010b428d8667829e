/**
 * The rows of the matrix: states of a database that a plain PostgreSQL rides out.
 *
 * @module
 */
import { until } from "../nodes/mod.ts";
import { type WireConnection, WireError } from "../postgres/mod.ts";

/** A state of a database. A superuser enters it, and runs `cure` after the event. */
export interface DatabaseState {
  readonly name: string;
  /** Statements of one session, which stays open. */
  readonly enter: readonly string[];
  /** Opens further sessions. They stay open too. */
  readonly occupy?: (connect: () => Promise<WireConnection>, first: WireConnection) => Promise<void>;
  readonly cure: readonly string[];
  readonly sinceMajor?: number;
  /** Whether the state lets no standby log in or be cloned, so that those events end only when its sessions do. */
  readonly blocksStandbys?: true;
  /** Whether PostgreSQL crashes in a promotion from hot standby (T44). */
  readonly crashesPromotion?: true;
}

/** The parameters of every server in the matrix. The lock table keeps its default size, which differs by version. */
export const MATRIX_PARAMETERS = {
  max_prepared_transactions: "5",
  wal_level: "logical",
};

const SUBTRANSACTIONS = `do $$ begin for i in 1..100 loop
  begin insert into scratch values (i); exception when others then null; end;
end loop; end $$`;

/** Views have no files, so clones stay fast. */
const LOCKS = 10_000;
const MAKE_VIEWS = `do $$ begin for i in 1..${LOCKS} loop
  exit when to_regclass('v${LOCKS}') is not null;
  execute format('create or replace view v%s as select', i);
  if i % 500 = 0 then commit; end if;
end loop; end $$`;
const LOCK_VIEWS = `do $$ begin for i in 1..${LOCKS} loop execute format('lock table v%s', i); end loop; end $$`;

/**
 * Forges a table's age, just beyond the point at which PostgreSQL refuses new IDs. A prepared transaction keeps
 * autovacuum from curing it. The vacuum of another table makes the server compute its limit again.
 */
function nearWraparound(column: "frozenxid" | "minmxid", next: string): string[] {
  const forged = `(${next} + (1::bigint << 31) + 2000000)`;
  return [
    "create table old (a int)",
    "begin; lock table old in share mode; prepare transaction 'old'",
    `update pg_class set rel${column} = ${forged}::text::xid where relname = 'old';
    update pg_database set dat${column} = (${forged} - 1)::text::xid where datname = current_database()`,
    "vacuum scratch",
  ];
}
const CURE_WRAPAROUND = ["rollback prepared 'old'", "vacuum (freeze, truncate false)", "drop table old"];

function forOwnRoles(statement: string): string {
  return `do $$ declare name text; begin
    for name in select rolname from pg_roles where rolname like 'pgraft%' and rolcanlogin loop
      execute format($sql$${statement}$sql$, name);
    end loop; end $$`;
}

function loginTrigger(body: string): Pick<DatabaseState, "enter" | "cure" | "sinceMajor"> {
  return {
    enter: [
      `create function on_login() returns event_trigger security definer language plpgsql as $$ begin ${body}; end $$;
      create event trigger on_login on login execute function on_login()`,
    ],
    cure: ["drop function on_login cascade"],
    sinceMajor: 17,
  };
}

export const STATES = {
  subtransactions: {
    name: "100 open subtransactions",
    enter: ["begin", SUBTRANSACTIONS],
    cure: [],
  },
  preparedLocks: {
    name: "a prepared transaction with 10,000 locks",
    enter: [MAKE_VIEWS, "begin", LOCK_VIEWS, "prepare transaction 'locks'"],
    cure: ["commit prepared 'locks'"],
    crashesPromotion: true,
  },
  preparedLocksWithSlot: {
    name: "those prepared locks beside a logical slot",
    enter: [
      `select pg_create_logical_replication_slot('reader', 'pgoutput')
      where not exists (select from pg_replication_slots where slot_name = 'reader')`,
      MAKE_VIEWS,
      "begin",
      LOCK_VIEWS,
      "prepare transaction 'locks'",
    ],
    cure: [
      "commit prepared 'locks'",
      "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'reader'",
    ],
    crashesPromotion: true,
  },
  wraparound: {
    name: "transaction IDs at their limit",
    enter: nearWraparound("frozenxid", "pg_current_xact_id()::text::bigint"),
    cure: CURE_WRAPAROUND,
  },
  expiredRoles: {
    name: "pgraft's roles have expired",
    enter: [forOwnRoles("alter role %I valid until '2000-01-01'")],
    cure: [],
  },
  guardedTrigger: {
    name: "a login trigger that writes outside recovery",
    ...loginTrigger("if not pg_is_in_recovery() then insert into public.scratch values (0); end if"),
  },
  unguardedTrigger: {
    name: "a login trigger that always writes",
    ...loginTrigger("insert into public.scratch values (0)"),
  },
  multixacts: {
    name: "multixacts at their limit",
    enter: nearWraparound("minmxid", "(select next_multixact_id::text::bigint from pg_control_checkpoint())"),
    cure: CURE_WRAPAROUND,
  },
  fullConnections: {
    name: "every connection is taken",
    enter: [],
    async occupy(connect): Promise<void> {
      try {
        while (true) await connect();
      } catch (error) {
        if (!(error instanceof WireError)) throw error;
      }
    },
    cure: [],
    blocksStandbys: true,
  },
  createDatabase: {
    name: "an unfinished CREATE DATABASE",
    enter: ["drop database if exists unfinished", "begin; lock table pg_shdepend in share mode"],
    async occupy(connect, first): Promise<void> {
      // It ends with its connection.
      (await connect()).query("create database unfinished owner app", 600_000).catch(() => {});
      await until(async () => (await first.query("select from pg_locks where not granted")).rows[0] ?? null, {
        what: "CREATE DATABASE waits",
      });
    },
    cure: [],
  },
  preparedSubtransactions: {
    name: "a prepared transaction with 100 subtransactions",
    enter: ["begin", SUBTRANSACTIONS, "prepare transaction 'many'"],
    cure: ["commit prepared 'many'", "checkpoint"],
  },
  openLocks: { name: "an open transaction with 10,000 locks", enter: [MAKE_VIEWS, "begin", LOCK_VIEWS], cure: [] },
  superuserDefaults: {
    name: "the superuser's defaults break every session",
    enter: [
      "alter role postgres set session_preload_libraries = 'missing'",
      "alter role postgres set default_transaction_read_only = on",
      "alter role postgres set statement_timeout = 1",
      `do $$ begin if current_setting('transaction_timeout', true) is not null then
        alter role postgres set transaction_timeout = 1; end if; end $$`,
    ],
    cure: ["alter role postgres reset all"],
  },
  revokedRights: {
    name: "pgraft's roles have lost their rights",
    enter: [
      "revoke connect on database postgres from public; grant connect on database postgres to app",
      forOwnRoles("alter role %1$I noreplication connection limit 0; revoke pgraft_replication from %1$I"),
    ],
    cure: ["grant connect on database postgres to public"],
  },
  recoveryCommand: {
    name: "a recovery_end_command that does not exist",
    enter: ["alter system set recovery_end_command = 'missing'", "select pg_reload_conf()"],
    cure: ["alter system reset recovery_end_command"],
  },
  lockedCatalog: {
    name: "a lock on the catalog of roles",
    enter: ["begin; lock table pg_authid"],
    cure: [],
    blocksStandbys: true,
  },
} as const satisfies Record<string, DatabaseState>;

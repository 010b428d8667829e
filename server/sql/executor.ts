import { backoffMs, messageOf, pause, present, quoteIdentifier, Waker } from "../../base/mod.ts";
import { type DedicatedConnection, type Instance, InstanceError, OPERATION_ROLE } from "../../pg/instance/mod.ts";
import { RAFT_OPERATION_KINDS } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { ownOpenEpoch } from "../ha/state.ts";
import { logger } from "../platform/observe/logger.ts";
import { nextSqlOperation, SQL_QUEUE, type SqlOperation, type SqlOutcome } from "./queue.ts";
import { errorWithoutValues, normalizeStatements, redactSqlLiterals } from "./statements.ts";

/** The retry delay after an attempt with an unknown outcome. It doubles with each attempt. */
const RETRY = { firstMs: 100, maxMs: 2000 };

const LOG = logger("execute");
/** How long the statements of one operation may take. */
const STATEMENT_TIMEOUT_MS = 30_000;
/** How long they may wait for a lock. */
const LOCK_TIMEOUT_MS = 5000;
/** How long the agent waits beyond the statement timeout before it gives up. */
const GRACE_MS = 5000;
/** How long one of the agent's own statements may take. */
const OWN_TIMEOUT_MS = 10_000;
/** An operation fails after this many interrupted attempts on a server that stayed up. */
const MAX_INTERRUPTIONS = 5;
/** The SQLSTATE for an error that has none: query_canceled. */
const QUERY_CANCELED = "57014";
/** The session starts with the user's search_path, which must apply only to the user's statements. */
const OWN_PATH = "set local search_path = pg_catalog, pg_temp";
const DONE: SqlAttemptResult = { state: "done", sqlState: "", message: "" };
/**
 * Transient errors, usually from the server, the network or a concurrent transaction, cause a retry. The statements can
 * raise these codes too, so retries are bounded: the queue must not block forever.
 */
const TRANSIENT_SQLSTATE = /^(08|53|57P|25006|58|40001$|40P01$)/;
const USED_OBJECT_COUNT = 4;

/** How long to wait for the session of an earlier attempt to terminate. */
const END_TIMEOUT_MS = 2000;

/** A role of the extension that may mark operations as run. */
const MARKER_ROLE = "pgraft_executor";
const NAME = String.raw`(?:"(?:[^"]|"")*"|[A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*)`;

/** Longer SQL is not parsed: a view shows a thousand operations at once. */
const MAX_CHARACTERS = 4096;

/** Runs a statement on an open connection. */
type Query = <T>(text: string, params?: readonly unknown[], timeoutMs?: number) => Promise<T[]>;

/** Runs replicated SQL while this node is the primary, one operation after the other, until the node stops. */
export class SqlExecutor {
  readonly #waker: Waker;
  readonly #open = new Set<DedicatedConnection>();
  /** The current operation, and the errors that interrupted its attempts here while the server stayed up. */
  #current = { index: 0, breaks: [] as unknown[] };

  constructor(private readonly ha: Ha, private readonly instance: Instance) {
    this.#waker = new Waker(ha.node.clock);
    const { scope } = ha.node;
    scope.spawn(() => this.#run());
    scope.onAbort(this.#waker.wake);
    scope.onAbort(() => Promise.all([...this.#open].map((one) => one.end())));
  }

  /** Called when the queue or the primary may have changed. */
  groupChanged(): void {
    this.#waker.wake();
  }

  async #run(): Promise<void> {
    const { clock, signal } = this.ha.node;
    for (let failures = 0; !signal.aborted;) {
      try {
        if (this.#next()) await this.#runNext();
        else await this.#waker.sleep();
        failures = 0;
      } catch (error) {
        if (signal.aborted) return;
        LOG.info("Retrying a replicated SQL operation", { reason: messageOf(error) });
        await pause(clock, backoffMs(++failures, RETRY), signal);
      }
    }
  }

  #next(): SqlOperation | null {
    const { node } = this.ha;
    const mayRun = node.hasJoined && !node.signal.aborted && ownOpenEpoch(node) !== 0;
    return mayRun ? nextSqlOperation(node.state(SQL_QUEUE)) : null;
  }

  async #runNext(): Promise<void> {
    const ha = this.ha;
    // The local state may be stale: another node may be the primary and have run the operation.
    await ha.confirm();
    const epoch = ownOpenEpoch(ha.node);
    const operation = this.#next();
    if (operation === null) return;
    const { index, sql } = operation;
    if (this.#current.index !== index) this.#current = { index, breaks: [] };
    const verdict = await this.#runOnce(operation);
    if (ha.node.signal.aborted) return;
    await ha.node.internal.propose(SQL_QUEUE, {
      type: "finish",
      index,
      outcome: { ...verdict, epoch, atMs: Date.now() },
      sql: redactSqlLiterals(sql),
    });
  }

  /**
   * Runs an operation on the primary exactly once: its index is recorded in the same transaction.
   *
   * @throws {Error} If the outcome is unknown. The caller must retry.
   */
  async #runOnce(operation: SqlOperation): Promise<SqlAttemptResult> {
    try {
      const verdict = await this.#connect(operation, { isForUsers: false }, (own) => this.#attempt(own, operation));
      // An earlier attempt may have committed without any standby's confirmation.
      if (verdict.state === "done") await this.instance.barrier({ timeoutMs: OWN_TIMEOUT_MS });
      return verdict;
    } catch (error) {
      const sqlState = sqlStateOf(error);
      if (sqlState === "" || TRANSIENT_SQLSTATE.test(sqlState)) throw error;
      return failureBy(error, operation);
    }
  }

  async #attempt(own: Query, operation: SqlOperation): Promise<SqlAttemptResult> {
    const { index, database, role } = operation;
    const { breaks } = this.#current;
    const [{ there = 0, trusted = 0 } = {}] = await own<{ there?: number; trusted?: number }>(USED_OBJECTS);
    if (there > trusted) {
      return failed(
        "3F000",
        `What the database "${database}" has in the schema pgraft belongs to no superuser, so nothing runs there: drop or rename it, and create the extension pgraft`,
      );
    }
    if (there !== USED_OBJECT_COUNT) {
      return failed("3F000", `The extension pgraft is not in the database "${database}": create it there`);
    }
    await removeOperationRole(own);
    // A cluster that is restored or loaded from a dump numbers its operations from the start.
    const clusterId = String(this.ha.state().bootstrappedAtMs);
    const [row] = await own<{ isSuper: boolean | null; applied: boolean }>(READINESS, [index, role, clusterId]);
    const { isSuper, applied } = present(row, "PostgreSQL's answer");
    if (applied) return DONE;
    // Only now is it certain that no earlier attempt has committed or still can.
    if (breaks.length >= MAX_INTERRUPTIONS) return failureBy(breaks.at(-1), operation);
    if (isSuper === null) return failed("42704", `There is no role "${role}"`);
    try {
      await makeOperationRole(own, operation, isSuper);
      // The token is needed to mark the operation as applied. The user's statements never see it.
      const [secret] = await own<{ token: string }>(
        "select pgraft._operation_token($1::pg_catalog.int8, $2::pg_catalog.text) as token",
        [
          index,
          clusterId,
        ],
      );
      const { token } = present(secret, "token");
      return await this.#connect(
        operation,
        { user: OPERATION_ROLE, isForUsers: true },
        (session) => runStatements(session, operation, token),
      );
    } catch (error) {
      // If the server is gone, this query throws too, and the attempt is not counted.
      await own("select");
      breaks.push(error);
      throw error;
    } finally {
      await removeOperationRole(own).catch((error) => {
        // The next attempt removes the role first.
        LOG.debug("Could not drop the login role of an SQL operation", { reason: messageOf(error) });
      });
    }
  }

  async #connect<T>(
    { database }: SqlOperation,
    who: { readonly user?: string; readonly isForUsers: boolean },
    use: (query: Query) => Promise<T>,
  ): Promise<T> {
    const connection = await this.instance.open({
      timeoutMs: OWN_TIMEOUT_MS,
      database,
      ...who,
      settings: {
        // Preparatory commits need not be durable: a retry repeats them.
        synchronous_commit: who.isForUsers ? "on" : "off",
        statement_timeout: String(STATEMENT_TIMEOUT_MS),
        lock_timeout: String(LOCK_TIMEOUT_MS),
        idle_in_transaction_session_timeout: String(OWN_TIMEOUT_MS),
      },
    });
    this.#open.add(connection);
    try {
      return await use((text, params = [], timeoutMs = OWN_TIMEOUT_MS) => connection.run(text, params, timeoutMs));
    } finally {
      this.#open.delete(connection);
      await connection.end();
    }
  }
}

/** The result of an operation, before it is committed to the Raft log. */
type SqlAttemptResult = Omit<SqlOutcome, "epoch" | "atMs">;

function failed(sqlState: string, message: string): SqlAttemptResult {
  return { state: "failed", sqlState, message };
}

function sqlStateOf(error: unknown): string {
  const isNamed = error instanceof InstanceError && error.code === "query_failed";
  return isNamed ? error.sqlState ?? "" : "";
}

function failureBy(error: unknown, { index }: SqlOperation): SqlAttemptResult {
  const sqlState = sqlStateOf(error);
  const text = error instanceof InstanceError ? error.serverMessage : messageOf(error);
  return failed(sqlState || QUERY_CANCELED, errorWithoutValues(text) || `Operation ${index} failed`);
}

/** Checks the owners of the extension objects that the agent uses. The database's owner could have forged them. */
const USED_OBJECTS = `
select pg_catalog.count(*)::pg_catalog.int4 as there,
  pg_catalog.count(*) filter (where r.rolsuper)::pg_catalog.int4 as trusted
from (
  select nspowner as owner from pg_catalog.pg_namespace where nspname = 'pgraft'
  union all
  select relowner from pg_catalog.pg_class
    where oid = pg_catalog.to_regclass('pgraft.applied_entries') and relkind = 'r'
  union all
  select proowner from pg_catalog.pg_proc
    where oid = pg_catalog.to_regprocedure('pgraft._operation_token(bigint, text)')
      or oid = pg_catalog.to_regprocedure('pgraft._mark_applied(bigint, bigint, integer, text)')
) as o join pg_catalog.pg_roles as r on r.oid = o.owner`;

const READINESS = `
  select (select rolsuper from pg_catalog.pg_roles where rolname = $2) as "isSuper",
    exists (select from pgraft.applied_entries where raft_index = $1::pg_catalog.int8
      and cluster_id = $3::pg_catalog.text) as applied`;

/**
 * The statements are passed as a setting, so that pg_stat_activity does not show them. Inside EXECUTE they cannot end
 * the transaction. Deferred triggers fire here, with the user's privileges.
 */
const RUN_STATEMENTS = `do $$begin
  execute pg_catalog.current_setting('pgraft.operation');
  set constraints all immediate;
end$$`;

async function runStatements(
  own: Query,
  { index, term, kind, role, sql }: SqlOperation,
  token: string,
): Promise<SqlAttemptResult> {
  const name = quoteIdentifier(role);
  await own(`begin; ${OWN_PATH}`);
  await own("select pg_catalog.set_config('pgraft.operation', $1, true)", [sql]);
  await own(`set local search_path to default; set local role ${name}`);
  await own(RUN_STATEMENTS, [], STATEMENT_TIMEOUT_MS + GRACE_MS);
  // The login role will be dropped, so reassign objects created after RESET ROLE to the operation's role.
  await own(`set local role none; ${OWN_PATH}; set local synchronous_commit = on;
     reassign owned by ${OPERATION_ROLE} to ${name}; drop owned by ${OPERATION_ROLE}`);
  await own(
    "select pgraft._mark_applied($1::pg_catalog.int8, $2::pg_catalog.int8, $3::pg_catalog.int4, $4::pg_catalog.text)",
    [index, term, RAFT_OPERATION_KINDS.indexOf(kind), token],
  );
  await own("commit", [], STATEMENT_TIMEOUT_MS + GRACE_MS);
  return DONE;
}

/**
 * Settings that keep an operation out of the server log. Its statements may hold passwords, and an error's context
 * repeats them.
 */
const QUIET_SETTINGS = [
  "log_statement=none",
  "log_min_error_statement=panic",
  "log_min_duration_statement=-1",
  "log_min_duration_sample=-1",
  "log_transaction_sample_rate=0",
  "log_error_verbosity=terse",
  // An error quotes the value at which it occurred. The operation's result has the error.
  "log_min_messages=log",
];

/** Finds operation sessions by login role, which no statement can change. */
const FORMER_RUNS = `
select a.pid from pg_catalog.pg_stat_activity as a
  join pg_catalog.pg_roles as r on r.oid = a.usesysid
where r.rolname = '${OPERATION_ROLE}'`;

/** Revokes all memberships of and in the operation's role. */
const REVOKE_ALL = `do $$
declare
  command text;
begin
  for command in
    select pg_catalog.format('revoke %I from %I', g.rolname, m.rolname)
        || coalesce(pg_catalog.format(' granted by %I', b.rolname), '') || ' cascade'
      from pg_catalog.pg_auth_members as a
        join pg_catalog.pg_roles as g on g.oid = a.roleid
        join pg_catalog.pg_roles as m on m.oid = a.member
        left join pg_catalog.pg_roles as b on b.oid = a.grantor
      where '${OPERATION_ROLE}' in (g.rolname, m.rolname)
  loop
    execute command;
  end loop;
end $$`;

/** A session that outlived its agent, or its deadline, could still commit. */
async function endFormerRuns(own: Query): Promise<void> {
  const ended = await own(
    `select pg_catalog.pg_terminate_backend(pid, ${END_TIMEOUT_MS}) from (${FORMER_RUNS} offset 0) as former`,
  );
  if (ended.length === 0) return;
  // pg_terminate_backend returns false both for a surviving session and for one that had just ended.
  const left = await own(FORMER_RUNS);
  if (left.length === 0) return;
  throw new Error("The session of an earlier attempt has not terminated yet");
}

/**
 * Terminates all operation sessions and drops their role. If the role still owns objects, it is stripped of its rights
 * and renamed instead: the objects may be needed, and must not block the next operation.
 *
 * @param own A superuser's session.
 * @throws {Error} If a session has not terminated.
 */
async function removeOperationRole(own: Query): Promise<void> {
  await endFormerRuns(own);
  try {
    await own(`drop role if exists ${OPERATION_ROLE}`);
  } catch (error) {
    const hasObjects = error instanceof InstanceError && error.sqlState === "2BP01";
    if (!hasObjects) throw error;
    await retireRole(own);
  }
}

async function retireRole(own: Query): Promise<void> {
  const name = `pgraft_left_${crypto.randomUUID().slice(0, 8)}`;
  await own(`${REVOKE_ALL};
     alter role ${OPERATION_ROLE} nologin nosuperuser;
     alter role ${OPERATION_ROLE} rename to ${name}`);
  LOG.warning(
    "Statements of an operation left objects that belong to no user: look at them with DROP OWNED BY or REASSIGN OWNED BY",
    { role: name },
  );
}

/**
 * Creates the login role for an operation. It gets the requested role and that role's settings. It is always new, so no
 * user can have tampered with it.
 *
 * @param own A superuser's session in the operation's database.
 */
async function makeOperationRole(own: Query, { role }: SqlOperation, isSuper: boolean): Promise<void> {
  const lent = isSuper ? MARKER_ROLE : `${MARKER_ROLE}, ${quoteIdentifier(role)}`;
  await own(`create role ${OPERATION_ROLE} login ${isSuper ? "superuser" : ""};
     grant ${lent} to ${OPERATION_ROLE}`);
  await own(COPY_SETTINGS, [role, QUIET_SETTINGS.join(",")]);
}

/** Copies a role's settings. Per-database settings take precedence over those for all databases. */
const COPY_SETTINGS = `
insert into pg_catalog.pg_db_role_setting (setdatabase, setrole, setconfig)
select s.setdatabase, o.oid, pg_catalog.array_agg(s.setting)
  from pg_catalog.pg_roles as o, (
    select c.setdatabase, u.setting
      from pg_catalog.pg_db_role_setting as c
        join pg_catalog.pg_roles as r on r.oid = c.setrole,
        pg_catalog.unnest(c.setconfig) as u (setting)
      where r.rolname = $1
        and pg_catalog.split_part(u.setting, '=', 1) not in ('role', 'session_authorization')
        and pg_catalog.split_part(u.setting, '=', 1) not in (
          select pg_catalog.split_part(q.setting, '=', 1)
            from pg_catalog.unnest(pg_catalog.string_to_array($2, ',')) as q (setting))
    union all
    select d.oid, q.setting
      from pg_catalog.pg_database as d,
        pg_catalog.unnest(pg_catalog.string_to_array($2, ',')) as q (setting)
      where d.datname = pg_catalog.current_database()
  ) as s
where o.rolname = '${OPERATION_ROLE}'
group by s.setdatabase, o.oid`;

/** The statement prefixes that precede the name of the target table. */
const HEADS: readonly string[] = [
  "create (?:(?:global|local) )?(?:(?:temp|temporary|unlogged|foreign) )?table (?:if not exists )?",
  "alter (?:foreign )?table (?:if exists )?(?:only )?",
  "drop (?:foreign )?table (?:if exists )?",
  `create (?:unique )?index (?:(?:if not exists )?${NAME} )?on (?:only )?`,
  "truncate (?:table )?(?:only )?",
  "(?:insert|merge) into (?:only )?",
  "update (?:only )?",
  "delete from (?:only )?",
];

/** Matches the table name, but neither a keyword before it nor the first name of a list. */
const TARGET = new RegExp(
  `^(?:${HEADS.join("|")})(?!(?:if|only|table) )` +
    String.raw`(${NAME}(?: ?\. ?${NAME})*)(?! ?[\w$."\u0080-\uffff]*,)(?![\w$"\u0080-\uffff]| ?\.)`,
  "i",
);

/**
 * Finds the table that statements change.
 *
 * @returns The name, case-folded as in PostgreSQL; null if a statement has no recognizable table, there are several
 * tables, or the SQL is too long.
 *
 * @example Usage
 * ```ts
 * import { targetTableOf } from "./executor.ts";
 *
 * const target = targetTableOf('create table if not exists App."Things" (n int)');
 * if (target !== 'app."Things"') throw new Error("The table was expected");
 * ```
 */
export function targetTableOf(sql: string): string | null {
  if (sql.length > MAX_CHARACTERS) return null;
  const targets = new Set(normalizeStatements(sql).map(targetOf));
  const [target = null] = targets;
  return targets.size === 1 ? target : null;
}

function targetOf(statement: string): string | null {
  const name = TARGET.exec(statement)?.[1];
  if (name === undefined) return null;
  return name.replaceAll(
    /("(?:[^"]|"")*")|([^"]+)/g,
    (_, quoted, plain) => quoted ?? plain.replaceAll(" ", "").toLowerCase(),
  );
}

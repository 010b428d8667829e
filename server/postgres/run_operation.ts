import { messageOf, present, quoteIdentifier } from "../../base/mod.ts";
import {
  type DedicatedConnection,
  type Instance,
  InstanceError,
  OPERATION_ROLE,
} from "../../pg/instance/mod.ts";
import { RAFT_OPERATION_KINDS } from "../../raft/mod.ts";
import { logger } from "../observe/mod.ts";
import type { SqlOperation, SqlOutcome } from "../state/mod.ts";
import { makeOperationRole, removeOperationRole } from "./operation_role.ts";
import { errorWithoutValues } from "./sql_statements.ts";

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

const LOG = logger("execute");

/** The result of an operation, before it is committed to the Raft log. */
export type SqlAttemptResult = Omit<SqlOutcome, "epoch" | "atMs">;

const DONE: SqlAttemptResult = { state: "done", sqlState: "", message: "" };

/** One attempt to run an operation. The executor can close its connections. */
export interface SqlAttempt {
  readonly instance: Instance;
  readonly operation: SqlOperation;
  /** The errors that interrupted earlier attempts on this node while the server stayed up. */
  readonly breaks: unknown[];
  /** Open connections. */
  readonly open: Set<DedicatedConnection>;
}

/**
 * Transient errors, usually from the server, the network or a concurrent transaction, cause a retry. The statements
 * can raise these codes too, so retries are bounded: the queue must not block forever.
 */
const TRANSIENT_SQLSTATE = /^(08|53|57P|25006|58|40001$|40P01$)/;

function failed(sqlState: string, message: string): SqlAttemptResult {
  return { state: "failed", sqlState, message };
}

/**
 * Runs an operation on the primary exactly once: its index is recorded in the same transaction.
 *
 * @param run The operation and the instance.
 * @returns The result. On success the standbys have confirmed it like any commit.
 * @throws {Error} If the outcome is unknown. The caller must retry.
 */
export async function runOperation(run: SqlAttempt): Promise<SqlAttemptResult> {
  const { instance, operation } = run;
  try {
    const verdict = await attemptOperation(run);
    // An earlier attempt may have committed without any standby's confirmation.
    if (verdict.state === "done") {
      await instance.barrier({ timeoutMs: OWN_TIMEOUT_MS });
    }
    return verdict;
  } catch (error) {
    const sqlState = sqlStateOf(error);
    if (sqlState === "" || TRANSIENT_SQLSTATE.test(sqlState)) throw error;
    return failureBy(error, operation);
  }
}

function sqlStateOf(error: unknown): string {
  const isNamed = error instanceof InstanceError &&
    error.code === "query_failed";
  return isNamed ? error.sqlState ?? "" : "";
}

function failureBy(error: unknown, { index }: SqlOperation): SqlAttemptResult {
  const sqlState = sqlStateOf(error);
  const text = messageOf(error).replace(/^PostgreSQL refused: /, "")
    .replace(` (SQLSTATE ${sqlState})`, "");
  return failed(
    sqlState || QUERY_CANCELED,
    errorWithoutValues(text) || `Operation ${index} failed`,
  );
}

async function withConnection<T>(
  { instance, open, operation }: SqlAttempt,
  who: { readonly user?: string; readonly isForUsers: boolean },
  use: (connection: DedicatedConnection) => Promise<T>,
): Promise<T> {
  const connection = await instance.open({
    timeoutMs: OWN_TIMEOUT_MS,
    database: operation.database,
    ...who,
    settings: {
      // Preparatory commits need not be durable: a retry repeats them.
      synchronous_commit: who.isForUsers ? "on" : "off",
      statement_timeout: String(STATEMENT_TIMEOUT_MS),
      lock_timeout: String(LOCK_TIMEOUT_MS),
      idle_in_transaction_session_timeout: String(OWN_TIMEOUT_MS),
    },
  });
  open.add(connection);
  try {
    return await use(connection);
  } finally {
    open.delete(connection);
    await connection.end();
  }
}

async function attemptOperation(run: SqlAttempt): Promise<SqlAttemptResult> {
  const { operation } = run;
  const { database, role } = operation;
  return await withConnection(run, { isForUsers: false }, async (own) => {
    const schema = await inspectSchema(own);
    if (schema !== "ready") {
      const text = schema === "missing"
        ? `The extension pgraft is not in the database "${database}": create it there`
        : `What the database "${database}" has in the schema pgraft belongs to no superuser, so nothing runs there: drop or rename it, and create the extension pgraft`;
      return failed("3F000", text);
    }
    await removeOperationRole(own);
    const ready = await prepare(own, operation);
    if (ready.applied) return DONE;
    // Only now is it certain that no earlier attempt has committed or still can.
    if (run.breaks.length >= MAX_INTERRUPTIONS) {
      return failureBy(run.breaks.at(-1), operation);
    }
    if (ready.isSuper === null) {
      return failed("42704", `There is no role "${role}"`);
    }
    try {
      await makeOperationRole(own, operation, ready.isSuper);
      const token = await fetchOperationToken(own, operation);
      return await withConnection(
        run,
        { user: OPERATION_ROLE, isForUsers: true },
        (session) => runStatements(session, operation, token),
      );
    } catch (error) {
      // If the server is gone, this query throws too, and the attempt is not counted.
      await own.run("select", [], OWN_TIMEOUT_MS);
      run.breaks.push(error);
      throw error;
    } finally {
      await removeOperationRole(own).catch((error) => {
        // The next attempt removes the role first.
        LOG.debug("Could not drop the login role of an SQL operation", {
          reason: messageOf(error),
        });
      });
    }
  });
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
    where oid = pg_catalog.to_regprocedure('pgraft._operation_token(bigint)')
      or oid = pg_catalog.to_regprocedure('pgraft._mark_applied(bigint, bigint, integer, text)')
) as o join pg_catalog.pg_roles as r on r.oid = o.owner`;
const USED_OBJECT_COUNT = 4;

async function inspectSchema(
  own: DedicatedConnection,
): Promise<"ready" | "missing" | "foreign"> {
  const [row] = await own.run<{ there: number; trusted: number }>(
    USED_OBJECTS,
    [],
    OWN_TIMEOUT_MS,
  );
  const { there = 0, trusted = 0 } = row ?? {};
  if (there > trusted) return "foreign";
  return there === USED_OBJECT_COUNT ? "ready" : "missing";
}

interface Ready {
  readonly isSuper: boolean | null;
  readonly applied: boolean;
}

async function prepare(
  own: DedicatedConnection,
  { index, role }: SqlOperation,
): Promise<Ready> {
  const [ready] = await own.run<Ready>(
    `select (select rolsuper from pg_catalog.pg_roles where rolname = $2) as "isSuper",
       exists (select from pgraft.applied_entries where raft_index = $1::pg_catalog.int8
         and system_id = (select system_identifier::pg_catalog.text from pg_catalog.pg_control_system())) as applied`,
    [index, role],
    OWN_TIMEOUT_MS,
  );
  return present(ready, "PostgreSQL's answer");
}

/** Gets the token that is needed to mark the operation as applied. The user's statements never see it. */
async function fetchOperationToken(
  own: DedicatedConnection,
  { index }: SqlOperation,
): Promise<string> {
  const [row] = await own.run<{ token: string }>(
    "select pgraft._operation_token($1::pg_catalog.int8) as token",
    [index],
    OWN_TIMEOUT_MS,
  );
  return present(row, "token").token;
}

/**
 * The statements are passed as a setting, so that pg_stat_activity does not show them. Inside EXECUTE they cannot end
 * the transaction. Deferred triggers fire here, with the user's privileges.
 */
const RUN_STATEMENTS = `do $$begin
  execute pg_catalog.current_setting('pgraft.operation');
  set constraints all immediate;
end$$`;

async function runStatements(
  session: DedicatedConnection,
  { index, term, kind, role, sql }: SqlOperation,
  token: string,
): Promise<SqlAttemptResult> {
  const own = (text: string, params: readonly unknown[] = []) =>
    session.run(text, params, OWN_TIMEOUT_MS);
  const name = quoteIdentifier(role);
  await own(`begin; ${OWN_PATH}`);
  await own("select pg_catalog.set_config('pgraft.operation', $1, true)", [
    sql,
  ]);
  await own(`set local search_path to default; set local role ${name}`);
  await session.run(RUN_STATEMENTS, [], STATEMENT_TIMEOUT_MS + GRACE_MS);
  // The login role will be dropped, so reassign objects created after RESET ROLE to the operation's role.
  await own(
    `set local role none; ${OWN_PATH}; set local synchronous_commit = on;
     reassign owned by ${OPERATION_ROLE} to ${name}; drop owned by ${OPERATION_ROLE}`,
  );
  await own(
    "select pgraft._mark_applied($1::pg_catalog.int8, $2::pg_catalog.int8, $3::pg_catalog.int4, $4::pg_catalog.text)",
    [index, term, RAFT_OPERATION_KINDS.indexOf(kind), token],
  );
  await session.run("commit", [], STATEMENT_TIMEOUT_MS + GRACE_MS);
  return DONE;
}

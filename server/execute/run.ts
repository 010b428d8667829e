import { messageOf, present } from "../../base/mod.ts";
import {
  type Instance,
  InstanceError,
  OPERATION_ROLE,
  type OwnConnection,
  quoteIdentifier,
} from "../../pg/instance/mod.ts";
import { RAFT_OPERATION_KINDS } from "../../raft/mod.ts";
import { logger } from "../logging/mod.ts";
import type { SqlOperation, SqlOutcome } from "../machine/mod.ts";
import { makeOperationRole, removeOperationRole } from "./operation_role.ts";
import { errorWithoutValues } from "./statements.ts";

/** How long the statements of one operation may take. */
const STATEMENT_TIMEOUT_MS = 30_000;
/** How long they may wait for a lock. */
const LOCK_TIMEOUT_MS = 5000;
/** How much later the agent gives up on a server that does not keep to that. */
const GRACE_MS = 5000;
/** How long one of the agent's own statements may take. */
const OWN_TIMEOUT_MS = 10_000;
/** How often statements may break off on a server that goes on until their operation has failed. */
const MAX_BREAKS = 5;
/** What stands for an error that PostgreSQL has not named: the statements were given up. */
const GIVEN_UP = "57014";
/** The session begins with the path of users, which counts for their statements alone. */
const OWN_PATH = "set local search_path = pg_catalog, pg_temp";

const LOG = logger("execute");

/** What became of an operation, before anybody was told. */
export type Verdict = Omit<SqlOutcome, "epoch" | "atMs">;

const DONE: Verdict = { state: "done", sqlState: "", message: "" };

/** One run of an operation; its connections can be ended from outside. */
export interface Run {
  readonly instance: Instance;
  readonly operation: SqlOperation;
  /** By what its former runs here broke off while the server went on. */
  readonly breaks: unknown[];
  /** Open connections. */
  readonly open: Set<OwnConnection>;
}

/**
 * Mostly the server's or the network's fault, or another transaction's that came in between: it is tried again. But
 * statements can raise each of these as well, and nothing else may wait behind them for ever.
 */
const PASSING = /^(08|53|57P|25006|58|40001$|40P01$)/;

function failed(sqlState: string, message: string): Verdict {
  return { state: "failed", sqlState, message };
}

/**
 * Runs an operation on the primary, once: the index is recorded in its own transaction.
 *
 * @param run The operation and where.
 * @returns What became of it; it is then held by standbys as any commit.
 * @throws {Error} When that is not known, or could not be found out: it is to be run again.
 */
export async function runOperation(run: Run): Promise<Verdict> {
  const { instance, operation } = run;
  try {
    const verdict = await runOver(run);
    // Also what an earlier try has committed may not be held by anybody yet.
    if (verdict.state === "done") {
      await instance.barrier({ timeoutMs: OWN_TIMEOUT_MS });
    }
    return verdict;
  } catch (error) {
    const sqlState = sqlStateOf(error);
    if (sqlState === "" || PASSING.test(sqlState)) throw error;
    return failureBy(error, operation);
  }
}

function sqlStateOf(error: unknown): string {
  const isNamed = error instanceof InstanceError &&
    error.code === "query_failed";
  return isNamed ? error.sqlState ?? "" : "";
}

function failureBy(error: unknown, { index }: SqlOperation): Verdict {
  const sqlState = sqlStateOf(error);
  const text = messageOf(error).replace(/^PostgreSQL refused: /, "")
    .replace(` (SQLSTATE ${sqlState})`, "");
  return failed(
    sqlState || GIVEN_UP,
    errorWithoutValues(text) || `Operation ${index} failed`,
  );
}

async function withConnection<T>(
  { instance, open, operation }: Run,
  who: { readonly user?: string; readonly isForUsers: boolean },
  use: (connection: OwnConnection) => Promise<T>,
): Promise<T> {
  const connection = await instance.open({
    timeoutMs: OWN_TIMEOUT_MS,
    database: operation.database,
    ...who,
    settings: {
      // What only prepares a run is done again where it is lost.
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

async function runOver(run: Run): Promise<Verdict> {
  const { operation } = run;
  const { database, role } = operation;
  return await withConnection(run, { isForUsers: false }, async (own) => {
    const schema = await lookAtSchema(own);
    if (schema !== "ready") {
      const text = schema === "missing"
        ? `The extension pgraft is not in the database "${database}": create it there`
        : `What the database "${database}" has in the schema pgraft belongs to no superuser, so nothing runs there: drop or rename it, and create the extension pgraft`;
      return failed("3F000", text);
    }
    await removeOperationRole(own);
    const ready = await prepare(own, operation);
    if (ready.applied) return DONE;
    // Only now is it known that none of the former runs has committed, or still could.
    if (run.breaks.length >= MAX_BREAKS) {
      return failureBy(run.breaks.at(-1), operation);
    }
    if (ready.isSuper === null) {
      return failed("42704", `There is no role "${role}"`);
    }
    try {
      await makeOperationRole(own, operation, ready.isSuper);
      const token = await drawToken(own, operation);
      return await withConnection(
        run,
        { user: OPERATION_ROLE, isForUsers: true },
        (session) => runStatements(session, operation, token),
      );
    } catch (error) {
      // A server that goes away takes this session along.
      await own.run("select", [], OWN_TIMEOUT_MS);
      run.breaks.push(error);
      throw error;
    } finally {
      await removeOperationRole(own).catch((error) => {
        // The next run begins with it.
        LOG.debug("Could not drop the login role of an SQL operation", {
          reason: messageOf(error),
        });
      });
    }
  });
}

/** What the agent uses of the extension. The database may belong to anybody, who may have made it so. */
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

async function lookAtSchema(
  own: OwnConnection,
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
  own: OwnConnection,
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

/** Only who has it may mark the operation as run; the statements never see it. */
async function drawToken(
  own: OwnConnection,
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
 * The statements come as a value, so that no list of sessions shows them. In EXECUTE none can end the
 * transaction; what they deferred to its end is done with their rights.
 */
const RUN_STATEMENTS = `do $$begin
  execute pg_catalog.current_setting('pgraft.operation');
  set constraints all immediate;
end$$`;

async function runStatements(
  session: OwnConnection,
  { index, term, kind, role, sql }: SqlOperation,
  token: string,
): Promise<Verdict> {
  const own = (text: string, params: readonly unknown[] = []) =>
    session.run(text, params, OWN_TIMEOUT_MS);
  const name = quoteIdentifier(role);
  await own(`begin; ${OWN_PATH}`);
  await own("select pg_catalog.set_config('pgraft.operation', $1, true)", [
    sql,
  ]);
  await own(`set local search_path to default; set local role ${name}`);
  await session.run(RUN_STATEMENTS, [], STATEMENT_TIMEOUT_MS + GRACE_MS);
  // What they made after RESET ROLE belongs to whom they run for, and the session's role goes.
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

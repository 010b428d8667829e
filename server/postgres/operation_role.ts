import { quoteIdentifier } from "../../base/mod.ts";
import {
  type DedicatedConnection,
  InstanceError,
  OPERATION_ROLE,
} from "../../pg/instance/mod.ts";
import { logger } from "../observe/mod.ts";
import type { SqlOperation } from "../state/mod.ts";

/** How long a statement about roles may take. */
const TIMEOUT_MS = 10_000;
/** How long to wait for the session of an earlier attempt to terminate. */
const END_TIMEOUT_MS = 2000;

/** A role of the extension that may mark operations as run. */
const MARKER_ROLE = "pgraft_executor";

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

const LOG = logger("execute");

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
async function endFormerRuns(own: DedicatedConnection): Promise<void> {
  const ended = await own.run(
    `select pg_catalog.pg_terminate_backend(pid, ${END_TIMEOUT_MS}) from (${FORMER_RUNS} offset 0) as former`,
    [],
    TIMEOUT_MS,
  );
  if (ended.length === 0) return;
  // pg_terminate_backend returns false both for a surviving session and for one that had just ended.
  const left = await own.run(FORMER_RUNS, [], TIMEOUT_MS);
  if (left.length === 0) return;
  throw new Error("The session of an earlier attempt has not terminated yet");
}

/**
 * Terminates all operation sessions and drops their role. If the role still owns objects, it is stripped of its
 * rights and renamed instead: the objects may be needed, and must not block the next operation.
 *
 * @param own A superuser's session.
 * @throws {Error} If a session has not terminated.
 */
export async function removeOperationRole(
  own: DedicatedConnection,
): Promise<void> {
  await endFormerRuns(own);
  try {
    await own.run(`drop role if exists ${OPERATION_ROLE}`, [], TIMEOUT_MS);
  } catch (error) {
    const hasObjects = error instanceof InstanceError &&
      error.sqlState === "2BP01";
    if (!hasObjects) throw error;
    await retireRole(own);
  }
}

async function retireRole(own: DedicatedConnection): Promise<void> {
  const name = `pgraft_left_${crypto.randomUUID().slice(0, 8)}`;
  await own.run(
    `${REVOKE_ALL};
     alter role ${OPERATION_ROLE} nologin nosuperuser;
     alter role ${OPERATION_ROLE} rename to ${name}`,
    [],
    TIMEOUT_MS,
  );
  LOG.warning(
    "Statements of an operation left objects that belong to no user: look at them with DROP OWNED BY or REASSIGN OWNED BY",
    { role: name },
  );
}

/**
 * Creates the login role for an operation. It gets the requested role and that role's settings. It is always new, so
 * no user can have tampered with it.
 *
 * @param own A superuser's session in the operation's database.
 * @param operation The operation.
 * @param isSuper Whether the operation's role is a superuser.
 */
export async function makeOperationRole(
  own: DedicatedConnection,
  { role }: SqlOperation,
  isSuper: boolean,
): Promise<void> {
  const lent = isSuper
    ? MARKER_ROLE
    : `${MARKER_ROLE}, ${quoteIdentifier(role)}`;
  await own.run(
    `create role ${OPERATION_ROLE} login ${isSuper ? "superuser" : ""};
     grant ${lent} to ${OPERATION_ROLE}`,
    [],
    TIMEOUT_MS,
  );
  await own.run(COPY_SETTINGS, [role, QUIET_SETTINGS.join(",")], TIMEOUT_MS);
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

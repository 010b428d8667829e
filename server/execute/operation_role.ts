import {
  InstanceError,
  OPERATION_ROLE,
  type OwnConnection,
  quoteIdentifier,
} from "../../pg/instance/mod.ts";
import { logger } from "../logging/mod.ts";
import type { SqlOperation } from "../machine/mod.ts";

/** How long a statement about roles may take. */
const TIMEOUT_MS = 10_000;
/** How long a former run's session has to end. */
const END_TIMEOUT_MS = 2000;

/** A role of the extension that may mark operations as run. The agents of version 0.1.0 log in as it. */
const MARKER_ROLE = "pgraft_executor";

/**
 * What the run of an operation does not log: its statements may hold passwords, and an error's context repeats
 * them.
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

/**
 * Finds runs by the role that they logged in as, which no statement changes. Runs of version 0.1.0 for a superuser
 * have a name only.
 */
const FORMER_RUNS = `
select a.pid from pg_catalog.pg_stat_activity as a
  join pg_catalog.pg_roles as r on r.oid = a.usesysid
where r.rolname in ('${OPERATION_ROLE}', '${MARKER_ROLE}')
  or (r.rolsuper and a.application_name = '${MARKER_ROLE}')`;

/** Takes a role out of all others, and all others out of it. */
function revokeAll(role: string): string {
  return `do $$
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
      where '${role}' in (g.rolname, m.rolname)
  loop
    execute command;
  end loop;
end $$`;
}

/** A session that outlived its agent, or its deadline, could still commit. */
async function endFormerRuns(own: OwnConnection): Promise<void> {
  const ended = await own.run(
    `select pg_catalog.pg_terminate_backend(pid, ${END_TIMEOUT_MS}) from (${FORMER_RUNS} offset 0) as former`,
    [],
    TIMEOUT_MS,
  );
  if (ended.length === 0) return;
  // It says no both of one that goes on and of one that had just ended.
  const left = await own.run(FORMER_RUNS, [], TIMEOUT_MS);
  if (left.length === 0) return;
  throw new Error("The session of an earlier attempt has not terminated yet");
}

/**
 * Ends what runs of operations there are, and removes their role. One that owns something all the same loses every
 * right and its name: what it owns may be needed, and nobody can hold up the next operation by it.
 *
 * @param own A superuser's session.
 * @throws {Error} When a run has not ended.
 */
export async function removeOperationRole(own: OwnConnection): Promise<void> {
  await endFormerRuns(own);
  try {
    await own.run(`drop role if exists ${OPERATION_ROLE}`, [], TIMEOUT_MS);
  } catch (error) {
    const hasObjects = error instanceof InstanceError &&
      error.sqlState === "2BP01";
    if (!hasObjects) throw error;
    await setAside(own);
  }
}

async function setAside(own: OwnConnection): Promise<void> {
  const name = `pgraft_left_${crypto.randomUUID().slice(0, 8)}`;
  await own.run(
    `${revokeAll(OPERATION_ROLE)};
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
 * Makes the role as which an operation's session logs in. It has the operation's role, that one's settings, and
 * nothing that anybody could have prepared.
 *
 * @param own A superuser's session in the operation's database.
 * @param operation The operation.
 * @param isSuper Whether its role is a superuser.
 */
export async function makeOperationRole(
  own: OwnConnection,
  { role }: SqlOperation,
  isSuper: boolean,
): Promise<void> {
  const lent = isSuper
    ? MARKER_ROLE
    : `${MARKER_ROLE}, ${quoteIdentifier(role)}`;
  // An agent of version 0.1.0 leaves its last loan with the role that marks.
  await own.run(
    `${revokeAll(MARKER_ROLE)};
     create role ${OPERATION_ROLE} login ${isSuper ? "superuser" : ""};
     grant ${lent} to ${OPERATION_ROLE}`,
    [],
    TIMEOUT_MS,
  );
  await own.run(COPY_SETTINGS, [role, QUIET_SETTINGS.join(",")], TIMEOUT_MS);
}

/** What is said of a role in one database wins over what is said of it in all. */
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

/**
 * The SQL for the members' replication roles. Each member has its own role, `<group>_<id>`, so that a removed member
 * can be locked out without affecting the others. The group role holds the privileges, and cannot log in.
 *
 * In the functions named `...Sql`, `group` is an SQL expression for the name of the group role, such as `$1`.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral, randomId, sendSignal } from "../../../base/mod.ts";
import type { InstanceOptions } from "../host/options.ts";
import { LOGIN_TRIGGER_MAJOR } from "../host/session_settings.ts";
import type { RunSql } from "./connection.ts";

/** The attributes of a disabled role. */
const LOGIN_DISABLED = "NOLOGIN NOREPLICATION PASSWORD NULL";
/** The attributes of a role that can log in without any restriction. */
export const LOGIN_ENABLED = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'";

/** What pg_rewind needs on its source, by its documentation. */
const REWIND_FUNCTIONS: readonly string[] = [
  "pg_ls_dir(text, boolean, boolean)",
  "pg_stat_file(text, boolean)",
  "pg_read_binary_file(text)",
  "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/** Maps the roles that may stream, clone and rewind to their password verifiers. */
export type ReplicationRoles = ReadonlyMap<string, string>;

interface Role {
  readonly name: string;
  readonly verifier: string | null;
  /** Null if anything but NOLOGIN would keep the role from streaming. */
  readonly usableVerifier: string | null;
  readonly canLogin: boolean;
  readonly isInGroup: boolean;
}

/**
 * Statements, one line each, that create or reset the members' group role: it has pg_rewind's privileges and cannot log
 * in.
 */
export function groupStatements(group: string, { exists }: { readonly exists: boolean }): string[] {
  const role = quoteIdentifier(group);
  const statements = [
    `ALTER ROLE ${role} WITH ${LOGIN_DISABLED}`,
    `GRANT CONNECT ON DATABASE postgres TO ${role}`,
    ...REWIND_FUNCTIONS.map((signature) => `GRANT EXECUTE ON FUNCTION pg_catalog.${signature} TO ${role}`),
  ];
  if (!exists) statements.unshift(`CREATE ROLE ${role}`);
  return statements;
}

/** Creates, repairs and disables roles. Returns those whose sessions must end. */
export async function reconcileMemberRoles(
  options: InstanceOptions,
  members: ReplicationRoles,
  run: RunSql,
): Promise<string[]> {
  const group = options.replicationUser;
  const roles = await run<Role>(
    `select rolname as name, rolpassword as verifier, rolcanlogin as "canLogin",
         ${usableVerifierSql("$1")} as "usableVerifier", ${isInGroupSql("$1")} as "isInGroup"
       from pg_catalog.pg_authid where rolname = $1 or rolname ~ ('^' || $1 || '_[0-9]+$')`,
    group,
  );
  const existing = new Map(roles.map((role) => [role.name, role]));
  if (!existing.has(group)) {
    for (const statement of groupStatements(group, { exists: false })) await run(statement);
  }

  // Disable the roles of former members.
  const changed: string[] = [];
  for (const { name, canLogin } of roles) {
    if (members.has(name) || !canLogin) continue;
    await run(`ALTER ROLE ${quoteIdentifier(name)} WITH ${LOGIN_DISABLED}`);
    changed.push(name);
  }

  // Create or repair the roles of current members.
  for (const [name, verifier] of members) {
    const role = existing.get(name);
    if (role?.canLogin && role.usableVerifier === verifier) continue;
    await createOrRepairRole(options, { name, verifier }, role, run);
    // Existing sessions have logged in with another password.
    if (role?.verifier !== verifier) changed.push(name);
  }
  return changed;
}

/** Gives a member a role that can stream. `role` is the one that currently has its name, if any. */
async function createOrRepairRole(
  options: InstanceOptions,
  { name, verifier }: { readonly name: string; readonly verifier: string },
  role: Role | undefined,
  run: RunSql,
): Promise<void> {
  const group = options.replicationUser;
  const quoted = quoteIdentifier(name);

  // Anybody with CREATEROLE can take the name before the member joins, and would share the privileges of the role.
  const isForeign = role && !role.isInGroup && role.verifier !== verifier;
  if (isForeign) {
    const newName = `pgraft_left_${randomId()}`;
    await run(`ALTER ROLE ${quoted} WITH ${LOGIN_DISABLED}; ALTER ROLE ${quoted} RENAME TO ${newName}`);
    options.log("info", "conflicting_role_renamed", "Disabled and renamed a role whose name pgraft needs", {
      role: name,
      new_name: newName,
    });
  }
  if (!role || isForeign) await run(`CREATE ROLE ${quoted} IN ROLE ${quoteIdentifier(group)}`);
  await run(`GRANT ${quoteIdentifier(group)} TO ${quoted}`);
  await run(
    `ALTER ROLE ${quoted} WITH ${LOGIN_ENABLED} REPLICATION PASSWORD ${quoteLiteral(verifier)};
      ${withoutLoginTriggers(quoted, options.binaries.major)}`,
  );
}

/**
 * Terminates the walsenders that use a member's name without its role, and returns their roles. Those lose REPLICATION
 * first, so that they cannot reconnect.
 */
export async function revokeImpersonators(group: string, run: RunSql): Promise<string[]> {
  const sessions = await run<{ pid: number; name: string }>(
    `select pid, usename as name from pg_catalog.pg_stat_activity where ${revocableImpersonatorSql("$1")}`,
    group,
  );
  const names = [...new Set(sessions.map(({ name }) => name))];
  for (const name of names) await run(`ALTER ROLE ${quoteIdentifier(name)} WITH NOREPLICATION`);
  for (const { pid } of sessions) sendSignal(pid, "SIGTERM");
  return names;
}

/** A statement that exempts an already quoted role from users' login triggers; empty if the version has none. */
export function withoutLoginTriggers(role: string, major: number): string {
  return major >= LOGIN_TRIGGER_MAJOR ? `ALTER ROLE ${role} SET event_triggers = off;` : "";
}

/**
 * An SQL expression on `pg_stat_activity`: the session's role if that is a member's, else null. A walsender whose role
 * was dropped keeps running without a name. It is reported under the group's name, which no member uses.
 */
export function memberRoleSql(group: string): string {
  return `coalesce(case when usename = ${group} or usename ~ ('^' || ${group} || '_[0-9]+$') then usename
    when backend_type = 'walsender' and usesysid is not null and usename is null then ${group}::pg_catalog.name end)`;
}

/**
 * An SQL value of a row of `pg_authid`: the verifier of a member's role, or null if the role could not stream with it
 * at any time from now on.
 */
export function usableVerifierSql(group: string): string {
  return `case when rolreplication and rolconnlimit = -1 and coalesce(rolvaliduntil = 'infinity', true)
    and ${isInGroupSql(group)} then rolpassword end`;
}

function isInGroupSql(group: string): string {
  return `oid in (select member from pg_catalog.pg_auth_members
    where roleid = (select oid from pg_catalog.pg_authid where rolname = ${group}))`;
}

/**
 * An SQL condition on `pg_stat_replication`: the connection uses a member's name but not that member's role.
 *
 * PostgreSQL identifies synchronous standbys only by `application_name`, ignoring case, and trusts their flush LSN. So
 * any role with REPLICATION could confirm commits that no standby has.
 */
export function impersonatesMemberSql(group: string): string {
  return `application_name ~* '^pgraft_[0-9]+_'
    and usename <> ${group} || '_' || pg_catalog.split_part(application_name, '_', 2)`;
}

/**
 * An SQL condition on `pg_stat_activity`: a non-superuser impersonates a member. A superuser cannot be stopped, and
 * could change the standby list anyway.
 */
export function revocableImpersonatorSql(group: string): string {
  return `backend_type = 'walsender' and ${impersonatesMemberSql(group)}
    and usesysid in (select oid from pg_catalog.pg_roles where not rolsuper)`;
}

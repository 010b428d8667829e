import { messageOf, quoteIdentifier, quoteLiteral, randomId, sendSignal } from "../../../base/mod.ts";
import { createScramVerifier } from "../../protocol/mod.ts";
import { type Connections, DEFAULT_QUERY_TIMEOUT_MS, type RunSql } from "./connection.ts";
import { LOGIN_TRIGGER_MAJOR } from "../host/session_settings.ts";
import type { InstanceOptions } from "../host/data_dir.ts";
import { hasCode, sqlStateOf, TOO_MANY_CONNECTIONS } from "../host/errors.ts";
import { IDENT_ALL_MAJOR, LOGIN_CHECK_ROLE } from "../config/hba.ts";
import { holdsWithin, settleWithin, type Timeout } from "../host/processes.ts";
import { didNotEnd } from "./sessions.ts";

const LOCK_POLL_MS = 100;
/** The address at which this machine reaches a server that listens on all addresses. */
const LOOPBACK_FOR: Readonly<Record<string, string>> = { "0.0.0.0": "127.0.0.1", "::": "::1" };
/** The attributes of a disabled role. */
const CLOSED = "NOLOGIN NOREPLICATION PASSWORD NULL";
/** The attributes of a role that nothing keeps from logging in. */
const OPEN = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'";
/** pg_ident.conf names so many roles at most. */
const MAX_LISTED_ROLES = 1000;
/** What pg_rewind needs on its source, by its documentation. */
const REWIND_FUNCTIONS: readonly string[] = [
  "pg_ls_dir(text, boolean, boolean)",
  "pg_stat_file(text, boolean)",
  "pg_read_binary_file(text)",
  "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/** Turns statement logging off, because the statement contains a password verifier. */
export const NO_STATEMENT_LOGGING = {
  log_statement: "none",
  log_min_error_statement: "panic",
  log_min_duration_statement: "-1",
  log_min_duration_sample: "-1",
  log_transaction_sample_rate: "0",
};

/** The settings of a session that changes roles. */
export const QUIET_SETTINGS = {
  ...NO_STATEMENT_LOGGING,
  synchronous_commit: "local",
  // Before `event_triggers` exists, this keeps a user's event triggers from firing for GRANT.
  session_replication_role: "replica",
};

/**
 * Statements, one line each, that create or reset the members' group role: it has pg_rewind's privileges and cannot log
 * in.
 */
export function groupStatements(group: string, isThere: boolean): string[] {
  const role = quoteIdentifier(group);
  return [
    ...isThere ? [] : [`CREATE ROLE ${role}`],
    `ALTER ROLE ${role} WITH ${CLOSED}`,
    `GRANT CONNECT ON DATABASE postgres TO ${role}`,
    ...REWIND_FUNCTIONS.map((each) => `GRANT EXECUTE ON FUNCTION pg_catalog.${each} TO ${role}`),
  ];
}

interface Role {
  readonly name: string;
  readonly verifier: string | null;
  /** Null if anything but NOLOGIN would keep the role from streaming. */
  readonly usableVerifier: string | null;
  readonly isOpen: boolean;
  readonly isInGroup: boolean;
}

/** Maps the roles that may stream, clone and rewind to their password verifiers. */
export type ReplicationRoles = ReadonlyMap<string, string>;

/** The result of one login over TCP. */
export type LoginCheck =
  | { readonly kind: "ok" }
  /** All connection slots for clients are taken. */
  | { readonly kind: "full" }
  | { readonly kind: "refused"; readonly why: string };

/** The members' replication roles, and the role that checks whether clients can log in. */
export class MemberLogins {
  readonly #options: InstanceOptions;

  constructor(options: InstanceOptions, private readonly connections: Connections) {
    this.#options = options;
  }

  /** On a primary: creates or repairs the role of `checkLogin`, and returns its new password. */
  resetLoginCheckRole(): Promise<string> {
    const password = crypto.randomUUID();
    return this.connections.session({ timeoutMs: DEFAULT_QUERY_TIMEOUT_MS, settings: QUIET_SETTINGS }, async (run) => {
      const found = await run("select from pg_catalog.pg_roles where rolname = $1", LOGIN_CHECK_ROLE);
      const verb = found.length === 0 ? "CREATE" : "ALTER";
      // A random password needs no stretching, which would hold this thread for 10 ms at each check.
      const verifier = quoteLiteral(createScramVerifier(password, undefined, 1));
      // The message marks the commit as pgraft's own, so that it is never counted as lost.
      await run(
        `${verb} ROLE ${LOGIN_CHECK_ROLE} WITH ${OPEN} PASSWORD ${verifier};
        ${withoutLoginTriggers(LOGIN_CHECK_ROLE, this.#options.binaries.major)}
        GRANT CONNECT ON DATABASE postgres TO ${LOGIN_CHECK_ROLE};
        SELECT pg_catalog.pg_logical_emit_message(true, 'pgraft', '')`,
      );
      return password;
    });
  }

  /** The roles that may log in, superusers first, where pg_ident.conf must name each. */
  async listForIdent({ timeoutMs }: Timeout): Promise<string[]> {
    if (this.#options.binaries.major >= IDENT_ALL_MAJOR) return [];
    const rows = await this.connections.run<{ name: string }>(
      "work",
      "select rolname as name from pg_catalog.pg_authid where rolcanlogin order by not rolsuper, oid limit $1::int",
      [MAX_LISTED_ROLES],
      timeoutMs,
    );
    return rows.map(({ name }) => name);
  }

  /**
   * Logs in as a client does: over TCP, with a password, without a reserved connection slot. Only the open pg_hba file
   * admits the role, so a login also proves that the postmaster has loaded that file.
   *
   * @throws {InstanceError} When PostgreSQL does not answer. The write probe judges that (R9).
   */
  async checkLogin(password: string): Promise<LoginCheck> {
    const { host, port } = this.#options.listen;
    try {
      const connection = await this.connections.open({
        timeoutMs: DEFAULT_QUERY_TIMEOUT_MS,
        user: LOGIN_CHECK_ROLE,
        tcp: { host: LOOPBACK_FOR[host] ?? host, port, password },
      });
      await connection.end();
      return { kind: "ok" };
    } catch (error) {
      if (!hasCode(error, "query_failed")) throw error;
      if (sqlStateOf(error) !== TOO_MANY_CONNECTIONS) return { kind: "refused", why: messageOf(error) };
      // The limit of this one database has the same code. It is checked after the password and the server's limit.
      return { kind: messageOf(error).includes("too many connections for database") ? "ok" : "full" };
    }
  }

  /**
   * On a primary, enables exactly the wanted member roles and terminates the sessions of roles that were removed or
   * changed password. A standby gets its roles by replication, so it only terminates sessions. Returns the roles that
   * impersonated a member and lost REPLICATION.
   */
  setReplicationRoles(wanted: ReplicationRoles, { timeoutMs }: Timeout): Promise<string[]> {
    const group = this.#options.replicationUser;
    return this.connections.session({ timeoutMs, settings: QUIET_SETTINGS }, async (run, ownPid) => {
      const [server] = await run<{ isStandby: boolean }>(`select pg_catalog.pg_is_in_recovery() as "isStandby"`);
      const changed = server?.isStandby
        ? []
        : await this.#pastMembersLocks(run, ownPid, () => changeRoles(this.#options, wanted, run));
      const posing = server?.isStandby ? [] : await stopPosing(group, run);
      const ended = new Set<number>();
      const areGone = await holdsWithin(timeoutMs, async () => {
        const sessions = await run<{ pid: number; name: string }>(
          `select pid, name from pg_catalog.pg_stat_activity, ${memberRoleSql("$1")} as name where name is not null`,
          group,
        );
        // Sessions that reconnect with the new password are spared.
        const unwanted = sessions.filter(({ pid, name }) =>
          !wanted.has(name) || ended.has(pid) || (ended.size === 0 && changed.includes(name))
        );
        for (const { pid } of unwanted) {
          ended.add(pid);
          sendSignal(pid, "SIGTERM");
        }
        return unwanted.length === 0;
      });
      if (!areGone) throw didNotEnd("Sessions of members that left", timeoutMs);
      for (const name of changed) {
        // A role that owns objects cannot be dropped and stays disabled.
        if (name !== group && !wanted.has(name)) {
          await run(`DROP ROLE ${quoteIdentifier(name)}`).catch((error) =>
            this.#options.log("debug", messageOf(error))
          );
        }
      }
      return posing;
    });
  }

  /** From 16 on, a role may change its own password. A former member could so lock its row, and keep its login. */
  async #pastMembersLocks<T>(run: RunSql, pid: number, change: () => Promise<T>): Promise<T> {
    const group = this.#options.replicationUser;
    const prepared = await run<{ gid: string }>(
      "select gid from pg_catalog.pg_prepared_xacts where owner ~ ('^' || $1 || '_[0-9]+$')",
      group,
    );
    for (const { gid } of prepared) await run(`rollback prepared ${quoteLiteral(gid)}`);
    const changing = change();
    while (!await settleWithin(LOCK_POLL_MS, changing)) {
      const blockers = `select pg_catalog.pg_terminate_backend(pid) from pg_catalog.pg_stat_activity
        where ${memberRoleSql("$1")} is not null and pid = any (pg_catalog.pg_blocking_pids($2))`;
      await this.connections.run("work", blockers, [group, pid], DEFAULT_QUERY_TIMEOUT_MS);
    }
    return await changing;
  }
}

/**
 * An SQL value of a row of `pg_stat_activity`: its role if that is a member's, else null. A stream outlives its role,
 * whose name is then unknown, so it counts as that of the group, which no member uses.
 */
export function memberRoleSql(group: string): string {
  return `coalesce(case when usename = ${group} or usename ~ ('^' || ${group} || '_[0-9]+$') then usename
    when backend_type = 'walsender' and usesysid is not null and usename is null then ${group}::pg_catalog.name end)`;
}

function withoutLoginTriggers(role: string, major: number): string {
  return major >= LOGIN_TRIGGER_MAJOR ? `ALTER ROLE ${role} SET event_triggers = off;` : "";
}

/**
 * An SQL value of a row of `pg_authid`: the verifier of a member's role, or null if the role could not stream with it
 * at any time from now on.
 *
 * @param group The parameter that holds the name of the members' group.
 */
export function usableVerifierSql(group: string): string {
  return `case when rolreplication and rolconnlimit = -1 and coalesce(rolvaliduntil = 'infinity', true)
    and ${isInGroupSql(group)} then rolpassword end`;
}

function isInGroupSql(group: string): string {
  return `oid in (select member from pg_catalog.pg_auth_members
    where roleid = (select oid from pg_catalog.pg_authid where rolname = ${group}))`;
}

/** Creates, repairs and disables roles. Returns those whose sessions must end. */
async function changeRoles(options: InstanceOptions, members: ReplicationRoles, run: RunSql): Promise<string[]> {
  const { replicationUser: group, binaries: { major } } = options;
  const roles = await run<Role>(
    `select rolname as name, rolpassword as verifier, rolcanlogin as "isOpen",
         ${usableVerifierSql("$1")} as "usableVerifier", ${isInGroupSql("$1")} as "isInGroup"
       from pg_catalog.pg_authid where rolname = $1 or rolname ~ ('^' || $1 || '_[0-9]+$')`,
    group,
  );
  const known = new Map(roles.map((role) => [role.name, role]));
  if (!known.has(group)) {
    for (const each of groupStatements(group, false)) await run(each);
  }
  const changed: string[] = [];
  for (const { name, isOpen } of roles) {
    if (members.has(name) || !isOpen) continue;
    await run(`ALTER ROLE ${quoteIdentifier(name)} WITH ${CLOSED}`);
    changed.push(name);
  }
  for (const [name, verifier] of members) {
    const role = known.get(name);
    if (role?.isOpen && role.usableVerifier === verifier) continue;
    const quoted = quoteIdentifier(name);
    // Anybody with CREATEROLE can take the name before the member joins, and would share the rights of the role.
    const isForeign = role && !role.isInGroup && role.verifier !== verifier;
    if (isForeign) {
      const left = `pgraft_left_${randomId()}`;
      await run(`ALTER ROLE ${quoted} WITH ${CLOSED}; ALTER ROLE ${quoted} RENAME TO ${left}`);
      options.log("info", `The role ${name} was not made by pgraft, so it was disabled and renamed to ${left}`);
    }
    if (!role || isForeign) await run(`CREATE ROLE ${quoted} IN ROLE ${quoteIdentifier(group)}`);
    await run(`GRANT ${quoteIdentifier(group)} TO ${quoted}`);
    await run(
      `ALTER ROLE ${quoted} WITH ${OPEN} REPLICATION PASSWORD ${quoteLiteral(verifier)};
      ${withoutLoginTriggers(quoted, major)}`,
    );
    if (role?.verifier !== verifier) changed.push(name);
  }
  return changed;
}

/** Revokes REPLICATION from impersonators before terminating them, so that they cannot reconnect. */
async function stopPosing(group: string, run: RunSql): Promise<string[]> {
  const found = await run<{ pid: number; name: string }>(
    `select pid, usename as name from pg_catalog.pg_stat_activity where ${revocableImpersonatorSql("$1")}`,
    group,
  );
  const names = [...new Set(found.map(({ name }) => name))];
  for (const name of names) await run(`ALTER ROLE ${quoteIdentifier(name)} WITH NOREPLICATION`);
  for (const { pid } of found) sendSignal(pid, "SIGTERM");
  return names;
}

/**
 * An SQL condition on `pg_stat_replication`: the connection uses a member's name but not that member's role.
 *
 * PostgreSQL identifies synchronous standbys only by `application_name`, ignoring case, and trusts their flush LSN. So
 * any role with REPLICATION could confirm commits that no standby has.
 *
 * @param group The parameter that holds the name of the members' group.
 */
export function impersonatesMemberSql(group: string): string {
  return `application_name ~* '^pgraft_[0-9]+_'
    and usename <> ${group} || '_' || pg_catalog.split_part(application_name, '_', 2)`;
}

/**
 * An SQL condition on `pg_stat_activity`: a non-superuser impersonates a member. A superuser cannot be stopped, and
 * could change the standby list anyway.
 *
 * @param group The parameter that holds the name of the members' group.
 */
export function revocableImpersonatorSql(group: string): string {
  return `backend_type = 'walsender' and ${impersonatesMemberSql(group)}
    and usesysid in (select oid from pg_catalog.pg_roles where not rolsuper)`;
}

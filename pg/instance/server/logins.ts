/**
 * Manages pgraft's own roles on a running server: the members' replication roles, and an unprivileged role with which
 * the agent verifies that clients can log in.
 *
 * @module
 */
import { messageOf, quoteIdentifier, quoteLiteral, sendSignal } from "../../../base/mod.ts";
import { createScramVerifier, LOGIN_CHECK_ROLE } from "../../protocol/mod.ts";
import { IDENT_ALL_MAJOR } from "../config/hba.ts";
import { InstanceError, sqlStateOf, TOO_MANY_CONNECTIONS } from "../host/errors.ts";
import type { InstanceOptions } from "../host/options.ts";
import { holdsWithin, settleWithin, type Timeout } from "../host/polling.ts";
import { type Connections, DEFAULT_QUERY_TIMEOUT_MS, type RunSql } from "./connection.ts";
import {
  LOGIN_ENABLED,
  memberRoleSql,
  reconcileMemberRoles,
  type ReplicationRoles,
  revokeImpersonators,
  withoutLoginTriggers,
} from "./member_roles.ts";
import { terminationTimeout } from "./sessions.ts";

const LOCK_POLL_MS = 100;
/** The address at which this machine reaches a server that listens on all addresses. */
const LOOPBACK_FOR: Readonly<Record<string, string>> = { "0.0.0.0": "127.0.0.1", "::": "::1" };
/** The maximum number of roles to list in pg_ident.conf. */
const MAX_LISTED_ROLES = 1000;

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
  // A standby may need the changed role in order to connect, so the commit must not wait for standbys.
  synchronous_commit: "local",
  // Before PostgreSQL 17 added `event_triggers`, this keeps a user's event triggers from firing for GRANT.
  session_replication_role: "replica",
};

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
      const existing = await run("select from pg_catalog.pg_roles where rolname = $1", LOGIN_CHECK_ROLE);
      const verb = existing.length === 0 ? "CREATE" : "ALTER";
      // A random password needs no stretching, which would hold this thread for 10 ms at each check.
      const iterations = 1;
      const verifier = quoteLiteral(createScramVerifier(password, undefined, iterations));

      // The message marks the commit as pgraft's own, so that it is never counted as lost.
      await run(
        `${verb} ROLE ${LOGIN_CHECK_ROLE} WITH ${LOGIN_ENABLED} PASSWORD ${verifier};
        ${withoutLoginTriggers(LOGIN_CHECK_ROLE, this.#options.binaries.major)}
        GRANT CONNECT ON DATABASE postgres TO ${LOGIN_CHECK_ROLE};
        SELECT pg_catalog.pg_logical_emit_message(true, 'pgraft', '')`,
      );
      return password;
    });
  }

  /** Lists the login roles, superusers first, for versions whose pg_ident.conf has no `all`; otherwise none. */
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
   * Logs in as a client does: over TCP, with a password, without a reserved connection slot. The role is admitted only
   * together with clients, so a login also proves that the postmaster has loaded the pg_hba file that admits them.
   *
   * @throws {InstanceError} When PostgreSQL does not answer. Detecting a hung server is left to the write probe.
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
      if (!(error instanceof InstanceError) || error.code !== "query_failed") throw error;
      if (sqlStateOf(error) !== TOO_MANY_CONNECTIONS) return { kind: "refused", why: messageOf(error) };
      // The database's own connection limit has the same SQLSTATE, so only PostgreSQL's text tells them apart. That
      // limit is checked after the password and the server's limit, so reaching it counts as success.
      return { kind: error.serverMessage.includes("too many connections for database") ? "ok" : "full" };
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
      let changed: string[] = [];
      let impersonators: string[] = [];
      if (!server?.isStandby) {
        changed = await this.#withoutMemberLocks(run, ownPid, () => reconcileMemberRoles(this.#options, wanted, run));
        impersonators = await revokeImpersonators(group, run);
      }

      await this.#terminateStaleSessions(run, wanted, changed, timeoutMs);

      for (const name of changed) {
        const isFormerMember = name !== group && !wanted.has(name);
        if (!isFormerMember) continue;
        // Best effort: the role is already disabled, and cannot be dropped if it owns objects.
        await run(`DROP ROLE ${quoteIdentifier(name)}`).catch((error) =>
          this.#options.log("debug", "role_drop_failed", "Could not drop a role", { reason: messageOf(error) })
        );
      }
      return impersonators;
    });
  }

  /** Terminates the sessions of former members and of `changed` roles, and waits until they have exited. */
  async #terminateStaleSessions(
    run: RunSql,
    wanted: ReplicationRoles,
    changed: readonly string[],
    timeoutMs: number,
  ): Promise<void> {
    const signaled = new Set<number>();
    const haveExited = await holdsWithin(timeoutMs, async () => {
      const sessions = await run<{ pid: number; name: string }>(
        `select pid, name from pg_catalog.pg_stat_activity, ${memberRoleSql("$1")} as name where name is not null`,
        this.#options.replicationUser,
      );

      // A changed role's session that appears after the first round has used the new password, and is spared.
      const isFirstRound = signaled.size === 0;
      const stale = sessions.filter(({ pid, name }) => {
        const isFormerMember = !wanted.has(name);
        const isStillExiting = signaled.has(pid);
        const mayHaveOldPassword = isFirstRound && changed.includes(name);
        return isFormerMember || isStillExiting || mayHaveOldPassword;
      });
      for (const { pid } of stale) {
        signaled.add(pid);
        sendSignal(pid, "SIGTERM");
      }
      return stale.length === 0;
    });
    if (!haveExited) throw terminationTimeout("Sessions of removed nodes", timeoutMs);
  }

  /**
   * Runs `change`, and aborts any member's transaction that blocks it. A role may change its own password, so a former
   * member could otherwise hold a lock on its row in pg_authid and keep its login.
   */
  async #withoutMemberLocks<T>(run: RunSql, pid: number, change: () => Promise<T>): Promise<T> {
    const group = this.#options.replicationUser;
    // A prepared transaction holds locks without a session to terminate. Members' roles are named GROUP_NUMBER.
    const prepared = await run<{ gid: string }>(
      "select gid from pg_catalog.pg_prepared_xacts where owner ~ ('^' || $1 || '_[0-9]+$')",
      group,
    );
    for (const { gid } of prepared) await run(`rollback prepared ${quoteLiteral(gid)}`);

    // The session `pid` is busy with the change, so its blockers are terminated from another connection.
    const changing = change();
    while (!await settleWithin(LOCK_POLL_MS, changing)) {
      const terminateBlockers = `select pg_catalog.pg_terminate_backend(pid) from pg_catalog.pg_stat_activity
        where ${memberRoleSql("$1")} is not null and pid = any (pg_catalog.pg_blocking_pids($2))`;
      await this.connections.run("work", terminateBlockers, [group, pid], DEFAULT_QUERY_TIMEOUT_MS);
    }
    return await changing;
  }
}

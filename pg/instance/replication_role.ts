import {
  pollUntil,
  quoteIdentifier,
  quoteLiteral,
  sendSignal,
} from "../../base/mod.ts";
import type { DedicatedConnection } from "./connection.ts";
import { InstanceError } from "./errors.ts";
import { revocableImpersonatorSql } from "./impersonation.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import type { ReplicationRoles } from "./login_types.ts";

/** What pg_rewind needs on its source, by its documentation. */
const REWIND_FUNCTIONS: readonly string[] = [
  "pg_ls_dir(text, boolean, boolean)",
  "pg_stat_file(text, boolean)",
  "pg_read_binary_file(text)",
  "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/** The attributes of a disabled role. */
const CLOSED = "NOLOGIN NOREPLICATION PASSWORD NULL";

/** A statement that fails, or any, may be logged with its text, and this one holds a password's verifier. */
export const QUIET_SETTINGS = {
  log_statement: "none",
  log_min_error_statement: "panic",
  log_min_duration_statement: "-1",
};

/**
 * Statements, one line each, that create or reset the members' group role: it has pg_rewind's privileges and cannot
 * log in.
 */
export function groupStatements(group: string, isThere: boolean): string[] {
  const role = quoteIdentifier(group);
  return [
    ...isThere ? [] : [`CREATE ROLE ${role}`],
    `ALTER ROLE ${role} WITH ${CLOSED}`,
    ...REWIND_FUNCTIONS.map((each) =>
      `GRANT EXECUTE ON FUNCTION pg_catalog.${each} TO ${role}`
    ),
  ];
}

interface Role {
  readonly name: string;
  /** Also null if the role lacks REPLICATION. */
  readonly verifier: string | null;
  readonly isOpen: boolean;
}

/**
 * On a primary, enables exactly the wanted member roles and terminates the sessions of roles that were removed or
 * changed password. A standby gets its roles by replication, so it only terminates sessions.
 *
 * @returns The roles that impersonated a member and lost REPLICATION.
 */
export async function setReplicationRoles(
  context: InstanceContext,
  wanted: ReplicationRoles,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<string[]> {
  const connection = await context.connections.open({
    timeoutMs,
    settings: { ...QUIET_SETTINGS, synchronous_commit: "local" },
  });
  try {
    const run = <T>(text: string, ...params: string[]): Promise<T[]> =>
      connection.run<T>(text, params, timeoutMs);
    const [server] = await run<{ isStandby: boolean }>(
      `select pg_catalog.pg_is_in_recovery() as "isStandby"`,
    );
    const changed = server?.isStandby
      ? []
      : await changeRoles(context, wanted, run);
    const posing = server?.isStandby ? [] : await stopPosing(context, run);
    await endStrangers(context, connection, { wanted, changed, timeoutMs });
    for (const name of changed) {
      const isOut = name !== context.options.replicationUser &&
        !wanted.has(name);
      // A role that owns objects cannot be dropped and stays disabled.
      if (isOut) {
        await run(`DROP ROLE ${quoteIdentifier(name)}`).catch(() => {});
      }
    }
    return posing;
  } finally {
    await connection.end();
  }
}

type Run = <T>(text: string, ...params: string[]) => Promise<T[]>;

/** Returns the roles that changed. */
async function changeRoles(
  context: InstanceContext,
  members: ReplicationRoles,
  run: Run,
): Promise<string[]> {
  const group = context.options.replicationUser;
  const roles = await run<Role>(
    `select rolname as name, case when rolreplication then rolpassword end as verifier, rolcanlogin as "isOpen"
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
    if (role?.isOpen && role.verifier === verifier) continue;
    const quoted = quoteIdentifier(name);
    if (!role) await run(`CREATE ROLE ${quoted}`);
    await run(`GRANT ${quoteIdentifier(group)} TO ${quoted}`);
    await run(
      `ALTER ROLE ${quoted} WITH LOGIN REPLICATION PASSWORD ${
        quoteLiteral(verifier)
      }`,
    );
    changed.push(name);
  }
  return changed;
}

/**
 * Revokes REPLICATION from impersonators before terminating them, so that they cannot reconnect.
 */
async function stopPosing(
  context: InstanceContext,
  run: Run,
): Promise<string[]> {
  const found = await run<{ pid: number; name: string }>(
    `select pid, usename as name from pg_catalog.pg_stat_activity where ${
      revocableImpersonatorSql("$1")
    }`,
    context.options.replicationUser,
  );
  const names = [...new Set(found.map(({ name }) => name))];
  for (const name of names) {
    await run(`ALTER ROLE ${quoteIdentifier(name)} WITH NOREPLICATION`);
  }
  for (const { pid } of found) sendSignal(pid, "SIGTERM");
  return names;
}

/** Terminates sessions of unwanted roles and those that used an old password. */
async function endStrangers(
  context: InstanceContext,
  connection: DedicatedConnection,
  { wanted, changed, timeoutMs }: {
    readonly wanted: ReplicationRoles;
    readonly changed: readonly string[];
    readonly timeoutMs: number;
  },
): Promise<void> {
  const group = context.options.replicationUser;
  const ended = new Set<number>();
  const done = await pollUntil(async () => {
    const sessions = await connection.run<{ pid: number; name: string }>(
      `select pid, usename as name from pg_catalog.pg_stat_activity
        where usename = $1 or usename ~ ('^' || $1 || '_[0-9]+$')`,
      [group],
      timeoutMs,
    );
    // Sessions that reconnect with the new password are spared.
    const strangers = sessions.filter(({ pid, name }) =>
      !wanted.has(name) || ended.has(pid) ||
      (ended.size === 0 && changed.includes(name))
    );
    for (const { pid } of strangers) {
      ended.add(pid);
      sendSignal(pid, "SIGTERM");
    }
    return strangers.length === 0 ? true : null;
  }, { clock: context.clock, timeoutMs, everyMs: INSTANCE_POLL_MS });
  if (done !== null) return;
  throw new InstanceError(
    "timeout",
    `Sessions of members that left did not end within ${timeoutMs} ms: the disk or the machine may be stuck`,
  );
}

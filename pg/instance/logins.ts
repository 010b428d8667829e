import { join } from "node:path";
import {
  pollUntil,
  quoteIdentifier,
  quoteLiteral,
  sendSignal,
} from "../../base/mod.ts";
import { createScramVerifier } from "../protocol/mod.ts";
import {
  type DedicatedConnection,
  DEFAULT_QUERY_TIMEOUT_MS,
} from "./connection.ts";
import { InstanceError } from "./errors.ts";
import { LOGIN_CHECK_ROLE } from "./hba.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { runCommand, type SubprocessResult } from "./processes.ts";
import type { LoginCheck, ReplicationRoles } from "./types.ts";

const TOO_MANY_CONNECTIONS = "53300";

/** The address at which this machine reaches a server that listens on all addresses. */
const LOOPBACK_FOR: Readonly<Record<string, string>> = {
  "0.0.0.0": "127.0.0.1",
  "::": "::1",
};
/** The attributes of a disabled role. */
const CLOSED = "NOLOGIN NOREPLICATION PASSWORD NULL";
const TIMEOUT_MS = 60_000;

/** An adopted database's search_path may include schemas that any user can write to. */
const OWN_PATH = "SET search_path = pg_catalog, pg_temp";

/** Creates or repairs the role of {@linkcode checkLogin}, and returns its new password. */
export async function resetLoginCheckRole(
  context: InstanceContext,
): Promise<string> {
  const password = crypto.randomUUID();
  const timeoutMs = DEFAULT_QUERY_TIMEOUT_MS;
  const connection = await context.connections.open({
    timeoutMs,
    settings: { ...QUIET_SETTINGS, synchronous_commit: "local" },
  });
  try {
    const found = await connection.run(
      "select from pg_catalog.pg_roles where rolname = $1",
      [LOGIN_CHECK_ROLE],
      timeoutMs,
    );
    const verb = found.length === 0 ? "CREATE" : "ALTER";
    const verifier = quoteLiteral(createScramVerifier(password));
    await connection.run(
      `${verb} ROLE ${LOGIN_CHECK_ROLE} WITH LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD ${verifier};
       GRANT CONNECT ON DATABASE postgres TO ${LOGIN_CHECK_ROLE}`,
      [],
      timeoutMs,
    );
    return password;
  } finally {
    await connection.end();
  }
}

/**
 * Logs in as a client does: over TCP, with a password, without a reserved connection slot. Only the open pg_hba file
 * admits the role, so a login also proves that the postmaster has loaded that file.
 *
 * @throws {InstanceError} When PostgreSQL does not answer. The write probe judges that (R9).
 */
export async function checkLogin(
  context: InstanceContext,
  password: string,
): Promise<LoginCheck> {
  const { host, port } = context.options.listen;
  try {
    const connection = await context.connections.open({
      timeoutMs: DEFAULT_QUERY_TIMEOUT_MS,
      user: LOGIN_CHECK_ROLE,
      tcp: { host: LOOPBACK_FOR[host] ?? host, port, password },
    });
    await connection.end();
    return { kind: "ok" };
  } catch (error) {
    const isRefusal = error instanceof InstanceError &&
      error.code === "query_failed";
    if (!isRefusal) throw error;
    return error.sqlState === TOO_MANY_CONNECTIONS
      ? { kind: "full" }
      : { kind: "refused", why: error.message };
  }
}

/** What pg_rewind needs on its source, by its documentation. */
const REWIND_FUNCTIONS: readonly string[] = [
  "pg_ls_dir(text, boolean, boolean)",
  "pg_stat_file(text, boolean)",
  "pg_read_binary_file(text)",
  "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/** A statement that fails, or any, may be logged with its text, and this one holds a password's verifier. */
const QUIET_SETTINGS = {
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

/**
 * An SQL condition on `pg_stat_replication`: the connection uses a member's name but not that member's role.
 *
 * PostgreSQL identifies synchronous standbys only by `application_name`, ignoring case, and trusts their flush LSN.
 * So any role with REPLICATION could confirm commits that no standby has.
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

/** Statements may hold passwords, so none is logged. There are no standbys to wait for. */
const QUIET = [
  "log_min_error_statement=panic",
  "log_statement=none",
  "log_min_duration_statement=-1",
  "synchronous_commit=local",
  "logging_collector=off",
  "log_destination=stderr",
  "exit_on_error=on",
].flatMap((setting) => ["-c", setting]);

/**
 * Runs statements, one a line, in single-user mode: no port, no other session, and passwords come over a
 * pipe. The server must be stopped, and must not be a standby.
 */
export async function runSingle(
  context: Pick<InstanceContext, "clock" | "options">,
  dataDir: string,
  statements: readonly string[],
  settings: ReadonlyMap<string, string> = new Map(),
  database = "postgres",
): Promise<SubprocessResult> {
  const { binaries } = context.options;
  const more = [...settings].flatMap((
    [name, value],
  ) => ["-c", `${name}=${value}`]);
  return await runCommand(
    join(binaries.dir, "postgres"),
    ["--single", "-D", dataDir, ...more, ...QUIET, database],
    {
      clock: context.clock,
      timeoutMs: TIMEOUT_MS,
      stdin: `${[OWN_PATH, ...statements].join("\n")}\n`,
    },
  );
}

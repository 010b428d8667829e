import { quoteLiteral } from "../../base/mod.ts";
import { DEFAULT_QUERY_TIMEOUT_MS } from "./connection.ts";
import { InstanceError } from "./errors.ts";
import { LOGIN_CHECK_ROLE } from "./hba.ts";
import type { LoginCheck } from "./hba_types.ts";
import type { InstanceContext } from "./instance_context.ts";
import { QUIET_SETTINGS } from "./replication_role.ts";
import { createScramVerifier } from "./verifier.ts";

const TOO_MANY_CONNECTIONS = "53300";

/** The address at which this machine reaches a server that listens on all addresses. */
const LOOPBACK_FOR: Readonly<Record<string, string>> = {
  "0.0.0.0": "127.0.0.1",
  "::": "::1",
};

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

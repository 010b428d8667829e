import { messageOf, parseLsn, withTimeout } from "../../base/mod.ts";
import { encodeSslRequest } from "../protocol/mod.ts";
import { syncsInTime } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { findPostmaster } from "./postmaster.ts";
import type { ProbeResult } from "./types.ts";

/**
 * The probe commits locally, whatever the role's or database's default is. It skips the write on a standby, which
 * would log each error.
 */
const LOCAL_COMMIT = `
select case when not pg_catalog.pg_is_in_recovery()
  then pg_catalog.pg_logical_emit_message(true, 'pgraft', '')::pg_catalog.text end as lsn`;

type PingResult = "answered" | "refused" | "silent";

async function exchange(connection: Deno.UnixConn): Promise<PingResult> {
  try {
    await connection.write(encodeSslRequest());
    const count = await connection.read(new Uint8Array(1));
    return count === 1 ? "answered" : "refused";
  } catch {
    return "refused";
  }
}

function isRefusal(error: unknown): boolean {
  return error instanceof Deno.errors.ConnectionRefused ||
    error instanceof Deno.errors.NotFound;
}

/** Opens a new connection, because an existing session works even if the postmaster is frozen (R9). */
export async function pingPostmaster(
  context: InstanceContext,
  timeoutMs: number,
): Promise<"answered" | "refused" | "silent"> {
  let connection: Deno.UnixConn | null = null;
  const attempt = async (): Promise<PingResult> => {
    try {
      const path = context.connections.socketPath;
      connection = await Deno.connect({ transport: "unix", path });
    } catch (error) {
      // A frozen postmaster's queue fills up, and the kernel then says to try again.
      return isRefusal(error) ? "refused" : "silent";
    }
    return await exchange(connection);
  };
  try {
    const limits = { clock: context.clock, timeoutMs };
    return (await withTimeout(attempt(), limits))?.value ?? "silent";
  } finally {
    (connection as Deno.UnixConn | null)?.close();
  }
}

function judge(error: unknown): ProbeResult {
  const why = messageOf(error);
  if (!(error instanceof InstanceError)) return { kind: "alive", why };
  if (error.code === "timeout") return { kind: "hung", why };
  if (error.code === "locked") return { kind: "locked", why };
  // Any error response, such as too many clients, starting up or read-only, shows that PostgreSQL is alive.
  return {
    kind: error.code === "query_failed" || error.sqlState !== null
      ? "alive"
      : "refused",
    why,
  };
}

async function commit(
  context: InstanceContext,
  timeoutMs: number,
): Promise<ProbeResult> {
  const startedAtMs = context.clock.nowMs();
  try {
    const rows = await context.connections.run<{ lsn: string | null }>(
      "probe",
      LOCAL_COMMIT,
      [],
      timeoutMs,
    );
    const lsn = parseLsn(rows[0]?.lsn ?? "");
    return lsn === null
      ? { kind: "alive", why: "It is a standby" }
      : { kind: "ok", lsn, tookMs: context.clock.nowMs() - startedAtMs };
  } catch (error) {
    return judge(error);
  }
}

/** R9: tells whether the server can still commit, and why not. */
export async function runWriteProbe(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<ProbeResult> {
  const [knocked, first] = await Promise.all([
    pingPostmaster(context, options.timeoutMs),
    commit(context, options.timeoutMs),
  ]);
  let committed = first;
  if (committed.kind === "refused" || knocked === "refused") {
    if (await findPostmaster(context) === null) {
      const why = `No postmaster runs in "${context.dataDir}"`;
      return { kind: "gone", why };
    }
    // Retry once: `endSessions` also terminates connections that are being opened.
    if (committed.kind === "refused") {
      committed = await commit(context, options.timeoutMs);
    }
  }
  // The transaction that holds the lock may itself wait for a hung disk.
  if (
    committed.kind === "locked" &&
    !await syncsInTime(context, options.timeoutMs)
  ) {
    const why =
      `The disk of "${context.dataDir}" has not synced a write for ${options.timeoutMs} ms`;
    return { kind: "hung", why };
  }
  if (committed.kind === "hung" || knocked !== "silent") return committed;
  return {
    kind: "hung",
    why:
      `The postmaster did not answer a new connection within ${options.timeoutMs} ms`,
  };
}

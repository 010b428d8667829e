/**
 * The commit with which the agent tests that its primary accepts writes. It emits a logical message, so it needs
 * no table.
 *
 * @module
 */
import { type Lsn, messageOf, parseLsn } from "../../../base/mod.ts";
import { InstanceError, lacksTransactionIds } from "../host/errors.ts";
import { CLOCK } from "../host/polling.ts";
import type { Connections } from "./connection.ts";

/**
 * The "probe" connection sets `synchronous_commit = local`, so a dead standby cannot make the primary look hung. On a
 * standby the statement returns null instead of failing, which would log an error for each probe.
 */
const LOCAL_COMMIT = `
select case when not pg_catalog.pg_is_in_recovery()
  then pg_catalog.pg_logical_emit_message(true, 'pgraft', '')::pg_catalog.text end as lsn`;

/** A WAL record for a primary that assigns no transaction IDs. */
export const RECORD_WITHOUT_ID =
  "select pg_catalog.pg_logical_emit_message(false, 'pgraft', '')::pg_catalog.text as lsn";

/** The result of a health probe. */
export type ProbeResult =
  /** The write succeeded. With `lacksIds` it was not a commit, because wraparound protection blocks transactions. */
  | { readonly kind: "ok"; readonly lsn: Lsn; readonly tookMs: number; readonly lacksIds?: true }
  /**
   * The server responds but did not write: it is a standby or returned an error (`alive`), or a catalog is `locked`.
   */
  | { readonly kind: "alive" | "locked"; readonly why: string }
  /** It timed out (`hung`), the connection failed (`refused`), or no postmaster runs (`gone`). */
  | { readonly kind: "hung" | "refused" | "gone"; readonly why: string };

/** Writes to the WAL. It never throws: any error becomes part of the result. */
export async function probeWrite(connections: Connections, timeoutMs: number): Promise<ProbeResult> {
  try {
    return await timeWrite(connections, LOCAL_COMMIT, timeoutMs);
  } catch (error) {
    if (!lacksTransactionIds(error)) return classifyFailure(error);
  }

  // Wraparound protection blocks commits, but a record outside a transaction still tests the WAL.
  const result = await timeWrite(connections, RECORD_WITHOUT_ID, timeoutMs).catch(classifyFailure);
  return result.kind === "ok" ? { ...result, lacksIds: true } : result;
}

async function timeWrite(connections: Connections, statement: string, timeoutMs: number): Promise<ProbeResult> {
  const startedAtMs = CLOCK.nowMs();
  const [row] = await connections.run<{ lsn: string | null }>("probe", statement, [], timeoutMs);
  const lsn = parseLsn(row?.lsn ?? "");
  if (lsn === null) return { kind: "alive", why: "The server is a standby" };
  return { kind: "ok", lsn, tookMs: CLOCK.nowMs() - startedAtMs };
}

function classifyFailure(error: unknown): ProbeResult {
  const why = messageOf(error);
  // An error in the agent itself is no evidence against the server.
  if (!(error instanceof InstanceError)) return { kind: "alive", why };
  if (error.code === "timeout") return { kind: "hung", why };
  if (error.code === "locked") return { kind: "locked", why };
  // Any error response, such as too many clients, starting up or read-only, shows that PostgreSQL is alive.
  const hasResponded = error.code === "query_failed" || error.sqlState !== null;
  return { kind: hasResponded ? "alive" : "refused", why };
}

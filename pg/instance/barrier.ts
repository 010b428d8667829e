import { type Lsn, parseLsn, pollUntil, present } from "../../base/mod.ts";
import type { DedicatedConnection } from "./connection.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";

const SYNC_SETTINGS = { synchronous_commit: "on" };
const SYNC_COMMIT =
  "select pg_catalog.pg_logical_emit_message(true, 'pgraft', '')";
const TERMINATE_TIMEOUT_MS = 2_000;

/**
 * Uses SIGTERM, because a wait cancelled by SIGINT reports success (R26, T1). A failure is only logged: the commit's
 * result is no longer needed.
 */
async function terminate(
  context: InstanceContext,
  connection: DedicatedConnection,
): Promise<void> {
  try {
    await context.connections.run(
      "work",
      "select pg_catalog.pg_terminate_backend($1::int)",
      [connection.pid],
      TERMINATE_TIMEOUT_MS,
    );
  } catch (error) {
    context.options.log(
      "warning",
      "A waiting commit of pgraft's own could not be ended",
      {
        pid: connection.pid,
        error,
      },
    );
  }
}

/** R20: commits synchronously, and resolves when standbys have confirmed. It connects before it awaits `after`. */
export async function commitSynchronously(
  context: InstanceContext,
  { timeoutMs, after }: {
    readonly timeoutMs: number;
    readonly after?: Promise<void> | undefined;
  },
): Promise<{ lsn: Lsn }> {
  const connection = await context.connections.open({
    timeoutMs,
    settings: SYNC_SETTINGS,
  });
  try {
    await after;
    await connection.run(SYNC_COMMIT, [], timeoutMs);
    // The message's LSN precedes its commit record, so use the flush LSN.
    const rows = await connection.run<{ lsn: string }>(
      "select pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text as lsn",
      [],
      timeoutMs,
    );
    return {
      lsn: present(parseLsn(rows[0]?.lsn ?? ""), "position of the barrier"),
    };
  } catch (error) {
    await terminate(context, connection);
    throw error;
  } finally {
    await connection.end();
  }
}

/** Whether a synchronous commit waits, as it must under the placeholder (T8, R20). */
export async function isCommitWaiting(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<boolean> {
  const { timeoutMs } = options;
  const connection = await context.connections.open({
    timeoutMs,
    settings: SYNC_SETTINGS,
  });
  let isOver = false;
  const commit = connection.run(SYNC_COMMIT, [], timeoutMs).catch(() => {})
    .finally(() => {
      isOver = true;
    });
  try {
    return await pollUntil(async () => {
      const rows = await context.connections.run<{ waits: boolean }>(
        "work",
        "select wait_event is not distinct from 'SyncRep' as waits from pg_catalog.pg_stat_activity where pid = $1::int",
        [connection.pid],
        timeoutMs,
      );
      if (rows[0]?.waits === true) return true;
      return isOver ? false : null;
    }, { clock: context.clock, timeoutMs, everyMs: INSTANCE_POLL_MS }) ?? false;
  } finally {
    await terminate(context, connection);
    await connection.end();
    await commit;
  }
}

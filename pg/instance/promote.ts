import { join } from "node:path";
import {
  type Lsn,
  parseLsn,
  pollUntil,
  present,
  readProcessStat,
  sendSignal,
} from "../../base/mod.ts";
import type { DedicatedConnection } from "./connection.ts";
import { readControl } from "./control_file.ts";
import { InstanceError, replaceIfChanged, writeDurably } from "./errors.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { readPostmasterStatus, requirePostmaster } from "./postmaster.ts";
import { writeParameters, writeStandbySignal } from "./render.ts";
import { launchStandby, untilAnswered, withConfiguredLimits } from "./start.ts";
import { stopPostmaster } from "./stop.ts";
import { createFillerHistory } from "./timelines.ts";

/** T24: PostgreSQL's own tools look ten times a second, which is too slow. */
const PROMOTE_POLL_MS = 2;
/** The connection error of a standby with `hot_standby` off. */
const UNSEEN = "the database system is not accepting connections";
const SYNC_SETTINGS = { synchronous_commit: "on" };
const SYNC_COMMIT =
  "select pg_catalog.pg_logical_emit_message(true, 'pgraft', '')";
const TERMINATE_TIMEOUT_MS = 2_000;

async function isPromoted({ dataDir }: InstanceContext): Promise<boolean> {
  const control = await readControl(dataDir);
  return typeof control !== "string" &&
    control.controlState === "in production";
}

/**
 * R19: promotes, and resolves when the server takes writes and `meanwhile` is done. It uses a file and a signal,
 * because only the promotion releases the locks of the old primary's transactions (R37).
 */
export async function promoteInstance(
  context: InstanceContext,
  { timeoutMs, meanwhile }: {
    readonly timeoutMs: number;
    readonly meanwhile?: () => Promise<void>;
  },
): Promise<void> {
  const { pid } = await requirePostmaster(context);
  if (!await isPromoted(context)) {
    await replaceIfChanged(join(context.dataDir, "promote"), "");
    sendSignal(pid, "SIGUSR1");
  }
  await Promise.all([untilPromoted(context, timeoutMs), meanwhile?.()]);
}

/** Resolves when the server takes writes; R25 holds again from then on. */
async function untilPromoted(
  context: InstanceContext,
  timeoutMs: number,
): Promise<void> {
  const isPrimary = await pollUntil(async () => {
    await requirePostmaster(context);
    return await isPromoted(context) || null;
  }, { clock: context.clock, timeoutMs, everyMs: PROMOTE_POLL_MS });
  if (isPrimary === null) {
    throw new InstanceError(
      "timeout",
      `PostgreSQL in "${context.dataDir}" was not promoted within ${timeoutMs} ms: see "${context.serverLog}"`,
    );
  }
  await writeStandbySignal(context.dataDir);
}

/**
 * Whether the server is a standby with `hot_standby` off, as in {@linkcode promoteWithLowerLimits}. If that promotion was
 * interrupted, the server must be stopped.
 *
 * @param error The connection error.
 */
export function isHotStandbyOffError(error: unknown): boolean {
  return error instanceof InstanceError && error.message.includes(UNSEEN);
}

/**
 * Promotes with limits below those in pg_control (T30). PostgreSQL checks them only for hot standby, so this start
 * turns that off. The new WAL carries the lower values, which standbys may then use too. The files keep the old
 * values until the end, so a start after a crash still works.
 */
export async function promoteWithLowerLimits(
  context: InstanceContext,
  { timeline, timeoutMs }: {
    readonly timeline: number;
    readonly timeoutMs: number;
  },
): Promise<void> {
  await stopPostmaster(context, "fast");
  const { given, above } = withConfiguredLimits(context);
  const started = await launchStandby(context, {
    given,
    above: new Map([...above, ["hot_standby", "off"]]),
  });
  await untilRecovering(context, started.pid, timeoutMs);
  // Create the fillers after the start, which cannot get past them (R17).
  await createFillerHistory(context, timeline);
  await writeDurably(
    join(context.dataDir, "promote"),
    "",
  );
  sendSignal(started.pid, "SIGUSR1");
  await untilAnswered(context, started, timeoutMs);
  await untilPromoted(context, timeoutMs);
  await writeParameters(context, context.dataDir);
}

/** The postmaster accepts a promotion only once recovery has begun. The next wait detects an early exit. */
async function untilRecovering(
  context: InstanceContext,
  pid: number,
  timeoutMs: number,
): Promise<void> {
  await pollUntil(async () => {
    if (readProcessStat(pid) === null) return true;
    return await readPostmasterStatus(context, pid) === "standby" || null;
  }, { clock: context.clock, timeoutMs, everyMs: INSTANCE_POLL_MS });
}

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

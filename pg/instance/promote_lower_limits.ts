import { join } from "node:path";
import { pollUntil, readProcessStat, sendSignal } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { writeDurably } from "./files.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { readPostmasterStatus } from "./postmaster.ts";
import { untilPromoted } from "./promote.ts";
import { writeParameters } from "./render.ts";
import { launchStandby, untilAnswered, withConfiguredLimits } from "./start.ts";
import { stopPostmaster } from "./stop.ts";
import { createFillerHistory } from "./timelines.ts";

/** The connection error of a standby with `hot_standby` off. */
const UNSEEN = "the database system is not accepting connections";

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

import { join } from "node:path";
import { pollUntil, sendSignal } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import { replaceIfChanged } from "./files.ts";
import type { InstanceContext } from "./instance_context.ts";
import { requirePostmaster } from "./postmaster.ts";
import { writeStandbySignal } from "./render.ts";

/** T24: PostgreSQL's own tools look ten times a second, which is too slow. */
const PROMOTE_POLL_MS = 2;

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
export async function untilPromoted(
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

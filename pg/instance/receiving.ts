import { pollUntil, sendSignal } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { signalReload } from "./reload.ts";
import { helpersAmong, listTitles } from "./titles.ts";

const POLL_MS = 2;

/**
 * Ends the stream of a standby whose files name no upstream, and resolves when its walreceiver has exited (R12, T13,
 * T39). The server may start another one before it has read those files. That one can't log in: the password file is
 * empty, and a walreceiver reads it only after it has set its title.
 */
export async function stopReceiving(
  context: InstanceContext,
  { timeoutMs }: { readonly timeoutMs: number },
): Promise<void> {
  await signalReload(context, timeoutMs);
  const isGone = await pollUntil(() => {
    const left = helpersAmong(listTitles(context.dataDir), "walreceiver");
    for (const { pid } of left) sendSignal(pid, "SIGTERM");
    return left.length === 0 || null;
  }, { clock: context.clock, timeoutMs, everyMs: POLL_MS });
  if (isGone) return;
  throw new InstanceError(
    "timeout",
    `The walreceiver did not end within ${timeoutMs} ms: the disk or the machine may be stuck`,
  );
}

import { type Clock, pause, sendSignal } from "../../base/mod.ts";
import { pidsIn, titleOf } from "./processes.ts";
import type { InstanceLog } from "./types.ts";

/** The process title of a backend that waits for a network client to authenticate. */
const UNPROVEN = /\(\d+\) authentication$/;
/** How long a terminated backend needs to free its connection slot. */
const LEAVE_MS = 20;

/**
 * Frees connection slots on a full server. Any client holds one while it authenticates, even one reserved for
 * superusers. The affected clients must retry.
 *
 * @param dataDir The server's directory.
 * @param clock The clock for the pause.
 * @param log Logs the terminations.
 * @returns Whether there may be room now.
 */
export async function terminateUnauthenticated(
  dataDir: string,
  clock: Clock,
  log: InstanceLog,
): Promise<boolean> {
  const pids = pidsIn(dataDir).filter((pid) => UNPROVEN.test(titleOf(pid)));
  if (pids.length === 0) return false;
  for (const pid of pids) sendSignal(pid, "SIGTERM");
  log(
    "warning",
    "PostgreSQL had no free connection slot: unauthenticated connections were terminated",
    { logins: pids.length },
  );
  await pause(clock, LEAVE_MS);
  return true;
}

import type { Clock } from "../../base/mod.ts";
import { pidsIn, sendSignal, titleOf } from "./processes.ts";
import type { InstanceLog } from "./types.ts";

/** How the title ends of a process that waits for somebody on the network to prove who it is. */
const UNPROVEN = /\(\d+\) authentication$/;
/** A process that was told to end has left its place soon after. */
const LEAVE_MS = 20;

/**
 * Makes room at a server that has no place left: anybody who reaches it takes one for as long as it waits for a
 * password, also of those that are reserved for superusers. Clients in the middle of their login try again.
 *
 * @param dataDir The server's directory.
 * @param clock Whose time pauses are measured in.
 * @param log Takes a line where somebody had to go.
 * @returns Whether there may be room now.
 */
export async function endUnproven(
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
  await new Promise<void>((resolve) => clock.after(LEAVE_MS, resolve));
  return true;
}

import { sendSignal } from "../../base/mod.ts";
import type { InstanceContext } from "./instance_context.ts";
import { pidsIn, titleOf } from "./processes.ts";

/**
 * pg_stat_wal_receiver is empty while a walreceiver starts or connects, so this also checks the startup process's
 * wait events.
 */
const QUESTION = `
select exists (select from pg_catalog.pg_stat_get_wal_receiver() where pid is not null)
  or exists (select from pg_catalog.pg_stat_activity where backend_type = 'walreceiver')
  or exists (select from pg_catalog.pg_stat_activity where backend_type = 'startup'
    and wait_event in ('RecoveryWalStream', 'WalReceiverExit', 'WalReceiverWaitStart')) as may,
  (select pid from pg_catalog.pg_stat_get_wal_receiver() where status = 'waiting') as "waitingPid"`;

/**
 * Returns whether a standby without upstream has stopped receiving, and is not about to (R12, T13). It terminates a
 * walreceiver that waits at the end of a timeline, which PostgreSQL leaves running for ever (T39).
 */
export async function finishReceiving(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<boolean> {
  const [row] = await context.connections.run<
    { may: boolean; waitingPid: number | null }
  >(
    "work",
    QUESTION,
    [],
    options.timeoutMs,
  );
  if (row?.waitingPid) sendSignal(row.waitingPid, "SIGTERM");
  if (row?.may ?? true) return false;
  return !pidsIn(context.dataDir).some((pid) =>
    titleOf(pid).includes("walreceiver")
  );
}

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
    and wait_event in ('RecoveryWalStream', 'WalReceiverExit', 'WalReceiverWaitStart')) as may`;

/** Whether a standby receives, or may be about to (R12, T13). */
export async function mayReceive(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<boolean> {
  const rows = await context.connections.run<{ may: boolean }>(
    "work",
    QUESTION,
    [],
    options.timeoutMs,
  );
  if (rows[0]?.may ?? true) return true;
  return pidsIn(context.dataDir).some((pid) =>
    titleOf(pid).includes("walreceiver")
  );
}

import { pollUntil, sendSignal } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import type { InstanceContext } from "./instance_context.ts";
import { pidsIn, titleOf } from "./processes.ts";

const POLL_MS = 20;
/** How long an `archive_command` that was running may go on after the shutdown. */
const COMMAND_GRACE_MS = 250;

function pidsTitled(
  { dataDir, options }: InstanceContext,
  kind: string,
): number[] {
  return pidsIn(dataDir).filter((pid) =>
    titleOf(pid).startsWith(`postgres: ${options.clusterName}: ${kind}`)
  );
}

/** Keeps PostgreSQL's archiver from starting another command. Returns its process; null if there is none. */
export function suspendArchiver(context: InstanceContext): number | null {
  // A client's title has its address, and its role may be named "archiver".
  const pid =
    pidsTitled(context, "archiver").find((one) => !/[([]/.test(titleOf(one))) ??
      null;
  if (pid !== null) sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Kills a suspended archiver once the shutdown checkpoint is written and sent. The postmaster would wait for it. */
export async function endSuspendedArchiver(
  context: InstanceContext,
  pid: number,
  timeoutMs: number,
): Promise<void> {
  const { dataDir, clock } = context;
  const isThere = (): boolean => pidsIn(dataDir).includes(pid);
  await pollUntil(async () => {
    const control = await readControl(dataDir).catch(() => "");
    const isDown = typeof control !== "string" &&
      control.controlState.startsWith("shut down");
    const hasCrashed = pidsTitled(context, "checkpointer").length === 0;
    return (isDown || hasCrashed) &&
        pidsTitled(context, "walsender").length === 0 || null;
  }, { clock, timeoutMs, everyMs: POLL_MS });
  const runsCommand = (): boolean =>
    pidsIn(dataDir).some((one) =>
      !/^postgres: |^\S*postgres -D /.test(titleOf(one))
    );
  await pollUntil(() => !runsCommand() || null, {
    clock,
    timeoutMs: COMMAND_GRACE_MS,
    everyMs: POLL_MS,
  });
  // It leads a process group with its command.
  if (isThere()) sendSignal(-pid, "SIGKILL");
}

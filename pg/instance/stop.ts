import { pollUntil, readProcessStat, sendSignal } from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import { INSTANCE_POLL_MS, type InstanceContext } from "./instance_context.ts";
import { findPostmaster, removeStaleFiles } from "./postmaster.ts";
import { pidsIn, titleOf } from "./processes.ts";
import { signalProcess } from "./sessions.ts";
import type { ServerStopOptions } from "./types.ts";

const DEFAULT_TIMEOUTS_MS = { fast: 60_000, immediate: 5_000 } as const;
/** How long a killed process may take to exit; it may be blocked in I/O. */
const KILL_TIMEOUT_MS = 10_000;
const POLL_MS = 20;
/** How long an `archive_command` that was running may go on after the shutdown. */
const COMMAND_GRACE_MS = 250;

/** A stopped process reacts only to SIGKILL. */
function isFrozen(pid: number): boolean {
  return /^[Tt]$/.test(readProcessStat(pid)?.state ?? "");
}

/**
 * Kills a dead postmaster's children (R23). They would exit by themselves, but at twice the cost, and late if busy.
 * Their acknowledged commits are already in the local WAL and on the required standbys.
 */
export async function killOrphans(context: InstanceContext): Promise<void> {
  if (await findPostmaster(context) === null) context.occupants.kill();
}

async function untilNobody(
  context: InstanceContext,
  timeoutMs: number,
): Promise<boolean> {
  const look = (): true | null => context.occupants.isAny() ? null : true;
  return await pollUntil(look, {
    clock: context.clock,
    timeoutMs,
    everyMs: INSTANCE_POLL_MS,
  }) ?? false;
}

async function killAll(context: InstanceContext): Promise<void> {
  // Repeat, because a dying postmaster may still fork a child.
  const look = (): true | null => context.occupants.kill() ? null : true;
  if (
    await pollUntil(look, {
      clock: context.clock,
      timeoutMs: KILL_TIMEOUT_MS,
      everyMs: INSTANCE_POLL_MS,
    }) === true
  ) return;
  throw new InstanceError(
    "stop_failed",
    `Processes ${
      pidsIn(context.dataDir).join(", ")
    } in "${context.dataDir}" survive SIGKILL, so the disk hangs: mend it, or reset the machine`,
  );
}

/**
 * Stops the server, and resolves when no process has its working directory in the data directory (R23).
 * The postmaster gets SIGINT or SIGQUIT, a backend never SIGINT (R26); what is left at the deadline is killed.
 */
export async function stopPostmaster(
  context: InstanceContext,
  mode: "fast" | "immediate",
  options: ServerStopOptions = {},
): Promise<void> {
  const postmaster = await findPostmaster(context);
  // Without a postmaster, what is left can only end by itself or be killed.
  const isAsked = postmaster !== null && !isFrozen(postmaster.pid);
  const archiver = isAsked && mode === "fast" && options.skipsArchiver
    ? suspendArchiver(context)
    : null;
  if (isAsked) {
    sendSignal(postmaster.pid, mode === "fast" ? "SIGINT" : "SIGQUIT");
  }
  for (const pid of options.ends ?? []) signalProcess(context, pid, "SIGTERM");
  const timeoutMs = options.timeoutMs ?? DEFAULT_TIMEOUTS_MS[mode];
  if (archiver !== null) {
    await endSuspendedArchiver(context, archiver, timeoutMs);
  }
  if (!isAsked || !await untilNobody(context, timeoutMs)) {
    await killAll(context);
  }
  await removeStaleFiles(context);
  await context.connections.drop();
}

function pidsTitled(
  { dataDir, options }: InstanceContext,
  kind: string,
): number[] {
  return pidsIn(dataDir).filter((pid) =>
    titleOf(pid).startsWith(`postgres: ${options.clusterName}: ${kind}`)
  );
}

/** Keeps PostgreSQL's archiver from starting another command. Returns its process; null if there is none. */
function suspendArchiver(context: InstanceContext): number | null {
  // A client's title has its address, and its role may be named "archiver".
  const pid =
    pidsTitled(context, "archiver").find((one) => !/[([]/.test(titleOf(one))) ??
      null;
  if (pid !== null) sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Kills a suspended archiver once the shutdown checkpoint is written and sent. The postmaster would wait for it. */
async function endSuspendedArchiver(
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

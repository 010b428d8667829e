/**
 * Stops a server, escalating until no process is left (R23).
 *
 * A fast shutdown waits for things outside pgraft's control: `archive_command`, replication clients and stuck backends.
 * That wait is downtime, so the caller can limit each of them. Only the postmaster ever gets SIGINT: in a backend, it
 * would cancel the wait for standbys and report an unreplicated commit as successful (R26).
 *
 *     1. Signal the postmaster, and terminate logical walsenders.
 *     2. After `blockersTimeoutMs`, terminate external walsenders. If blockers remain, start over in immediate mode.
 *     3. Kill the archiver, if it was suspended.
 *     4. After `timeoutMs`, kill whatever is left.
 *
 * @module
 */
import { nullIfSystemError, pidsIn, readProcessStat, sendSignal } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { holdsWithin } from "../host/polling.ts";
import { CLIENT_ADDRESS, listTitles, postgresPidsIn, titleOf } from "../host/processes.ts";
import type { Processes } from "./postmaster.ts";

const STOP_TIMEOUTS_MS = { fast: 60_000, immediate: 5_000 } as const;
const ARCHIVER_POLL_MS = 20;
/** How long logical consumers have to confirm the last WAL. */
const CONSUMER_GRACE_MS = 2_000;
/** How long, and at what interval, an external client's walsender is sent SIGTERM. */
const SENDER_END_MS = 2000;
const SENDER_SIGNAL_MS = 100;
/** How long a running `archive_command`, or another child of the postmaster, may continue after the shutdown. */
const COMMAND_GRACE_MS = 250;

/** The titles of the auxiliary processes that take part in a clean shutdown. */
const SHUTDOWN_PROCESS =
  /: (checkpointer|background writer|walwriter|archiver|logger|io worker|walsummarizer|stats collector|startup|walreceiver)\b/;

/** How to stop a server. */
export interface ServerStopOptions {
  /** The remaining processes are killed after this time. */
  readonly timeoutMs?: number;
  /** Whether to stop without waiting for the backlog of `archive_command`. */
  readonly skipsArchiver?: boolean;
  /**
   * Logical walsenders to terminate. A clean shutdown would wait for their consumers, and for standbys that are down.
   */
  readonly sendersToTerminate?: readonly number[];
  /** Logical walsenders whose consumers first get a moment to confirm the last WAL. */
  readonly consumers?: readonly number[];
  /** How long the shutdown may wait for `archive_command`, backends and replication clients; 0 for no limit. */
  readonly blockersTimeoutMs?: number;
  /** Gets the titles of the processes that have not ended by then. The shutdown then becomes an immediate one. */
  readonly onBlocked?: (titles: readonly string[]) => void;
}

/** Stops the server, and resolves when none of its processes is left. Any that remain at the timeout are killed. */
export async function shutDownServer(
  data: DataDir,
  processes: Processes,
  mode: "fast" | "immediate",
  options: ServerStopOptions = {},
): Promise<void> {
  const {
    timeoutMs = STOP_TIMEOUTS_MS[mode],
    skipsArchiver,
    sendersToTerminate = [],
    consumers = [],
    blockersTimeoutMs,
  } = options;
  const terminate = (pids: readonly number[]): void => {
    for (const pid of pids) processes.signal(pid, "SIGTERM");
  };

  // An orderly shutdown needs a postmaster that handles signals. A suspended one reacts only to SIGKILL.
  const postmaster = await processes.postmaster();
  if (postmaster === null || isSuspended(postmaster.pid)) {
    terminate(sendersToTerminate);
    await processes.killAll();
    return;
  }
  const postmasterHasExited = (): boolean => !processes.has(postmaster.pid);

  // The archiver is suspended first and killed only at the end, so that its death cannot disturb the shutdown.
  let suspendedArchiver = mode === "fast" && skipsArchiver ? suspendArchiver(data) : null;
  sendSignal(postmaster.pid, mode === "fast" ? "SIGINT" : "SIGQUIT");
  terminate(sendersToTerminate);

  const consumersAreDone = await holdsWithin(CONSUMER_GRACE_MS, () => !consumers.some((pid) => processes.has(pid)));
  if (!consumersAreDone) terminate(consumers);

  // The postmaster cannot exit while its archiver is suspended, so in that case watch the other processes instead.
  const isUnblocked = (): boolean =>
    suspendedArchiver === null ? postmasterHasExited() : listBlockers(data).length === 0;
  if (blockersTimeoutMs && !await holdsWithin(blockersTimeoutMs, isUnblocked)) {
    await terminateExternalSenders(data);
    const titles = listBlockers(data);
    if (titles.length > 0) {
      data.options.log("warning", "fast_shutdown_blocked", "Fast shutdown is blocked, using immediate shutdown", {
        processes: titles.length,
        first: titles[0],
      });
      options.onBlocked?.(titles);
      return await shutDownServer(data, processes, "immediate");
    }
    // No backend or replication client is left, so stop waiting for the backlog of `archive_command` too.
    suspendedArchiver ??= suspendArchiver(data);
  }
  if (suspendedArchiver !== null) await killSuspendedArchiver(data, suspendedArchiver, timeoutMs);

  const hasStopped = await holdsWithin(timeoutMs, postmasterHasExited) &&
    await holdsWithin(COMMAND_GRACE_MS, () => !processes.isOccupied());
  if (!hasStopped) await processes.killAll();
}

/** Whether a process is stopped by a signal or a debugger. */
function isSuspended(pid: number): boolean {
  const state = readProcessStat(pid)?.state;
  return state === "T" || state === "t";
}

function listBlockers(data: DataDir): string[] {
  return listTitles(data.path).map(({ title }) => title).filter((title) => isBlocker(data, title));
}

/** Whether a shutdown waits for this process although it is neither an auxiliary process nor a member's walsender. */
function isBlocker({ options }: DataDir, title: string): boolean {
  const isServerChild = title.startsWith("postgres: ");
  const servesMember = title.includes(` walsender ${options.replicationUser}_`);
  // A client's role may be named like an auxiliary process, but only a client's title contains an address.
  const isAuxiliary = SHUTDOWN_PROCESS.test(title) && !CLIENT_ADDRESS.test(title);
  return isServerChild && !servesMember && !isAuxiliary;
}

function pidsTitled({ path, options }: DataDir, kind: string): number[] {
  return postgresPidsIn(path).filter((pid) => titleOf(pid).startsWith(`postgres: ${options.clusterName}: ${kind}`));
}

/** Terminates the walsenders that serve no member. One whose client reads nothing needs a second signal. */
async function terminateExternalSenders(data: DataDir): Promise<void> {
  const list = (): number[] => pidsTitled(data, "walsender").filter((pid) => isBlocker(data, titleOf(pid)));
  for (const pid of list()) {
    data.options.log(
      "warning",
      "replication_client_terminated",
      "Terminating a replication client that blocks shutdown",
      { client: titleOf(pid) },
    );
  }

  // A timeout is not an error here, because the caller checks which processes remain.
  await holdsWithin(SENDER_END_MS, () => {
    const pids = list();
    for (const pid of pids) sendSignal(pid, "SIGTERM");
    return pids.length === 0;
  }, SENDER_SIGNAL_MS);
}

/** Keeps PostgreSQL's archiver from starting another command. Returns its process; null if there is none. */
function suspendArchiver(data: DataDir): number | null {
  // A client's role may be named "archiver" too, but its title contains "host(port)" or "[local]".
  const pid = pidsTitled(data, "archiver").find((candidate) => !/[([]/.test(titleOf(candidate))) ?? null;
  if (pid !== null) sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Kills a suspended archiver once the shutdown checkpoint is written and sent. The postmaster would wait for it. */
async function killSuspendedArchiver(data: DataDir, pid: number, timeoutMs: number): Promise<void> {
  await holdsWithin(timeoutMs, async () => {
    // If pg_control is unreadable, the exit of the checkpointer ends the wait. A timeout also leads to the kill.
    const control = await data.control().catch(nullIfSystemError);
    const isCheckpointWritten = control?.controlState.startsWith("shut down");
    const checkpointerHasExited = pidsTitled(data, "checkpointer").length === 0;
    return (isCheckpointWritten || checkpointerHasExited) && pidsTitled(data, "walsender").length === 0;
  }, ARCHIVER_POLL_MS);

  // Give a running `archive_command` a moment to finish.
  const isCommand = (other: number): boolean => other !== pid && readProcessStat(other)?.session === pid;
  await holdsWithin(COMMAND_GRACE_MS, () => !pidsIn(data.path).some(isCommand), ARCHIVER_POLL_MS);
  // The archiver leads the process group of its command.
  if (postgresPidsIn(data.path).includes(pid)) sendSignal(-pid, "SIGKILL");
}

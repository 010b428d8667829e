/**
 * Controls who is attached to a running server: client sessions and WAL streams.
 *
 * Backends are always terminated with SIGTERM, never cancelled with SIGINT: a commit that is cancelled while it waits
 * for standbys reports success (R26).
 *
 * @module
 */
import { nullIf, pidsIn, readProcessStat, sendSignal } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { holdsWithin, type Timeout } from "../host/polling.ts";
import { auxiliaryProcesses, CLIENT_ADDRESS, clientsOf, listTitles, titleOf } from "../host/processes.ts";
import type { Connections } from "./connection.ts";
import { hasReacted } from "./ping.ts";
import type { Processes } from "./postmaster.ts";
import type { ServerLog } from "./server_log.ts";

const WALSENDER_TIMEOUT_MS = 5_000;
/** Short, because a failover waits for the walreceiver to exit. */
const RECEIVER_POLL_MS = 2;

/** Children of the postmaster that pg_stat_activity does not list. */
const UNLISTED_HELPERS = /^postgres: (?:.*: )?(?:logger|stats collector|archiver.*)\s*$/;
/** The title of a backend that is outside any transaction, or only streams WAL. */
const INACTIVE_TITLE = / (?:idle|streaming \S+)$/;

/**
 * A SQL condition on `pg_stat_activity`: whether the backend can run a client's statements. A walsender that is
 * connected to a database can, except while it streams.
 */
export const IS_SESSION = `(backend_type = 'client backend' or (backend_type = 'walsender' and datid is not null
  and pid in (select w.pid from pg_catalog.pg_stat_get_wal_senders() as w where w.state = 'startup')))`;

/** A SQL condition on the startup process's row of `pg_stat_activity`: whether replay waits for sessions. */
export const WAITS_FOR_SESSIONS =
  "(wait_event_type = 'Lock' or wait_event ~ '^(RecoveryConflict|BufferPin|BufferCleanup)')";

/**
 * Selects the sessions that replay waits for, which `pg_blocking_pids()` cannot do for the startup process. If it waits
 * for a lock, they are the holders. If it waits for a snapshot or a buffer pin, any non-idle session may be the cause.
 */
const REPLAY_BLOCKERS = `
select pid
  from pg_catalog.pg_stat_activity,
       (select pid as startup, wait_event_type = 'Lock' as is_lock
          from pg_catalog.pg_stat_activity
         where backend_type = 'startup' and ${WAITS_FOR_SESSIONS}) as replay
 where pid <> pg_catalog.pg_backend_pid()
   and backend_type in ('client backend', 'walsender')
   and datid is not null
   and case
         when not is_lock then state <> 'idle'
         else pid in (
           select held.pid
             from pg_catalog.pg_locks held
             join pg_catalog.pg_locks wanted using (database, relation)
            where wanted.pid = startup and not wanted.granted)
       end`;

/** Terminates a running server's sessions and streams. */
export class ServerSessions {
  readonly #dataDir: string;
  readonly #logPath: string;

  constructor(
    data: DataDir,
    private readonly processes: Processes,
    private readonly connections: Connections,
    serverLog: ServerLog,
  ) {
    this.#dataDir = data.path;
    this.#logPath = serverLog.path;
  }

  /** Lists the processes in `pg_stat_activity`, and those of them that are sessions of clients other than the agent. */
  async #listActivity(timeoutMs: number): Promise<{ allPids: Set<number>; clientPids: number[] }> {
    const rows = await this.connections.run<{ pid: number; isSession: boolean }>(
      "work",
      `select pid, ${IS_SESSION} as "isSession" from pg_catalog.pg_stat_activity`,
      [],
      timeoutMs,
    );
    const ownPids = this.connections.ownPids();
    const clients = rows.filter(({ pid, isSession }) => isSession && !ownPids.includes(pid));
    return { allPids: new Set(rows.map(({ pid }) => pid)), clientPids: clients.map(({ pid }) => pid) };
  }

  async #childrenAmong(pids: readonly number[]): Promise<number[]> {
    const postmaster = await this.processes.postmaster();
    return postmaster ? pids.filter((pid) => readProcessStat(pid)?.parent === postmaster.pid) : [];
  }

  /**
   * Terminates all client sessions, and returns how many remain at the timeout (R22). The agent's sessions, streaming
   * walsenders, background workers and prepared transactions are not affected.
   */
  async endSessions({ timeoutMs }: Timeout): Promise<number> {
    // Backends that are still authenticating use the previous pg_hba rules, and are not yet in pg_stat_activity.
    const children = await this.#childrenAmong(pidsIn(this.#dataDir));
    const known = await this.#listActivity(timeoutMs);
    const connecting = children.filter((pid) => !known.allPids.has(pid) && !isUnlistedHelper(titleOf(pid)));
    let remaining = 0;
    await holdsWithin(timeoutMs, async () => {
      const { allPids, clientPids } = await this.#listActivity(timeoutMs);
      const stillRunning = await this.#childrenAmong(connecting);
      // A new process that is listed by now may have turned out to be the agent's, a walsender or a worker.
      const unlisted = stillRunning.filter((pid) => !allPids.has(pid));
      const targets = [...clientPids, ...unlisted];
      for (const pid of targets) sendSignal(pid, "SIGTERM");
      remaining = targets.length;
      return remaining === 0;
    });
    return remaining;
  }

  /** Reloads without a query. Resolves when the postmaster has read its files, whether they were valid or not (R37). */
  async #signalReload(timeoutMs: number): Promise<void> {
    sendSignal(await this.processes.requirePid(), "SIGHUP");
    if (hasReacted(await this.processes.ping(timeoutMs))) return;
    throw new InstanceError(
      "timeout",
      `The postmaster in "${this.#dataDir}" is not responding. See "${this.#logPath}"`,
    );
  }

  /**
   * Shuts out clients when queries block (R22, R37): reloads the restrictive pg_hba.conf, terminates every backend, and
   * returns how many remain. That includes walsenders and the agent's own sessions, which reconnect.
   */
  async closeBySignals({ timeoutMs }: Timeout): Promise<number> {
    await this.#signalReload(timeoutMs);
    let remaining = clientsOf(this.#dataDir, await this.processes.requirePid());
    for (const { pid } of remaining) sendSignal(pid, "SIGTERM");
    await holdsWithin(timeoutMs, () => {
      remaining = remaining.filter(({ pid }) => this.processes.has(pid));
      return remaining.length === 0;
    });
    return remaining.length;
  }

  /** Terminates the sessions that a standby's replay waits for (R40). Returns how many there were. */
  async terminateReplayBlockers({ timeoutMs }: Timeout): Promise<number> {
    const postmaster = await this.processes.requirePid();
    const queried = await this.connections.run<{ pid: number }>("work", REPLAY_BLOCKERS, [], timeoutMs).catch(
      nullIf(InstanceError),
    );

    // If the server cannot be queried, treat every active backend as a blocker.
    const blockers = queried ?? clientsOf(this.#dataDir, postmaster).filter(({ title }) => !INACTIVE_TITLE.test(title));
    for (const { pid } of blockers) this.processes.signal(pid, "SIGTERM");
    // Wake the startup process, which sleeps for up to a second between two checks of its blockers.
    for (const { pid } of auxiliaryProcesses(listTitles(this.#dataDir), "startup")) sendSignal(pid, "SIGHUP");
    return blockers.length;
  }

  /**
   * Terminates the walsenders with these application names, and waits for their exit. One that still has the previous
   * `synchronous_standby_names` could otherwise release a commit that the current standbys lack (R18).
   */
  async terminateWalSenders(names: readonly string[]): Promise<void> {
    // Never put pg_terminate_backend() in a WHERE: the planner may evaluate it first, for every row.
    const rows = await this.connections.run<{ pid: number; name: string }>(
      "work",
      "select pid, application_name as name from pg_catalog.pg_stat_replication",
      [],
      WALSENDER_TIMEOUT_MS,
    );
    const senders = rows.filter(({ name }) => names.includes(name));
    for (const { pid } of senders) sendSignal(pid, "SIGTERM");
    if (await holdsWithin(WALSENDER_TIMEOUT_MS, () => !senders.some(({ pid }) => this.processes.has(pid)))) return;
    throw terminationTimeout(`Walsenders of ${names.join(", ")}`, WALSENDER_TIMEOUT_MS);
  }

  /**
   * Ends a standby's stream, and resolves when its walreceiver has exited and so can confirm no more commits (R12).
   *
   * The caller must have removed the upstream from the configuration and the password file. The server may start
   * another walreceiver before it reloads, but none can escape: a walreceiver sets its title before it reads the
   * password file, so it is either found here or unable to log in.
   */
  async stopReceiving({ timeoutMs }: Timeout): Promise<void> {
    await this.#signalReload(timeoutMs);
    const hasExited = await holdsWithin(timeoutMs, () => !this.terminateReceiver(), RECEIVER_POLL_MS);
    if (!hasExited) throw terminationTimeout("The walreceiver", timeoutMs);
  }

  /** Terminates the walreceiver, and returns whether one ran. PostgreSQL restarts it if an upstream is configured. */
  terminateReceiver(): boolean {
    const receivers = auxiliaryProcesses(listTitles(this.#dataDir), "walreceiver");
    for (const { pid } of receivers) sendSignal(pid, "SIGTERM");
    return receivers.length > 0;
  }
}

/** A client's title can resemble a helper's through its role or database name, but also contains an address. */
function isUnlistedHelper(title: string): boolean {
  return UNLISTED_HELPERS.test(title) && !CLIENT_ADDRESS.test(title);
}

/** The error for processes that have outlived their SIGTERM. */
export function terminationTimeout(what: string, timeoutMs: number): InstanceError {
  return new InstanceError(
    "timeout",
    `${what} did not exit within ${timeoutMs} ms. The disk or the host may be hung`,
  );
}

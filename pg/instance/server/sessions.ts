/**
 * Controls who is attached to a running server: client sessions, WAL streams, and the streams' replication slots.
 *
 * Backends are always terminated with SIGTERM, never cancelled with SIGINT: a commit that is cancelled while it waits
 * for standbys reports success (R26).
 *
 * @module
 */
import { formatLsn, type Lsn, nullIf, pidsIn, readProcessStat, sendSignal } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { holdsWithin, type Timeout } from "../host/polling.ts";
import { auxiliaryProcesses, CLIENT_ADDRESS, clientsOf, listTitles, titleOf } from "../host/processes.ts";
import type { Connections } from "./connection.ts";
import { hasReacted, type Processes } from "./postmaster.ts";
import type { ServerLog } from "./server_log.ts";

const TIMEOUT_MS = 5_000;
/** The prefix of pgraft's slots. Other slots are never dropped. */
export const SLOT_PREFIX = "pgraft_";

/** The slot that retains WAL until it is archived. The archiver manages it. */
export const ARCHIVE_SLOT = "pgraft_archive";

/** Children of the postmaster that pg_stat_activity does not list. */
const UNLISTED_HELPERS = /^postgres: (?:.*: )?(?:logger|stats collector|archiver.*)\s*$/;
/** The title of a backend that is outside any transaction, or only streams WAL. */
const INACTIVE_TITLE = / (?:idle|streaming \S+)$/;
const POLL_MS = 2;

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
 * The holders of the lock that replay waits for; `pg_blocking_pids()` does not know the startup process. For a snapshot
 * or a buffer, any session that has one may be the cause.
 */
const REPLAY_BLOCKERS = `
select pid from pg_catalog.pg_stat_activity,
  (select pid as startup, wait_event_type = 'Lock' as is_lock from pg_catalog.pg_stat_activity
    where backend_type = 'startup' and ${WAITS_FOR_SESSIONS}) as replay
where pid <> pg_catalog.pg_backend_pid() and backend_type in ('client backend', 'walsender') and datid is not null
  and case when not is_lock then state <> 'idle' else pid in (
    select held.pid from pg_catalog.pg_locks held join pg_catalog.pg_locks wanted using (database, relation)
    where wanted.pid = startup and not wanted.granted) end`;

interface Slot {
  readonly name: string;
  /** Its walsender; null while nobody uses it. */
  readonly pid: number | null;
  /** Whether the slot keeps no WAL, or is temporary or logical. */
  readonly isUnusable: boolean;
}

/** Terminates a running server's sessions and streams, and maintains its replication slots. */
export class Sessions {
  readonly #dataDir: string;
  readonly #serverLog: string;

  constructor(
    data: DataDir,
    private readonly processes: Processes,
    private readonly connections: Connections,
    serverLog: ServerLog,
  ) {
    this.#dataDir = data.path;
    this.#serverLog = serverLog.path;
  }

  #run<T>(text: string, ...params: string[]): Promise<T[]> {
    return this.connections.run("work", text, params, TIMEOUT_MS);
  }

  /** Maps each process in `pg_stat_activity` to whether it is a client's session. */
  async #listActivity(timeoutMs: number): Promise<Map<number, boolean>> {
    const rows = await this.connections.run<{ pid: number; isSession: boolean }>(
      "work",
      `select pid, ${IS_SESSION} as "isSession" from pg_catalog.pg_stat_activity`,
      [],
      timeoutMs,
    );
    const ownPids = this.connections.ownPids();
    return new Map(rows.map(({ pid, isSession }) => [pid, isSession && !ownPids.includes(pid)]));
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
    const connecting = children.filter((pid) => !known.has(pid) && !isUnlistedHelper(titleOf(pid)));
    let remaining = 0;
    await holdsWithin(timeoutMs, async () => {
      const listed = await this.#listActivity(timeoutMs);
      const stillRunning = await this.#childrenAmong(connecting);
      // A new process that is listed by now may have turned out to be the agent's, a walsender or a worker.
      const unlisted = stillRunning.filter((pid) => !listed.has(pid));
      const sessions = listed.keys().filter((pid) => listed.get(pid));
      const targets = [...sessions, ...unlisted];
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
      `The postmaster in "${this.#dataDir}" does not answer: see "${this.#serverLog}"`,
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
   * Terminates the walsenders of these application names, so that their standbys reconnect under the current sync rule
   * (R18).
   */
  async terminateWalSenders(names: readonly string[]): Promise<void> {
    // Never put pg_terminate_backend() in a WHERE: the planner may evaluate it first, for every row.
    const rows = await this.#run<{ pid: number; name: string }>(
      "select pid, application_name as name from pg_catalog.pg_stat_replication",
    );
    const senders = rows.filter(({ name }) => names.includes(name));
    for (const { pid } of senders) sendSignal(pid, "SIGTERM");
    if (await holdsWithin(TIMEOUT_MS, () => !senders.some(({ pid }) => this.processes.has(pid)))) return;
    throw terminationTimeout(`Walsenders of ${names.join(", ")}`, TIMEOUT_MS);
  }

  /**
   * Ends the stream of a standby whose files name no upstream, and resolves when its walreceiver has exited (R12, T13,
   * T39). The server may start another one before it has read those files. That one can't log in: the password file is
   * empty, and a walreceiver reads it only after it has set its title.
   */
  async stopReceiving({ timeoutMs }: Timeout): Promise<void> {
    await this.#signalReload(timeoutMs);
    const hasExited = await holdsWithin(timeoutMs, () => !this.terminateReceiver(), POLL_MS);
    if (!hasExited) throw terminationTimeout("The walreceiver", timeoutMs);
  }

  /** Sends SIGTERM to the walreceiver, and returns whether one was running. With an upstream, PostgreSQL starts another. */
  terminateReceiver(): boolean {
    const receivers = auxiliaryProcesses(listTitles(this.#dataDir), "walreceiver");
    for (const { pid } of receivers) sendSignal(pid, "SIGTERM");
    return receivers.length > 0;
  }

  /**
   * Creates missing slots, and recreates those that are invalidated or whose name a temporary or logical slot has taken
   * (T23). A new slot keeps WAL from the last checkpoint on (R41). Drops pgraft's unwanted slots and terminates their
   * walsenders.
   */
  async setSlots(wanted: readonly string[]): Promise<void> {
    const existing = new Set<string>();
    for (const { name, isUnusable } of await this.#listSlots(wanted)) {
      const isOurs = name.startsWith(SLOT_PREFIX) && name !== ARCHIVE_SLOT;
      if (isOurs && (isUnusable || !wanted.includes(name))) await this.dropSlot(name);
      else existing.add(name);
    }

    for (const name of wanted) {
      if (!existing.has(name)) await this.#run("select pg_catalog.pg_create_physical_replication_slot($1, true)", name);
    }
  }

  /**
   * Advances inactive slots to their members' positions, which releases WAL. No slot moves past this server's last
   * checkpoint, because a member that is later rewound to this server needs the WAL from there (R41).
   */
  async advanceSlots(positions: ReadonlyMap<string, Lsn>): Promise<void> {
    const lsns = [...positions].map(([name, lsn]) => [name, formatLsn(lsn)]);
    await this.#run(
      `select pg_catalog.pg_replication_slot_advance(slot_name, lsn) from (
       select slot_name, restart_lsn, least(value::pg_catalog.pg_lsn, redo_lsn) as lsn
       from pg_catalog.pg_replication_slots, pg_catalog.pg_control_checkpoint(), pg_catalog.json_each_text($1::pg_catalog.text::pg_catalog.json)
       where slot_name = key and slot_type = 'physical' and not active and wal_status <> 'lost' offset 0) as slots
     where restart_lsn < lsn`,
      JSON.stringify(Object.fromEntries(lsns)),
    );
  }

  /** Lists the persistent physical slots, and any slot with one of the names. */
  #listSlots(names: readonly string[]): Promise<Slot[]> {
    return this.#run(
      `select slot_name as name, active_pid as pid,
         slot_type <> 'physical' or temporary or coalesce(wal_status, 'lost') = 'lost' as "isUnusable"
       from pg_catalog.pg_replication_slots
      where (slot_type = 'physical' and not temporary) or slot_name = any (pg_catalog.string_to_array($1, ','))`,
      names.join(","),
    );
  }

  /** Drops a slot and terminates its reader. It retries, because a standby may reconnect before the slot is dropped. */
  async dropSlot(name: string): Promise<void> {
    const isDropped = await holdsWithin(TIMEOUT_MS, async () => {
      const slot = (await this.#listSlots([name])).find((candidate) => candidate.name === name);
      if (!slot) return true;
      if (slot.pid !== null) {
        sendSignal(slot.pid, "SIGTERM");
        return false;
      }

      await this.#run(
        "select pg_catalog.pg_drop_replication_slot(slot_name) from pg_catalog.pg_replication_slots where slot_name = $1 and not active",
        name,
      );
      return false;
    });
    if (isDropped) return;
    throw new InstanceError(
      "timeout",
      `The slot ${name} could not be dropped within ${TIMEOUT_MS} ms: somebody goes on to stream from it`,
    );
  }
}

function isUnlistedHelper(title: string): boolean {
  return UNLISTED_HELPERS.test(title) && !CLIENT_ADDRESS.test(title);
}

/** The error for processes that have outlived their SIGTERM. */
export function terminationTimeout(what: string, timeoutMs: number): InstanceError {
  return new InstanceError(
    "timeout",
    `${what} did not end within ${timeoutMs} ms: the disk or the machine may be stuck`,
  );
}

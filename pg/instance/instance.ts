/**
 * The entry point for one local PostgreSQL server. It wires the components together, and implements the transitions
 * between stopped, standby and primary.
 *
 * One invariant shapes all of them (R25): `standby.signal` is restored as soon as PostgreSQL has read or removed it,
 * even on a primary. So a start outside pgraft yields a standby that rejects clients, never a second primary.
 *
 * The *limits* are the settings, such as max_connections, that a hot standby needs at least as high as its primary
 * (T30). pg_control records the primary's values.
 *
 * @module
 */
import { type Lsn, removeIfExists, sendSignal } from "../../base/mod.ts";
import { Bootstrap } from "./bootstrap.ts";
import { type OutgoingBackup, sendBackup, type SendOptions } from "./clone/sender.ts";
import { Rejoin } from "./clone/rejoin.ts";
import { findUnparsableLines } from "./config/bad_lines.ts";
import { ConfigFiles } from "./config/files.ts";
import { withoutPasswords } from "./config/hba.ts";
import { fixedSettings } from "./config/settings.ts";
import { faultLines } from "./host/command_errors.ts";
import { DataDir, writeStandbySignal } from "./host/data_dir.ts";
import { replaceIfChanged, writeDurably } from "./host/disk.ts";
import { hasCode, InstanceError } from "./host/errors.ts";
import type { InstanceOptions } from "./host/options.ts";
import { holdsWithin, type Timeout } from "./host/polling.ts";
import { type BarrierOptions, BarrierWriter } from "./server/barrier.ts";
import {
  type ConnectionName,
  type ConnectionOptions,
  Connections,
  type DedicatedConnection,
  DEFAULT_QUERY_TIMEOUT_MS,
} from "./server/connection.ts";
import { Launcher, processHasExited } from "./server/launcher.ts";
import { MemberLogins } from "./server/logins.ts";
import { Processes } from "./server/postmaster.ts";
import { reloadAndConfirm } from "./server/reload.ts";
import { ServerLog } from "./server/server_log.ts";
import { ServerSessions } from "./server/sessions.ts";
import { type ServerStopOptions, shutDownServer } from "./server/shutdown.ts";
import { ReplicationSlots } from "./server/slots.ts";
import { Status } from "./server/status.ts";
import { Wal } from "./wal/wal.ts";

const DEFAULT_START_TIMEOUT_MS = 60_000;
/** The server parses its files in several passes, and each may report another bad line. */
const MAX_CONFIG_REPAIRS = 5;

/** PostgreSQL's own tools poll ten times a second, which is too slow (T24). */
const PROMOTE_POLL_MS = 4;
/**
 * Returns a row if the last checkpoint is on the timeline that the primary is writing. That timeline is the first eight
 * hex digits of the current WAL file's name.
 */
const ON_OWN_TIMELINE = `
select from pg_catalog.pg_control_checkpoint()
where pg_catalog.lpad(pg_catalog.upper(pg_catalog.to_hex(timeline_id)), 8, '0')
    = pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8)`;

/** How to start a standby. */
interface StartOptions extends Partial<Timeout> {
  /** Whether `hot_standby` is off. Recovery then needs no more locks or other memory than that of a plain server. */
  readonly isWarm?: boolean;
  /** Polled during the start; true ends the wait early. A standby may need more WAL before it accepts connections. */
  readonly isDone?: () => boolean;
}

interface QueryOptions extends Partial<Timeout> {
  readonly connection?: ConnectionName;
}

/**
 * Opens one local PostgreSQL instance: creates the run directory and copies the certificates. A postmaster left running
 * by an earlier agent is adopted as it is.
 */
export async function createInstance(options: InstanceOptions): Promise<Instance> {
  const instance = new Instance(await DataDir.open(options));
  await instance.files.prepare();
  return instance;
}

/** One local PostgreSQL server: its start, stop, reload, promotion and commits. */
export class Instance {
  readonly wal: Wal;
  readonly processes: Processes;
  readonly files: ConfigFiles;
  readonly serverLog: ServerLog;
  readonly status: Status;
  readonly sessions: ServerSessions;
  readonly slots: ReplicationSlots;
  readonly logins: MemberLogins;
  readonly bootstrap: Bootstrap;
  readonly rejoin: Rejoin;
  readonly connections: Connections;
  readonly #launcher: Launcher;
  readonly #barrier: BarrierWriter;

  constructor(readonly data: DataDir) {
    const { superuser, log } = data.options;
    this.wal = new Wal(data);
    this.serverLog = new ServerLog(data);
    this.processes = new Processes(data, this.wal);
    this.files = new ConfigFiles(data);
    this.connections = new Connections({
      socketPath: this.processes.socketPath,
      superuser,
      major: () => data.options.binaries.major,
      dataDir: data.path,
      log,
    });
    const { processes, files, connections } = this;
    this.status = new Status(data, processes, files, connections);
    this.sessions = new ServerSessions(data, processes, connections, this.serverLog);
    this.slots = new ReplicationSlots(connections);
    this.logins = new MemberLogins(data.options, connections);
    this.bootstrap = new Bootstrap(data, this.wal, processes, files);
    this.rejoin = new Rejoin(data, processes, files);
    this.#launcher = new Launcher(data, this.wal, processes, files, connections, this.serverLog);
    this.#barrier = new BarrierWriter(connections, log);
  }

  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  query<T>(
    text: string,
    params: readonly unknown[] = [],
    { connection = "control", timeoutMs = DEFAULT_QUERY_TIMEOUT_MS }: QueryOptions = {},
  ): Promise<T[]> {
    return this.connections.run(connection, text, params, timeoutMs);
  }

  /** Opens a dedicated connection. The caller must close it. */
  open(options: ConnectionOptions): Promise<DedicatedConnection> {
    return this.connections.open(options);
  }

  /** Calls `listener` when the server closes a connection, as it does when it exits. Replaces any earlier listener. */
  onConnectionLost(listener: () => void): void {
    this.connections.onLost = listener;
  }

  /** Closes the persistent connections. PostgreSQL keeps running. */
  close(): Promise<void> {
    return this.connections.drop();
  }

  /** Sends a base backup for another node's clone. */
  backup(options: SendOptions): OutgoingBackup {
    return sendBackup(this.data, this.connections, options);
  }

  /**
   * Starts the server as a standby (R25), and resolves when it accepts connections. If invalid configuration lines
   * prevent the start, they are commented out and the start is retried.
   */
  async start({ timeoutMs = DEFAULT_START_TIMEOUT_MS, isWarm, isDone }: StartOptions = {}): Promise<void> {
    for (let repairs = 0;; repairs++) {
      await this.#launcher.prepare();
      await writeStandbySignal(this.data.path);
      const settings = fixedSettings(await this.files.parameters.withStandbyLimits());
      if (isWarm) settings.set("hot_standby", "off");
      const pid = await this.#launcher.launch(settings);
      try {
        return await this.#launcher.waitUntilReady(pid, timeoutMs, isDone);
      } catch (error) {
        if (!hasCode(error, "start_failed") || repairs === MAX_CONFIG_REPAIRS) throw error;
        const badLines = await findUnparsableLines(this.data);
        if (badLines.length === 0) throw error;
        await this.files.disableBadLines(badLines);
      }
    }
  }

  /**
   * Starts a cleanly stopped primary without recovery, which preserves its unlogged tables (R42). Resolves when it
   * accepts connections. Only a standby must match the limits in pg_control, so this start can also lower them.
   */
  async startAsPrimary({ timeoutMs }: Timeout): Promise<void> {
    const { data, files } = this;
    if ((await data.control())?.controlState !== "shut down") {
      throw new InstanceError(
        "not_stopped",
        `PostgreSQL in "${data.path}" was not shut down cleanly, so it can only start as a standby`,
      );
    }

    await this.#launcher.prepare();
    try {
      await removeIfExists(data.file("standby.signal"));
      const pid = await this.#launcher.launch(files.parameters.loweredSettings);
      await this.#launcher.waitUntilReady(pid, timeoutMs);
    } finally {
      await writeStandbySignal(data.path);
    }
    await files.parameters.write();
  }

  /** The last errors that the server has logged since it was started. */
  lastErrors(): Promise<string> {
    return this.serverLog.tail(faultLines);
  }

  /** Stops the server, and resolves when none of its processes is left (R23). */
  async stop(mode: "fast" | "immediate", options: ServerStopOptions = {}): Promise<void> {
    await shutDownServer(this.data, this.processes, mode, options);
    await this.processes.removeStaleFiles();
    await this.close();
  }

  /** Signals the server to reload its configuration, and does not wait for that. */
  async requestReload(): Promise<void> {
    sendSignal(await this.processes.requirePid(), "SIGHUP");
  }

  /**
   * Reloads the configuration, and resolves when new sessions use it (R22).
   *
   * @throws {InstanceError} At the timeout, or if the pg_hba rules are invalid.
   */
  async reload(limit: Partial<Timeout> = {}): Promise<void> {
    const rulesFault = await this.reloadSettings(limit);
    if (rulesFault !== null) throw new InstanceError("bad_setting", rulesFault);
  }

  /** Like `reload()`, for a caller that needs only the settings. Returns the error in the pg_hba rules, if any. */
  async reloadSettings({ timeoutMs = DEFAULT_QUERY_TIMEOUT_MS }: Partial<Timeout> = {}): Promise<string | null> {
    const status = await reloadAndConfirm(this, timeoutMs);
    if (status === null) {
      throw new InstanceError(
        "timeout",
        `PostgreSQL did not reload its configuration within ${timeoutMs} ms. Check ` +
          `"${this.serverLog.path}" for errors`,
      );
    }
    if (status.fault === null) return null;

    return "PostgreSQL kept its previous pg_hba rules because of an error at " +
      `${withoutPasswords(status.fault)}. Correct the rule`;
  }

  /** Restores standby.signal and the default files that reject clients, after an outside edit or promotion (R25). */
  async keepClosed(): Promise<void> {
    await this.#launcher.forgetCommandLine();
    // Renewed certificates need a reload.
    const isRenewed = await this.files.certificates.refresh();
    const isChanged = await this.files.writeClosedStandby();
    if (await this.processes.postmaster() && (isRenewed || isChanged)) await this.requestReload();
  }

  /** Adjusts the WAL retention of slots to the disk, and to the lag of the standbys that commits depend on (R41). */
  async fitRetention(neededBytes: number): Promise<void> {
    const hasNewLimit = await this.files.parameters.measureRetention(neededBytes);
    if (!hasNewLimit) return;
    if (await this.files.parameters.write()) await this.requestReload();
  }

  /**
   * Promotes, and resolves when the server accepts writes and `meanwhile`, which runs concurrently, is done. Safe to
   * repeat. The caller must already have set the synchronous standbys and locked clients out (R19).
   *
   * It uses a file and a signal instead of SQL: a replayed lock of the old primary may block every login, and only the
   * promotion releases it (R37).
   */
  async promote({ timeoutMs, meanwhile }: Timeout & { readonly meanwhile?: () => Promise<void> }): Promise<void> {
    const pid = await this.processes.requirePid();
    const [isPromoted] = await Promise.all([this.#isPromoted(pid), this.serverLog.markEnd()]);
    if (!isPromoted) {
      await replaceIfChanged(this.data.file("promote"), "");
      sendSignal(pid, "SIGUSR1");
    }
    await Promise.all([this.#waitUntilPromoted(pid, timeoutMs), meanwhile?.()]);
  }

  /** Checks the PID file as well as pg_control, because a warm standby accepts connections only a moment later. */
  async #isPromoted(pid: number): Promise<boolean> {
    return (await this.data.control())?.controlState === "in production" &&
      await this.processes.status(pid) === "ready";
  }

  /** Waits until the server accepts writes, and then restores the standby.signal that the promotion removed (R25). */
  async #waitUntilPromoted(pid: number, timeoutMs: number): Promise<void> {
    const isPrimary = await holdsWithin(timeoutMs, async () => {
      if (this.processes.has(pid)) return await this.#isPromoted(pid);
      // The server has exited, possibly after removing standby.signal.
      await writeStandbySignal(this.data.path);
      const errors = await this.serverLog.tail(faultLines);
      throw new InstanceError(
        "start_failed",
        `PostgreSQL in "${this.data.path}" exited during promotion: ${errors}`,
      );
    }, PROMOTE_POLL_MS);
    if (!isPrimary) {
      throw new InstanceError(
        "timeout",
        `PostgreSQL in "${this.data.path}" was not promoted within ${timeoutMs} ms: see "${this.serverLog.path}"`,
      );
    }
    await writeStandbySignal(this.data.path);
  }

  /**
   * Promotes to `timeline` by a restart without hot standby. A hot standby takes the locks of prepared transactions
   * twice when it promotes, and exits if they do not fit (T44).
   *
   * With `lowers`, the server uses the configured limits even if they are below those in pg_control, and its WAL
   * carries them to the standbys. The files keep the old values until the end, so a start after a crash still works.
   *
   * The restart is an archive recovery with an empty archive, which finishes at the end of `pg_wal`. Standby mode is
   * not an option, because without hot standby it refuses to start with a logical slot. `standby.signal` is absent only
   * until PostgreSQL has read its signal files. Meanwhile any other start fails for lack of a `restore_command` (R25).
   */
  async promoteWithoutHotStandby(
    { timeline, lowers, timeoutMs }: Timeout & { readonly timeline: number; readonly lowers: boolean },
  ): Promise<void> {
    const { data, files, wal } = this;
    await this.stop("fast");
    await this.#launcher.prepare();
    const baseSettings = lowers
      ? files.parameters.loweredSettings
      : fixedSettings(await files.parameters.withStandbyLimits());
    const settings = new Map<string, string | number>([
      ...baseSettings,
      ["hot_standby", "off"],
      ["restore_command", "exit 1"],
      // Name the timeline, because "latest" would select one of the placeholder history files created below.
      ["recovery_target_timeline", await wal.newestTimeline()],
    ]);
    // PostgreSQL takes the first timeline ID without a history file, so fill the gap below `timeline` (R17).
    await wal.createFillerHistory(timeline);
    await writeDurably(data.file("recovery.signal"), "");
    let pid: number;
    try {
      await removeIfExists(data.file("standby.signal"));
      pid = await this.#launcher.launch(settings);
      // An exit or a server that is stuck is reported by waitUntilReady() below.
      await holdsWithin(timeoutMs, async () => processHasExited(pid) || await this.#hasReadSignalFiles(pid));
    } finally {
      await writeStandbySignal(data.path);
    }
    await this.#launcher.waitUntilReady(pid, timeoutMs);
    await files.parameters.write();
  }

  async #hasReadSignalFiles(pid: number): Promise<boolean> {
    const status = await this.processes.status(pid);
    return status === "standby" || status === "ready";
  }

  /**
   * Commits a transaction, and resolves when the synchronous standbys have confirmed it. They then have all earlier WAL
   * too, so no row that a new primary has inherited can vanish in the next failover (R20).
   */
  barrier(options: BarrierOptions): Promise<{ readonly lsn: Lsn }> {
    return this.#barrier.commit(options);
  }

  /** Whether a trial commit waits for standbys, which shows that `synchronous_standby_names` is in effect (T8). */
  isCommitWaiting(limit: Timeout): Promise<boolean> {
    return this.#barrier.isCommitWaiting(limit);
  }

  /** Replaces `barrier()` when no transaction ID is available. The caller must wait for the standbys itself. */
  writeRecord(limit: Timeout): Promise<{ readonly lsn: Lsn }> {
    return this.#barrier.writeRecord(limit);
  }

  /** Replaces `isCommitWaiting()` when no transaction ID is available. */
  isListPublished(limit: Timeout): Promise<boolean> {
    return this.#barrier.isListPublished(limit);
  }

  /** Runs a checkpoint. It may take minutes, so it uses a dedicated connection. */
  async checkpoint(limit: Timeout): Promise<void> {
    await this.connections.session(limit, (run) => run("checkpoint"));
  }

  /** Makes sure that there is a checkpoint on a primary's own timeline, which its promotion may not have made. */
  async ensureCheckpoint(limit: Timeout): Promise<void> {
    if ((await this.query(ON_OWN_TIMELINE)).length === 0) await this.checkpoint(limit);
  }
}

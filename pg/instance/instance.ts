import { basename, join } from "node:path";
import {
  endOf,
  formatHostPort,
  type Lsn,
  messageOf,
  parseLsn,
  pidsIn,
  present,
  readProcessStat,
  readTextFileIfExists,
  removeIfThere,
  sendSignal,
} from "../../base/mod.ts";
import { streamBackup } from "./clone/backup_stream.ts";
import { type BadLine, ConfigFiles } from "./config/files.ts";
import {
  type ConnectionName,
  type ConnectionOptions,
  Connections,
  type DedicatedConnection,
  DEFAULT_QUERY_TIMEOUT_MS,
} from "./server/connection.ts";
import { requireLsn } from "./clone/copying.ts";
import { DataDir, type InstanceOptions, writeStandbySignal } from "./host/data_dir.ts";
import { replaceIfChanged, writeDurably } from "./host/disk.ts";
import { hasCode, InstanceError } from "./host/errors.ts";
import { Bootstrap } from "./bootstrap.ts";
import { withoutPasswords } from "./config/hba.ts";
import { MemberLogins } from "./server/logins.ts";
import { hasReacted, Processes, ServerLog, socketIn } from "./server/postmaster.ts";
import {
  CLIENT_ADDRESS,
  CLOCK,
  faultLines,
  holdsWithin,
  listTitles,
  pollFor,
  postgresPidsIn,
  runCommand,
  settingFlags,
  type Timeout,
  titleOf,
} from "./host/processes.ts";
import { Rejoin } from "./clone/rejoin.ts";
import { Sessions } from "./server/sessions.ts";
import { fixedSettings } from "./config/settings.ts";
import { HBA_FAULT, RECORD_WITHOUT_ID, Status } from "./server/status.ts";
import { Wal } from "./wal/wal.ts";

const DEFAULT_START_TIMEOUT_MS = 60_000;
/** A recovery needs the processor more than the wait for it does. */
const START_POLL_MS = 15;
const LAUNCH_TIMEOUT_MS = 10_000;
const TRY_TIMEOUT_MS = 2_000;
/** PostgreSQL needs room for one WAL segment to start. */
const MIN_FREE_BYTES = 16 * 1024 * 1024;
/** The server parses its files in several passes, and each may report another bad line. */
const MAX_MENDS = 5;

/**
 * Starts the server in its own session, with init as its parent, and prints its PID. The arguments need no shell
 * quoting.
 */
const LAUNCH_SCRIPT = 'log=$1; shift; "$@" </dev/null >>"$log" 2>&1 & echo $!';
const STOP_TIMEOUTS_MS = { fast: 60_000, immediate: 5_000 } as const;
const ARCHIVER_POLL_MS = 20;
const CONSUMER_GRACE_MS = 2_000;
const SENDER_END_MS = 2000;
const SENDER_SIGNAL_MS = 100;
const SHUTDOWN_PROCESS =
  /: (checkpointer|background writer|walwriter|archiver|logger|io worker|walsummarizer|stats collector|startup|walreceiver)\b/;
/** How long a running `archive_command`, or another child of the postmaster, may continue after the shutdown. */
const COMMAND_GRACE_MS = 250;
/** If a reload takes longer than this, the files are checked for bad lines. */
const ASK_AFTER_MS = 100;
const LOADED = `select pg_catalog.pg_conf_load_time() > $1::pg_catalog.timestamptz as loaded, (${HBA_FAULT}) as fault`;

/** A value that cannot be applied, or needs a restart, does not block other settings. */
const BAD_LINES = `
  select sourcefile as file, sourceline as line, error as why, name
    from pg_catalog.pg_file_settings
   where error <> 'setting could not be applied'
     and error not like '%without restarting the server'
     and sourcefile is not null`;
/** PostgreSQL's own tools poll ten times a second, which is too slow (T24). */
const PROMOTE_POLL_MS = 4;
const SYNC_SETTINGS = { synchronous_commit: "on" };
const SYNC_COMMIT = "select pg_catalog.pg_logical_emit_message(true, 'pgraft', '')";
/**
 * Only the WAL writer flushes a record outside a transaction. Where it is set to take longer than a barrier waits, a
 * switch of the segment does.
 */
const FLUSH_SOON = `
select case when setting::int > 500 then pg_catalog.pg_switch_wal() end from pg_catalog.pg_settings
where name = 'wal_writer_delay'`;
const TERMINATE_TIMEOUT_MS = 2_000;
const ON_OWN_TIMELINE = `
select from pg_catalog.pg_control_checkpoint()
where pg_catalog.lpad(pg_catalog.upper(pg_catalog.to_hex(timeline_id)), 8, '0') = pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8)`;

/** How to stop a server. */
interface ServerStopOptions {
  /** The remaining processes are killed after this time. */
  readonly timeoutMs?: number;
  /** Whether to stop without waiting for the backlog of `archive_command`. */
  readonly skipsArchiver?: boolean;
  /**
   * Logical walsenders to terminate. A clean shutdown would wait for their consumers, and for standbys that are down.
   */
  readonly ends?: readonly number[];
  /** Logical walsenders whose consumers first get a moment to confirm the last WAL. */
  readonly consumers?: readonly number[];
  /** How long the shutdown may wait for `archive_command`, backends and replication clients; 0 for no limit. */
  readonly outsidersMs?: number;
  /** Gets the titles of the processes that have not ended by then. The shutdown then becomes an immediate one. */
  readonly onBlocked?: (titles: readonly string[]) => void;
}
interface Loaded {
  readonly loaded: boolean;
  readonly fault: string | null;
}
/** How to start a standby. */
interface StartOptions extends Partial<Timeout> {
  /** Whether `hot_standby` is off. Recovery then needs no more locks or other memory than that of a plain server. */
  readonly isWarm?: boolean;
  /** Ends the wait before the server answers, which may take WAL that it does not have yet. */
  readonly isDone?: () => boolean;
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
  readonly sessions: Sessions;
  readonly logins: MemberLogins;
  readonly bootstrap: Bootstrap;
  readonly rejoin: Rejoin;
  readonly connections: Connections;
  /** The size of the server's log at the last start or promotion. */
  #logBytes = 0;

  constructor(readonly data: DataDir) {
    const { superuser, log } = data.options;
    this.wal = new Wal(data);
    this.serverLog = new ServerLog(data);
    const processes = this.processes = new Processes(data, this.wal);
    const files = this.files = new ConfigFiles(data);
    const connections = this.connections = new Connections({
      socketPath: processes.socketPath,
      superuser,
      major: () => data.options.binaries.major,
      dataDir: data.path,
      log,
    });
    this.status = new Status(data, processes, files, connections);
    this.sessions = new Sessions(data, processes, connections, this.serverLog);
    this.logins = new MemberLogins(data.options, connections);
    this.bootstrap = new Bootstrap(data, this.wal, processes, files);
    this.rejoin = new Rejoin(data, processes, files);
  }

  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  query<T>(
    text: string,
    params: readonly unknown[] = [],
    { connection = "control", timeoutMs = DEFAULT_QUERY_TIMEOUT_MS }: Partial<Timeout> & {
      readonly connection?: ConnectionName;
    } = {},
  ): Promise<T[]> {
    return this.connections.run(connection, text, params, timeoutMs);
  }

  /** Opens a dedicated connection. The caller must close it. */
  open(options: ConnectionOptions): Promise<DedicatedConnection> {
    return this.connections.open(options);
  }

  /** Calls `listener` when the server closes a connection, as it does when it exits. */
  onConnectionLost(listener: () => void): void {
    this.connections.onLost = listener;
  }

  /** Closes the persistent connections. PostgreSQL keeps running. */
  close(): Promise<void> {
    return this.connections.drop();
  }

  /** Streams a base backup for another node's clone. Cancelling the stream aborts it. */
  backup(): ReadableStream<Uint8Array<ArrayBuffer>> {
    return streamBackup(this.data, this.connections);
  }

  /** Starts the server as a standby (R25), and resolves when it answers. */
  async start({ timeoutMs = DEFAULT_START_TIMEOUT_MS, isWarm, isDone }: StartOptions = {}): Promise<void> {
    for (let mends = 0;; mends++) {
      await this.#prepareStart();
      await writeStandbySignal(this.data.path);
      const settings = fixedSettings(await this.files.given());
      const pid = await this.#launch(isWarm ? settings.set("hot_standby", "off") : settings);
      try {
        return await this.#untilAnswered(pid, timeoutMs, isDone);
      } catch (error) {
        if (!hasCode(error, "start_failed") || mends === MAX_MENDS) throw error;
        const bad = await this.files.findUnreadableLines();
        if (bad.length === 0) throw error;
        await this.files.disableBadLines(bad);
      }
    }
  }

  /**
   * Starts a server that has shut down cleanly as a primary, without recovery, and resolves when it answers (R42). Only
   * a standby must match the limits in pg_control, so this start also lowers them (T30).
   */
  async startAsPrimary({ timeoutMs }: Timeout): Promise<void> {
    const { data, files } = this;
    if ((await data.control())?.controlState !== "shut down") {
      throw new InstanceError(
        "not_stopped",
        `PostgreSQL in "${data.path}" has not shut down cleanly, so it starts only as a standby`,
      );
    }
    await this.#prepareStart();
    try {
      await removeIfThere(data.file("standby.signal"));
      await this.#untilAnswered(await this.#launch(files.loweredSettings), timeoutMs);
    } finally {
      await writeStandbySignal(data.path);
    }
    await files.writeParameters();
  }

  async #prepareStart(): Promise<void> {
    const { data, processes } = this;
    const state = await data.inspect();
    if (state.kind !== "present") {
      throw new InstanceError(
        "unreadable_data",
        state.kind === "empty" ? `"${data.path}" is empty: initialize or clone it first` : state.reason,
      );
    }
    const unmounted = await data.whyNotMounted();
    if (unmounted !== null) throw new InstanceError("unreadable_data", unmounted);
    const postmaster = await processes.postmaster();
    if (postmaster) {
      throw new InstanceError(
        "already_running",
        `PostgreSQL already runs in "${data.path}" as process ${postmaster.pid}: stop it first, or adopt it`,
      );
    }
    const left = postgresPidsIn(data.path);
    if (left.length > 0) {
      throw new InstanceError(
        "not_stopped",
        `Processes ${left.join(", ")} of a former server are left in "${data.path}": stop the instance first`,
      );
    }
    await processes.removeStaleFiles();
    await data.walDisk.place().catch((error) =>
      data.options.log("warning", `The WAL stays where it is until the next start: ${messageOf(error)}`)
    );
    await this.files.writeClosed();
    await this.wal.removeFillerHistory();
    for (const name of ["promote", "recovery.signal"]) await removeIfThere(data.file(name));
    await this.close();
    this.#logBytes = await this.serverLog.open();
  }

  /**
   * Returns the postmaster's pid. The settings are on the command line, where ALTER SYSTEM cannot override them (R27).
   */
  async #launch(settings: ReadonlyMap<string, string | number>): Promise<number> {
    const { path, socketDirs, options: { binaries, listen, clusterName } } = this.data;
    // Every kind of start has the same limits, which `settings` may raise to those of the WAL (T30).
    const limited = new Map([...this.files.limits, ...settings]);
    const own = {
      ...await this.data.recoverySettings(),
      hba_file: this.files.hbaFile,
      ident_file: this.files.identFile,
      listen_addresses: listen.host,
      port: listen.port,
      unix_socket_directories: socketDirs.map((dir) => `"${dir}"`).join(", "),
      cluster_name: clusterName,
      // The collector, which JSON and CSV need, appends to the same file, and leaves its rotation to the agent.
      log_directory: this.data.runDir,
      log_filename: basename(this.serverLog.path),
      log_rotation_age: 0,
      log_rotation_size: 0,
    };
    const { stdout } = await runCommand("/bin/sh", [
      "-c",
      LAUNCH_SCRIPT,
      "sh",
      this.serverLog.path,
      join(binaries.dir, "postgres"),
      "-D",
      path,
      ...settingFlags([...limited, ...Object.entries(own)]),
    ], { timeoutMs: LAUNCH_TIMEOUT_MS });
    return parseInt(stdout, 10);
  }

  async #untilAnswered(pid: number, timeoutMs: number, isDone?: () => boolean): Promise<void> {
    const { data, serverLog } = this;
    const answer = await pollFor(
      timeoutMs,
      async () => await this.#tryOnce(pid) ?? (isDone?.() ? "ready" : null),
      START_POLL_MS,
    );
    if (answer === "ready") return await this.#forgetCommandLine();
    const tail = await serverLog.tail(this.#logBytes);
    if (answer === null) {
      throw new InstanceError(
        "timeout",
        `PostgreSQL in "${data.path}" runs but did not answer within ${timeoutMs} ms: wait, or stop it; its log ends with: ${tail}`,
      );
    }
    // The error's code comes from the port and the disk. The log is only quoted, because clients can inject text into
    // it.
    const why = await whyCannotListen(data);
    if (why !== null) throw new InstanceError("port_taken", `${why}, or let PostgreSQL listen elsewhere`);
    if ((await data.diskFreeBytes() ?? Infinity) < MIN_FREE_BYTES) {
      throw new InstanceError(
        "disk_full",
        `PostgreSQL did not start in "${data.path}", no space is left on the disk: free some`,
      );
    }
    throw new InstanceError(
      "start_failed",
      `PostgreSQL did not start in "${data.path}"; its log "${serverLog.path}" ends with: ${tail}`,
    );
  }

  /** The last errors that the server has logged since it was started. */
  lastErrors(): Promise<string> {
    return this.serverLog.tail(this.#logBytes, faultLines);
  }

  /** `pg_ctl restart` would repeat it, and so start with the rules that admit clients (R25). */
  async #forgetCommandLine(): Promise<void> {
    const { path, options } = this.data;
    const file = this.data.file("postmaster.opts");
    if (!(await readTextFileIfExists(file))?.includes("hba_file")) return;
    // In place, because a full disk has no room for another file.
    await Deno.writeTextFile(file, `${join(options.binaries.dir, "postgres")} "-D" "${path}"\n`);
  }

  async #tryOnce(pid: number): Promise<"ready" | "ended" | null> {
    if (hasExited(pid)) return "ended";
    if (await this.processes.status(pid) !== "ready") return null;
    try {
      await this.query("select 1", [], { timeoutMs: TRY_TIMEOUT_MS });
      return "ready";
    } catch (error) {
      if (!(error instanceof InstanceError)) throw error;
      // A lock or a refused login is no failure of the start.
      const isRefused = error.code === "query_failed" && !error.sqlState?.startsWith("57P");
      return isRefused || error.code === "locked" ? "ready" : null;
    }
  }

  /**
   * Stops the server, and resolves when no process has its working directory in the data directory (R23). The
   * postmaster gets SIGINT or SIGQUIT, a backend never SIGINT (R26); what is left at the deadline is killed.
   */
  async stop(
    mode: "fast" | "immediate",
    { timeoutMs = STOP_TIMEOUTS_MS[mode], skipsArchiver, ends = [], consumers = [], outsidersMs, onBlocked }:
      ServerStopOptions = {},
  ): Promise<void> {
    const { data, processes } = this;
    const postmaster = await processes.postmaster();
    // Without a postmaster, the remaining processes can only exit by themselves or be killed. A stopped process reacts
    // only to SIGKILL.
    const isAsked = postmaster !== null && !/^[Tt]$/.test(readProcessStat(postmaster.pid)?.state ?? "");
    let archiver = isAsked && mode === "fast" && skipsArchiver ? suspendArchiver(data) : null;
    if (isAsked) sendSignal(postmaster.pid, mode === "fast" ? "SIGINT" : "SIGQUIT");
    for (const pid of ends) processes.signal(pid, "SIGTERM");
    if (isAsked && !await holdsWithin(CONSUMER_GRACE_MS, () => !consumers.some((pid) => processes.has(pid)))) {
      for (const pid of consumers) processes.signal(pid, "SIGTERM");
    }
    const listBlockers = (): string[] =>
      listTitles(data.path).map(({ title }) => title).filter((title) => isBlocker(data, title));
    // The postmaster does not exit while its archiver is suspended.
    const isUnblocked = (pid: number): boolean => archiver === null ? !processes.has(pid) : listBlockers().length === 0;
    if (isAsked && outsidersMs && !await holdsWithin(outsidersMs, () => isUnblocked(postmaster.pid))) {
      await endOutsideSenders(data);
      const titles = listBlockers();
      if (titles.length > 0) {
        data.options.log("warning", "Processes block the fast shutdown; stopping PostgreSQL immediately", {
          processes: titles.length,
          first: titles[0],
        });
        onBlocked?.(titles);
        return await this.stop("immediate");
      }
      archiver ??= suspendArchiver(data);
    }
    if (archiver !== null) await endSuspendedArchiver(data, archiver, timeoutMs);
    const hasEnded = isAsked && await holdsWithin(timeoutMs, () => !processes.has(postmaster.pid)) &&
      await holdsWithin(COMMAND_GRACE_MS, () => !processes.isOccupied());
    if (!hasEnded) await processes.killAll();
    await processes.removeStaleFiles();
    await this.close();
  }

  /**
   * Reloads, and resolves when new sessions use the new files; at once with `settle: false`. The signal alone proves
   * nothing, because the postmaster may be slow to act (R22). Throws if the pg_hba rules are invalid. They do not block
   * settings, so with `of: "settings"` the error is returned instead.
   */
  async reload(
    { timeoutMs = DEFAULT_QUERY_TIMEOUT_MS, settle = true, of }: Partial<Timeout> & {
      readonly settle?: boolean;
      readonly of?: "settings";
    } = {},
  ): Promise<string | null> {
    const pid = await this.processes.requirePid();
    const signal = (): void => sendSignal(pid, "SIGHUP");
    if (!settle) {
      signal();
      return null;
    }
    const limit = { timeoutMs };
    // The new files may be what releases the lock that this query waits for, so the signal goes out in any case.
    const [before] = await this.query<{ now: string }>(
      "select pg_catalog.clock_timestamp()::pg_catalog.text as now",
      [],
      limit,
    ).finally(signal);
    const { now: since } = present(before, "answer");
    const atMs = CLOCK.nowMs();
    // The postmaster acts on a signal before it takes a later connection. So once it has answered one, it has reloaded
    // and signalled its children, and an open session shows whether the files were valid. A new session costs far more.
    const [first] = hasReacted(await this.processes.ping(timeoutMs))
      ? await this.query<Loaded>(LOADED, [since], limit)
      : [];
    // A new session has what the postmaster had loaded when it was forked.
    const after = first?.loaded
      ? first
      : await pollFor(timeoutMs, () =>
        this.connections.session(limit, async (run) => {
          const [seen] = await run<Loaded>(LOADED, since);
          if (seen?.loaded) return seen;
          if (CLOCK.nowMs() - atMs < ASK_AFTER_MS) return null;
          const bad = await run<BadLine>(BAD_LINES);
          await this.files.disableBadLines(bad);
          if (bad.length > 0) signal();
          return null;
        }));
    if (after === null) {
      throw new InstanceError(
        "timeout",
        `PostgreSQL did not read its files again within ${timeoutMs} ms: see "${this.serverLog.path}" for an error in them`,
      );
    }
    if (after.fault === null) return null;
    const fault = "PostgreSQL keeps its former pg_hba rules, " +
      `since the new ones are wrong at ${withoutPasswords(after.fault)}: correct the rule`;
    if (of === "settings") return fault;
    throw new InstanceError("bad_setting", fault);
  }

  /** Restores the closed default files and standby.signal after an outside edit or promotion (R25). */
  async keepClosed(): Promise<void> {
    await this.#forgetCommandLine();
    // Renewed certificates need a reload.
    const isRenewed = await this.files.writeTls();
    const isChanged = await this.files.writeClosedStandby();
    if (await this.processes.postmaster() && (isRenewed || isChanged)) await this.reload({ settle: false });
  }

  /** Adjusts the WAL retention of slots to the disk, and to the lag of the standbys that commits depend on (R41). */
  async fitRetention(neededBytes: number): Promise<void> {
    if (await this.files.measureRetention(neededBytes) && await this.files.writeParameters()) {
      await this.reload({ settle: false });
    }
  }

  /**
   * Promotes, and resolves when the server takes writes and `meanwhile` is done (R19). It uses a file and a signal,
   * because only the promotion releases the locks of the old primary's transactions (R37).
   */
  async promote({ timeoutMs, meanwhile }: Timeout & { readonly meanwhile?: () => Promise<void> }): Promise<void> {
    const pid = await this.processes.requirePid();
    const [isPromoted, logBytes] = await Promise.all([this.#isPromoted(pid), this.serverLog.size()]);
    this.#logBytes = logBytes;
    if (!isPromoted) {
      await replaceIfChanged(this.data.file("promote"), "");
      sendSignal(pid, "SIGUSR1");
    }
    await Promise.all([this.#untilPromoted(pid, timeoutMs), meanwhile?.()]);
  }

  /** A server that admitted no sessions as a standby does so only a moment after the end of its recovery. */
  async #isPromoted(pid: number): Promise<boolean> {
    return (await this.data.control())?.controlState === "in production" &&
      await this.processes.status(pid) === "ready";
  }

  /** Resolves when the server takes writes; R25 holds again from then on. */
  async #untilPromoted(pid: number, timeoutMs: number): Promise<void> {
    const isPrimary = await holdsWithin(timeoutMs, async () => {
      if (this.processes.has(pid)) return await this.#isPromoted(pid);
      await writeStandbySignal(this.data.path);
      const said = await this.serverLog.tail(this.#logBytes, faultLines);
      throw new InstanceError("start_failed", `PostgreSQL in "${this.data.path}" ended during its promotion: ${said}`);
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
   * Promotes by a restart without hot standby, which needs no more than a plain recovery does (T44). With `lowers`, the
   * limits are the configured ones, even below those in pg_control (T30): the new WAL carries them to the standbys. The
   * files keep the old values until the end, so a start after a crash still works.
   *
   * It is an archive recovery with an empty archive, which ends by itself at the end of `pg_wal`. A standby would not
   * do, because without hot standby it refuses to start with a logical slot. PostgreSQL reads its signal files once, so
   * `standby.signal` is away only for the start. Meanwhile any other start fails for lack of a `restore_command` (R25).
   */
  async promoteWithoutHotStandby(
    { timeline, lowers, timeoutMs }: Timeout & { readonly timeline: number; readonly lowers: boolean },
  ): Promise<void> {
    const { data, files, wal, processes } = this;
    await this.stop("fast");
    await this.#prepareStart();
    const settings = new Map<string, string | number>([
      ...lowers ? files.loweredSettings : fixedSettings(await files.given()),
      ["hot_standby", "off"],
      ["restore_command", "exit 1"],
      // The latest would be a filler (R17).
      ["recovery_target_timeline", await wal.newestTimeline()],
    ]);
    await wal.createFillerHistory(timeline);
    await writeDurably(data.file("recovery.signal"), "");
    let pid = 0;
    try {
      await removeIfThere(data.file("standby.signal"));
      pid = await this.#launch(settings);
      const hasBegun = async (): Promise<boolean> => ["standby", "ready"].includes(await processes.status(pid) ?? "");
      await holdsWithin(timeoutMs, async () => hasExited(pid) || await hasBegun());
    } finally {
      await writeStandbySignal(data.path);
    }
    await this.#untilAnswered(pid, timeoutMs);
    await files.writeParameters();
  }

  /**
   * Commits synchronously; resolves when standbys have confirmed, rejects at the deadline (R20). It connects before it
   * awaits `after`.
   */
  barrier(
    { timeoutMs, after }: Timeout & { readonly after?: Promise<void> | undefined },
  ): Promise<{ readonly lsn: Lsn }> {
    return this.connections.session({ timeoutMs, settings: SYNC_SETTINGS }, async (run, pid) => {
      try {
        await after;
        await run(SYNC_COMMIT);
        // The message's LSN precedes its commit record, so use the flush LSN.
        const [row] = await run<{ lsn: string }>(
          "select pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text as lsn",
        );
        return { lsn: present(parseLsn(row?.lsn ?? ""), "position of the barrier") };
      } catch (error) {
        await this.#terminate(pid);
        throw error;
      }
    });
  }

  /** Writes a WAL record that needs no transaction ID, and returns its end. It does not wait for standbys (R20). */
  writeRecord(limit: Timeout): Promise<{ readonly lsn: Lsn }> {
    return this.connections.session(limit, async (run) => {
      const [row] = await run<{ lsn: string }>(RECORD_WITHOUT_ID);
      await run(FLUSH_SOON);
      return { lsn: requireLsn(row?.lsn) };
    });
  }

  /**
   * Whether commits wait for standbys, proven without a commit (T8, R20). The checkpointer publishes that there is a
   * list when it reloads, which it does between two checkpoints. The caller has seen the postmaster reload.
   */
  isListPublished(limit: Timeout): Promise<boolean> {
    return this.connections.session(limit, async (run) => {
      const lists = await run("select where pg_catalog.current_setting('synchronous_standby_names') <> ''");
      // The first may have begun just as the signal arrived.
      await run("checkpoint");
      await run("checkpoint");
      return lists.length > 0;
    });
  }

  /** Whether a synchronous commit waits, as it must under the placeholder (T8, R20). Rejects if it can't be made. */
  async isCommitWaiting({ timeoutMs }: Timeout): Promise<boolean> {
    const connection = await this.open({ timeoutMs, settings: SYNC_SETTINGS });
    let isOver = false;
    const commit = connection.run(SYNC_COMMIT, [], timeoutMs);
    const ended = endOf(commit).finally(() => isOver = true);
    try {
      return await pollFor(timeoutMs, async () => {
        const [row] = await this.connections.run<{ waits: boolean }>(
          "work",
          "select wait_event is not distinct from 'SyncRep' as waits from pg_catalog.pg_stat_activity where pid = $1::int",
          [connection.pid],
          timeoutMs,
        );
        if (row?.waits) return true;
        return isOver ? await commit.then(() => false) : null;
      }) ?? false;
    } finally {
      await this.#terminate(connection.pid);
      await connection.end();
      await ended;
    }
  }

  /**
   * Ends a waiting commit by SIGTERM, because a wait cancelled by SIGINT reports success (R26, T1). A failure is only
   * logged: the commit's result is no longer needed.
   */
  async #terminate(pid: number): Promise<void> {
    await this.connections.run("work", "select pg_catalog.pg_terminate_backend($1::int)", [pid], TERMINATE_TIMEOUT_MS)
      .catch((error) =>
        this.data.options.log("warning", "A waiting commit of pgraft's own could not be ended", { pid, error })
      );
  }

  /** Runs on a connection of its own, since it may take minutes. */
  async checkpoint(limit: Timeout): Promise<void> {
    await this.connections.session(limit, (run) => run("checkpoint"));
  }

  /** Makes sure that there is a checkpoint on a primary's own timeline, which its promotion may not have made. */
  async ensureCheckpoint(limit: Timeout): Promise<void> {
    if ((await this.query(ON_OWN_TIMELINE)).length === 0) await this.checkpoint(limit);
  }
}

function hasExited(pid: number): boolean {
  return (readProcessStat(pid)?.state ?? "Z") === "Z";
}

/** Says why the server can't have its address or its socket lock; null if it can. */
async function whyCannotListen({ options: { listen }, socketDirs }: DataDir): Promise<string | null> {
  const isTaken = "is taken by another process: stop that one";
  try {
    Deno.listen({ hostname: listen.host, port: listen.port }).close();
  } catch (error) {
    if (error instanceof Deno.errors.AddrInUse) return `Port ${formatHostPort(listen)} ${isTaken}`;
    return `Can't listen at ${formatHostPort(listen)} (${messageOf(error)}): give this machine that address`;
  }
  for (const socket of socketDirs.map((directory) => socketIn(directory, listen.port))) {
    const lock = await readTextFileIfExists(`${socket}.lock`);
    if (lock !== null && readProcessStat(parseInt(lock, 10)) !== null) return `The socket ${socket} ${isTaken}`;
  }
  return null;
}

function pidsTitled({ path, options }: DataDir, kind: string): number[] {
  return postgresPidsIn(path).filter((pid) => titleOf(pid).startsWith(`postgres: ${options.clusterName}: ${kind}`));
}

/** Keeps PostgreSQL's archiver from starting another command. Returns its process; null if there is none. */
function suspendArchiver(data: DataDir): number | null {
  // A client's title has its address, and its role may be named "archiver".
  const pid = pidsTitled(data, "archiver").find((one) => !/[([]/.test(titleOf(one))) ?? null;
  if (pid !== null) sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Terminates the walsenders that serve no member. One whose client reads nothing needs a second signal. */
async function endOutsideSenders(data: DataDir): Promise<void> {
  const list = (): number[] => pidsTitled(data, "walsender").filter((pid) => isBlocker(data, titleOf(pid)));
  for (const pid of list()) {
    data.options.log("warning", "The shutdown no longer waits for a replication client", { client: titleOf(pid) });
  }
  await holdsWithin(SENDER_END_MS, () => {
    const pids = list();
    for (const pid of pids) sendSignal(pid, "SIGTERM");
    return pids.length === 0;
  }, SENDER_SIGNAL_MS);
}

/** Whether a process of the server has no part in a clean shutdown, which waits for it. */
function isBlocker({ options }: DataDir, title: string): boolean {
  if (!title.startsWith("postgres: ") || title.includes(` walsender ${options.replicationUser}_`)) return false;
  return CLIENT_ADDRESS.test(title) || !SHUTDOWN_PROCESS.test(title);
}

/** Kills a suspended archiver once the shutdown checkpoint is written and sent. The postmaster would wait for it. */
async function endSuspendedArchiver(data: DataDir, pid: number, timeoutMs: number): Promise<void> {
  await holdsWithin(timeoutMs, async () => {
    const isDown = (await data.control().catch(() => null))?.controlState.startsWith("shut down");
    const hasCrashed = pidsTitled(data, "checkpointer").length === 0;
    return (isDown || hasCrashed) && pidsTitled(data, "walsender").length === 0;
  }, ARCHIVER_POLL_MS);
  const isCommand = (other: number): boolean => other !== pid && readProcessStat(other)?.session === pid;
  await holdsWithin(COMMAND_GRACE_MS, () => !pidsIn(data.path).some(isCommand), ARCHIVER_POLL_MS);
  // The archiver leads the process group of its command.
  if (postgresPidsIn(data.path).includes(pid)) sendSignal(-pid, "SIGKILL");
}

/**
 * Reports the state and health of a running server. It only gathers evidence; pg/policy decides what to do about it.
 *
 * @module
 */
import { type Lsn, nullIfSystemError, parseLsn, pathExists } from "../../../base/mod.ts";
import type { ConfigFiles } from "../config/files.ts";
import { withoutPasswords } from "../config/hba.ts";
import { OWNED_NAMES } from "../config/settings.ts";
import { type ControlData, STANDBY_LIMIT_NAMES } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError, isSystemError } from "../host/errors.ts";
import { CLOCK, settleWithin, type Timeout } from "../host/polling.ts";
import { auxiliaryProcesses, listTitles } from "../host/processes.ts";
import { segmentOfName } from "../wal/file_names.ts";
import type { Connections } from "./connection.ts";
import { observeSql, parseObservation, type ServerObservation } from "./observation.ts";
import type { Processes } from "./postmaster.ts";
import { type ProbeResult, probeWrite } from "./write_probe.ts";

/** The interval between two writes to each disk of a primary. */
const DISK_PROBE_INTERVAL_MS = 1000;
const DISK_FULL = "53100";
/** Selects the first error in pg_hba.conf. A hostssl rule without TLS is ignored, because it merely never matches. */
export const HBA_FAULT = `
  select pg_catalog.format('line %s: %s', line_number, error) as fault from pg_catalog.pg_hba_file_rules
  where error is not null and error not like '%record cannot match because%' limit 1`;
/**
 * Selects the settings that need a restart. It omits the recovery settings left by a promotion without hot standby
 * (R19), which a primary ignores, and those that pgraft's command line overrides at every start.
 */
const PENDING_RESTART = `
select name from pg_catalog.pg_settings
where pending_restart and name not in ('hot_standby', 'recovery_target_timeline')
  and name not in ('hba_file', 'ident_file', 'listen_addresses', 'port', 'unix_socket_directories', 'cluster_name')
order by name`;

const REJECTED_PARAMETERS = `
select pg_catalog.format('%s: %s', name, error) as fault from pg_catalog.pg_file_settings
where error is not null and sourcefile like '%pgraft\_parameters.conf'
  and name not in (select name from pg_catalog.pg_settings where pending_restart)`;

const CURRENT_LIMITS = `
select name, setting::pg_catalog.float8 as "current", pg_catalog.pg_is_in_recovery() as standby from pg_catalog.pg_settings
where name = any(pg_catalog.string_to_array($1, ','))`;

/** The status of a running server's configuration. */
interface ConfigurationView {
  /** Settings that differ until a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that this standby can lower only after its primary has (T30). */
  readonly pendingPrimary: readonly string[];
  /** PostgreSQL's errors about rejected settings; null for none. */
  readonly fault: string | null;
}

/** A server's state as read from its files and process titles, without a query. */
export interface OutsideView {
  /** `warm` is a standby with `hot_standby` off. One that is `starting` admits no sessions either, or not yet. */
  readonly state: "starting" | "warm" | "standby" | "primary" | "stopping";
  /** Whether it is past its crash recovery, and past the end of the base backup or rewind that it began from. */
  readonly isInStandbyMode: boolean;
  /** Null without a walreceiver. `flushLsn` is null until it streams. */
  readonly receiver: { readonly pid: number; readonly flushLsn: Lsn | null } | null;
  /** The WAL segment that is being replayed; null for none. */
  readonly replaying: { readonly startLsn: Lsn; readonly endLsn: Lsn } | null;
  /** Whether replay waits for sessions. */
  readonly isReplayBlocked: boolean;
  /** The timeline of the last checkpoint. */
  readonly timeline: number;
}

/** A fault of this machine that keeps PostgreSQL from serving clients, although it is running (R9). */
export interface SystemError {
  readonly reason: "system_error" | "disk_full";
  readonly detail: string;
  /** Set if a restart may fix it, as when the shared memory files were deleted. */
  readonly mayNeedRestart?: true;
}

/** Observes a running server, with or without a query. Its only write is the probe's commit. */
export class Status {
  #disksSyncedAtMs = -Infinity;

  constructor(
    private readonly data: DataDir,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
    private readonly connections: Connections,
  ) {}

  #query<T>({ timeoutMs }: Timeout, text: string, ...params: string[]): Promise<T[]> {
    return this.connections.run("control", text, params, timeoutMs);
  }

  /** Observes the server with one query. */
  async observe(limit: Timeout): Promise<ServerObservation> {
    const { binaries, replicationUser } = this.data.options;
    const { rendered } = this.files;
    const names = new Set([...OWNED_NAMES, ...rendered.keys()]);
    const [row] = await this.#query<{ view: string }>(
      limit,
      observeSql(binaries.major),
      this.connections.ownPids().join(","),
      [...names].join(","),
      replicationUser,
    );
    if (!row) throw new InstanceError("query_failed", "PostgreSQL returned no row for the status query: see its log");
    return parseObservation(row.view, rendered);
  }

  /** Observes the server without a query (R37). Returns null until postmaster.pid has a status line. */
  async viewFromOutside(postmaster: number): Promise<OutsideView | null> {
    const status = await this.processes.status(postmaster);
    // PostgreSQL copies the label into pg_control before it renames it, so the label is looked for first.
    const hasLabel = await pathExists(this.data.file("backup_label"));
    const control = await this.data.control();
    if (status === null || !control) return null;

    const { controlState, segmentBytes, timeline, backupStartLsn } = control;
    // A primary may have thousands of processes, and none of these.
    const processes = controlState === "in production" ? [] : listTitles(this.data.path);
    const [receiver] = auxiliaryProcesses(processes, "walreceiver");
    const [startup] = auxiliaryProcesses(processes, "startup");

    // The titles end in "recovering SEGMENT", optionally followed by "waiting", and in "streaming LSN".
    const startupTitle = startup?.title ?? "";
    const [segment] = /\b[0-9A-F]{24}\b/.exec(startupTitle) ?? [];
    const startLsn = segment ? segmentOfName(segment, segmentBytes) * segmentBytes : null;
    const [, flushed = ""] = /streaming (\S+)$/.exec(receiver?.title ?? "") ?? [];
    return {
      state: serverStateOf(status, control),
      isInStandbyMode: controlState === "in archive recovery" && !hasLabel && backupStartLsn === 0,
      receiver: receiver ? { pid: receiver.pid, flushLsn: parseLsn(flushed) } : null,
      replaying: startLsn ? { startLsn, endLsn: startLsn + segmentBytes } : null,
      isReplayBlocked: startupTitle.endsWith(" waiting"),
      timeline,
    };
  }

  /** Why the agent's last login was refused, and how to fix that; null if it succeeded. */
  get loginRefusal(): string | null {
    return this.connections.loginRefusal;
  }

  /**
   * Looks for a local system error, which the agent's open connections would not show. Timeouts and other login errors,
   * such as too many connections or failed authentication, are not system errors. The login updates `loginRefusal`.
   */
  async findSystemError(limit: Timeout): Promise<SystemError | null> {
    const diskFault = (await settleWithin(limit.timeoutMs, this.data.probeDisks()))?.value;
    if (diskFault) return { reason: "system_error", detail: diskFault };
    if (await this.processes.ping(limit.timeoutMs) === "cannot_fork") {
      return {
        reason: "system_error",
        detail: "The postmaster could not fork a process: raise the process limit, or free memory",
      };
    }

    try {
      await this.connections.session(limit, () => Promise.resolve());
      return null;
    } catch (error) {
      if (!(error instanceof InstanceError)) throw error;
      const detail = `New connections fail. ${error.message}`;
      if (error.sqlState === DISK_FULL) return { reason: "disk_full", detail };
      return isSystemError(error) ? { reason: "system_error", detail, mayNeedRestart: true } : null;
    }
  }

  /** Checks what clients need: a new process, a commit, and every disk (R9). */
  async probe({ timeoutMs }: Timeout): Promise<ProbeResult> {
    const { path } = this.data;
    const [ping, first, isSynced] = await Promise.all([
      this.processes.ping(timeoutMs),
      probeWrite(this.connections, timeoutMs),
      this.#syncDisks(timeoutMs),
    ]);
    const isRefused = first.kind === "refused" || ping === "refused";

    // After a disk has failed, the PID file can't be read. The agent's observation reports that error.
    if (isRefused && !await this.processes.postmaster().catch(nullIfSystemError)) {
      return { kind: "gone", why: `No postmaster runs in "${path}"` };
    }

    // Retry once: `endSessions` also terminates connections that are being opened.
    const committed = first.kind === "refused" ? await probeWrite(this.connections, timeoutMs) : first;
    const limit = `${Math.round(timeoutMs)} ms`;
    if (committed.kind === "hung") return committed;
    if (!isSynced) return { kind: "hung", why: `A disk of "${path}" has not synced a write for ${limit}` };
    if (ping === "silent") {
      return { kind: "hung", why: `The postmaster did not answer a new connection within ${limit}` };
    }
    return committed;
  }

  /** Returns false if a disk hangs. A recent success is reused. */
  async #syncDisks(timeoutMs: number): Promise<boolean> {
    if (CLOCK.nowMs() - this.#disksSyncedAtMs < DISK_PROBE_INTERVAL_MS) return true;
    if (!await settleWithin(timeoutMs, this.data.probeDisks())) return false;
    this.#disksSyncedAtMs = CLOCK.nowMs();
    return true;
  }

  /** The first error in the current pg_hba.conf, loaded or not; null for none. */
  async findRulesFault(limit: Timeout): Promise<string | null> {
    const [row] = await this.#query<{ fault: string }>(limit, HBA_FAULT);
    return row ? withoutPasswords(row.fault) : null;
  }

  /** Which parameters wait for a restart, and which were rejected. */
  async viewConfiguration(limit: Timeout): Promise<ConfigurationView> {
    const pending = await this.#query<{ name: string }>(limit, PENDING_RESTART);
    const faults = await this.#query<{ fault: string }>(limit, REJECTED_PARAMETERS);
    const { limits } = this.files.parameters;
    const rows = await this.#query<{ name: string; current: number; standby: boolean }>(
      limit,
      CURRENT_LIMITS,
      STANDBY_LIMIT_NAMES.join(","),
    );
    const required = (await this.data.control())?.standbyLimits;
    const needRestart = new Set(pending.map(({ name }) => name));
    if (!await this.data.walDisk.isPlaced()) needRestart.add("wal_dir");
    const needPrimary: string[] = [];

    // A primary lowers a limit at a restart, a standby only once its WAL allows it (T30).
    for (const { name, current, standby } of rows) {
      const isAboveConfigured = current > (limits.get(name) ?? current);
      if (!isAboveConfigured) continue;
      const canLower = !standby || current > (required?.get(name) ?? current);
      if (canLower) needRestart.add(name);
      else needPrimary.push(name);
    }

    const messages = faults.map(({ fault }) => fault);
    if (this.files.certificates.fault !== null) messages.push(this.files.certificates.fault);
    return {
      pendingRestart: [...needRestart].toSorted(),
      pendingPrimary: needPrimary.toSorted(),
      fault: messages.join("; ") || null,
    };
  }

  /** The limits that are lower on this standby than on its primary, which pauses replay (T30). */
  async settingsBelowPrimary(limit: Timeout): Promise<string[]> {
    const control = await this.data.control();
    if (!control) return [];
    const rows = await this.#query<{ name: string; value: string }>(
      limit,
      `select name, pg_catalog.current_setting(name) as value from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as name`,
      STANDBY_LIMIT_NAMES.join(","),
    );
    const tooLow = rows.filter(({ name, value }) => Number(value) < (control.standbyLimits.get(name) ?? 0));
    return tooLow.map(({ name }) => name);
  }
}

/** Interprets the status line of postmaster.pid, in which a hot standby is "ready" and only a warm one is "standby". */
function serverStateOf(status: string, { controlState }: ControlData): OutsideView["state"] {
  switch (status) {
    case "ready":
      return controlState === "in production" ? "primary" : "standby";
    case "standby":
      return "warm";
    case "stopping":
      return "stopping";
    default:
      return "starting";
  }
}

/**
 * Reports the state and health of a running server. It only gathers evidence; pg/policy decides what to do about it.
 *
 * @module
 */
import { nullIfSystemError } from "../../../base/mod.ts";
import type { ConfigFiles } from "../config/files.ts";
import { withoutPasswords } from "../config/hba.ts";
import { OWNED_NAMES } from "../config/settings.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError, isSystemError } from "../host/errors.ts";
import { CLOCK, settleWithin, type Timeout } from "../host/polling.ts";
import { type ConfigurationView, findLimitsBelowPrimary, readConfigurationView } from "./configuration_view.ts";
import type { Connections, RunSql } from "./connection.ts";
import { parseObservation, type ServerObservation } from "./observation.ts";
import { type OutsideView, readOutsideView } from "./outside_view.ts";
import type { PingResult } from "./ping.ts";
import type { Processes } from "./postmaster.ts";
import { observeSql } from "./status_query.ts";
import { type ProbeResult, probeWrite } from "./write_probe.ts";

/** How long a probe relies on an earlier check of the postmaster and the disks: a share of its timeout, up to a limit. */
const HOST_CHECK_VALIDITY = { timeoutShare: 0.1, maxMs: 2000 };
/** SQLSTATE disk_full. */
const DISK_FULL = "53100";
/** Selects the first error in pg_hba.conf. A hostssl rule without TLS is ignored, because it merely never matches. */
export const HBA_FAULT = `
  select pg_catalog.format('line %s: %s', line_number, error) as fault from pg_catalog.pg_hba_file_rules
  where error is not null and error not like '%record cannot match because%' limit 1`;

/** A fault of this machine that keeps PostgreSQL from serving clients, although it is running (R9). */
export interface SystemError {
  readonly reason: "system_error" | "disk_full";
  readonly detail: string;
  /** Set if a restart may fix it, as when the shared memory files were deleted. */
  readonly mayNeedRestart?: true;
}

/** Observes a running server, with or without a query. It writes only for its probes, and to restore the socket. */
export class Status {
  /** When the postmaster and all disks last responded. */
  #hostRespondedAtMs = -Infinity;

  constructor(
    private readonly data: DataDir,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
    private readonly connections: Connections,
  ) {}

  /** Returns a function that runs statements on the control connection. */
  #runner({ timeoutMs }: Timeout): RunSql {
    return (text, ...params) => this.connections.run("control", text, params, timeoutMs);
  }

  /** Observes the server with one query. */
  async observe(limit: Timeout): Promise<ServerObservation> {
    const { binaries, replicationUser } = this.data.options;
    const { rendered } = this.files;
    const names = new Set([...OWNED_NAMES, ...rendered.keys()]);
    const run = this.#runner(limit);
    const [row] = await run<{ view: string }>(
      observeSql(binaries.major),
      this.connections.ownPids().join(","),
      [...names].join(","),
      replicationUser,
    );
    if (!row) throw new InstanceError("query_failed", "PostgreSQL returned no row for the status query: see its log");
    return parseObservation(row.view, rendered);
  }

  /** Observes the server without a query (R37). Returns null until postmaster.pid has a status line. */
  viewFromOutside(postmaster: number): Promise<OutsideView | null> {
    return readOutsideView(this.data, this.processes, postmaster);
  }

  /** Which parameters wait for a restart, and which were rejected. */
  viewConfiguration(limit: Timeout): Promise<ConfigurationView> {
    return readConfigurationView(this.data, this.files, this.#runner(limit));
  }

  /** The limits that are lower on this standby than on its primary, which pauses replay (T30). */
  settingsBelowPrimary(limit: Timeout): Promise<string[]> {
    return findLimitsBelowPrimary(this.data, this.#runner(limit));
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
    // A disk that hangs gives no error here. `probe()` detects that.
    const diskFault = (await settleWithin(limit.timeoutMs, this.data.probeDisks()))?.value;
    if (diskFault) return { reason: "system_error", detail: diskFault };
    await settleWithin(limit.timeoutMs, this.processes.preserveSocket().catch(nullIfSystemError));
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
    const [{ ping, isSynced }, firstWrite] = await Promise.all([
      this.#checkHost(timeoutMs),
      probeWrite(this.connections, timeoutMs),
    ]);
    const isRefused = firstWrite.kind === "refused" || ping === "refused";

    // After a disk has failed, the PID file can't be read. The agent's observation reports that error.
    if (isRefused && !await this.processes.postmaster().catch(nullIfSystemError)) {
      return { kind: "gone", why: `The postmaster is not running in "${path}"` };
    }

    // Retry once, because the agent itself may have ended the new connection in `Sessions.endSessions()`.
    const write = firstWrite.kind === "refused" ? await probeWrite(this.connections, timeoutMs) : firstWrite;
    const limit = `${Math.round(timeoutMs)} ms`;
    // Any hang overrides a successful commit, which uses an existing backend and touches only the disk of the WAL.
    if (write.kind === "hung") return write;
    if (!isSynced) return { kind: "hung", why: `fsync on a disk of "${path}" did not complete within ${limit}` };
    if (ping === "silent") {
      return { kind: "hung", why: `The postmaster did not respond to a new connection within ${limit}` };
    }
    return write;
  }

  /** Pings the postmaster and syncs the disks, or reuses a recent success. Errors are left to `findSystemError()`. */
  async #checkHost(timeoutMs: number): Promise<{ readonly ping: PingResult; readonly isSynced: boolean }> {
    const validMs = Math.min(HOST_CHECK_VALIDITY.timeoutShare * timeoutMs, HOST_CHECK_VALIDITY.maxMs);
    if (CLOCK.nowMs() - this.#hostRespondedAtMs < validMs) return { ping: "answered", isSynced: true };

    const [ping, synced] = await Promise.all([
      this.processes.ping(timeoutMs),
      settleWithin(timeoutMs, this.data.probeDisks()),
    ]);
    if (ping === "answered" && synced) this.#hostRespondedAtMs = CLOCK.nowMs();
    return { ping, isSynced: synced !== null };
  }

  /** The first error in the current pg_hba.conf, loaded or not; null for none. */
  async findRulesFault(limit: Timeout): Promise<string | null> {
    const run = this.#runner(limit);
    const [row] = await run<{ fault: string }>(HBA_FAULT);
    return row ? withoutPasswords(row.fault) : null;
  }
}

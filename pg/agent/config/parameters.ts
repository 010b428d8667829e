/**
 * Applies the cluster-wide PostgreSQL parameters to the local server, and tracks which of them need a restart.
 *
 * A bad value may prevent PostgreSQL from starting. So the parameters of the last successful start are saved, and
 * restored after a failed one.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type ConfigVersion, newestConfig } from "../../cluster/mod.ts";
import type { ConfigReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { ServerFiles } from "./server_files.ts";

const FALLBACK_CONFIG_FILE = "proven_parameters.json";
/** The timeout of the query for pending settings. */
const QUERY_TIMEOUT_MS = 2000;
/** The interval between checks while a standby waits for its primary to lower a setting. */
const STATUS_INTERVAL_MS = 1000;

/** Parameters that a server has started with. */
type FallbackConfig = Pick<ConfigVersion, "version" | "parameters">;

/** The version of the cluster's parameters in the local files, and its status. */
export class ClusterParameters {
  /** Why the written version is not applied; null if it is. */
  #fault: string | null = null;
  /** Whether PostgreSQL was started and has not responded yet. */
  #isStartPending = false;
  /** The version last written for the server; 0 for this node's own file. */
  #version = 0;
  /** Whether writing that version has failed halfway. Files may then have changed, and no reload has followed. */
  #isHalfWritten = false;
  /** The fallback: the parameters of the last successful start; null if unknown. */
  #fallback: FallbackConfig | null = null;
  #pendingRestart: readonly string[] = [];
  /** Settings that the primary must lower first (T30). */
  #pendingPrimary: readonly string[] = [];
  /** Whether the pending settings must be queried again. */
  #isStale = true;
  #queriedAtMs = -Infinity;
  /** The settings that were pending when the server last started. They are the suspects if the start fails. */
  #triedAtStart: readonly string[] = [];
  /** The values with which a start has failed. A later version that still has them would fail too. */
  #failed: { readonly values: ReadonlyMap<string, string | undefined>; readonly why: string } | null = null;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles) {}

  /** Loads the fallback that an earlier run has saved. */
  async load(): Promise<void> {
    this.#fallback = await this.ctx.machine.load(FALLBACK_CONFIG_FILE);
  }

  /** The state of the configuration. `hbaFault` is reported only if the parameters have no error. */
  view(hbaFault: string | null): ConfigReport {
    const report = {
      version: this.#version,
      pendingRestart: this.#pendingRestart,
      pendingPrimary: this.#pendingPrimary,
      fault: this.#fault ?? this.#failed?.why ?? hbaFault,
    };
    return this.#isStale ? { ...report, isStale: true } : report;
  }

  /** Reports that the written version could not be applied, until another version is written. */
  recordFault(why: string): void {
    this.#fault = why;
  }

  /** Records that PostgreSQL is starting with the written version. `confirmStart()` or `revert()` follows. */
  beginStart(): void {
    this.#isStartPending = true;
  }

  /** Writes the newest version to the server's files, and reloads a running server. */
  async reconcile(): Promise<void> {
    const ctx = this.ctx;
    const newest = newestConfig(ctx.state);
    if (newest && (newest.version !== this.#version || this.#isHalfWritten)) await this.#apply(newest);
    const isDue = (this.#isStale || this.#pendingPrimary.length > 0) &&
      ctx.nowMs - this.#queriedAtMs >= STATUS_INTERVAL_MS;
    if (ctx.isAnswering && isDue) await this.refreshStatus();
  }

  async #apply(newest: ConfigVersion): Promise<void> {
    const { options, pg, log } = this.ctx;
    // The node's file applies only at bootstrap.
    const differing = [...options.parameters].filter(([name, value]) => newest.parameters[name.toLowerCase()] !== value)
      .map(([name]) => name);
    if (this.#version === 0 && differing.length > 0) {
      log(
        "warning",
        `[postgresql.parameters] differs from the cluster's configuration, which counts: ${differing.join(", ")}; ` +
          "see pgraft ctl config show",
      );
    }

    // After a failed write the files may look unchanged although they were never reloaded.
    const isRetry = this.#isHalfWritten;
    this.#isHalfWritten = true;
    const changed = newest.version !== this.#version && await this.#write(newest);
    this.expireStatus();
    const { isUp } = this.ctx;

    // Some owned settings follow from the configuration.
    const isRendered = isUp && this.files.isWritten && await this.files.write();
    this.#isHalfWritten = false;
    if (!isUp || !(changed || isRendered || isRetry)) return;
    await pg.reload();
    log("info", `Configuration ${newest.version} is in force`);
  }

  async #write({ version, parameters }: ConfigVersion): Promise<boolean> {
    const changed = await this.ctx.pg.files.configure(new Map(Object.entries(parameters)));
    this.#version = version;
    this.#fault = null;
    if (this.#failed?.values.entries().some(([name, value]) => parameters[name] !== value)) this.#failed = null;
    return changed;
  }

  /** Writes the newest version before a start. */
  async prepareStart(): Promise<void> {
    const newest = newestConfig(this.ctx.state);
    if (newest && newest.version !== this.#version) await this.#write(newest);
  }

  /** Queries which settings are pending or were rejected. */
  async refreshStatus(): Promise<void> {
    const { pg, log, nowMs } = this.ctx;
    const before = this.#pendingRestart.join(", ");
    this.#queriedAtMs = nowMs;
    try {
      const status = await pg.status.viewConfiguration({ timeoutMs: QUERY_TIMEOUT_MS });
      this.#pendingRestart = status.pendingRestart;
      this.#pendingPrimary = status.pendingPrimary;
      this.#isStale = false;
      this.#fault = status.fault ?? this.#fault;
      const names = status.pendingRestart.join(", ");
      if (names !== "" && names !== before) log("info", `Settings that wait for a restart: ${names}`);
    } catch (error) {
      // The status is informational, and must not fail the step that asked for it.
      log("info", `Could not query PostgreSQL's settings: ${messageOf(error)}`);
    }
  }

  /** Makes the next `reconcile()` query the pending settings again. */
  expireStatus(): void {
    this.#isStale = true;
    this.#queriedAtMs = -Infinity;
  }

  /** Clears the pending settings, because a start has applied them. */
  resetStatus(): void {
    if (this.#pendingRestart.length > 0) this.#triedAtStart = this.#pendingRestart;
    this.#pendingRestart = [];
    this.#pendingPrimary = [];
    this.expireStatus();
  }

  /** Saves the version that PostgreSQL has started with as the new fallback. */
  async confirmStart(): Promise<void> {
    if (!this.#isStartPending) return;
    this.#isStartPending = false;
    const config = this.ctx.state.configs.find(({ version }) => version === this.#version);
    this.resetStatus();
    this.#triedAtStart = [];
    if (this.#fault === null) this.#failed = null;
    if (!config || this.#fault !== null || this.#fallback?.version === config.version) return;

    const fallback = { version: config.version, parameters: config.parameters };
    await this.ctx.machine.save(FALLBACK_CONFIG_FILE, fallback);
    this.#fallback = fallback;
  }

  /**
   * After a failed start, reverts to the last working parameters, so that a bad value costs a restart and not the node.
   * Returns whether there was a fallback.
   */
  async revert(why: string): Promise<boolean> {
    const fallback = this.#fallback;
    if (!fallback || fallback.version === this.#version || this.#fault !== null) return false;
    await this.ctx.pg.files.configure(new Map(Object.entries(fallback.parameters)));
    this.#fault =
      `PostgreSQL does not start with configuration ${this.#version} and has that of ${fallback.version}: ${why}`;
    const { parameters } = this.ctx.state.configs.find(({ version }) => version === this.#version) ?? {};
    const names = this.#triedAtStart.length > 0 ? this.#triedAtStart : this.#pendingRestart;
    const values = new Map(names.map((name) => [name, parameters?.[name]]));
    this.#failed = names.length > 0 ? { values, why: this.#fault } : null;
    this.ctx.log("warning", this.#fault);
    return true;
  }
}

/**
 * Applies the cluster-wide PostgreSQL parameters to the local server.
 *
 * A bad value may prevent PostgreSQL from starting. So the parameters of the last successful start are saved, and
 * restored after a failed one.
 *
 * A start calls these methods in order:
 *
 *     prepareStart() -> beginStart() -+-> confirmStart()  the written version becomes the fallback
 *                                     +-> revert()        the fallback is written for the next start
 *
 * @module
 */
import { type ConfigVersion, newestConfig } from "../../cluster/mod.ts";
import type { ConfigReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import { PendingSettings } from "./pending_settings.ts";
import type { ServerFiles } from "./server_files.ts";

const FALLBACK_CONFIG_FILE = "proven_parameters.json";

/** Parameters that a server has started with. */
type FallbackConfig = Pick<ConfigVersion, "version" | "parameters">;

/** The version of the cluster's parameters in the local files, and its status. */
export class ClusterParameters {
  readonly pending: PendingSettings;
  /** Why the written version is not applied; null if it is. */
  #fault: string | null = null;
  /** Whether PostgreSQL was started and has not responded yet. */
  #isStartPending = false;
  /**
   * The version last written for the server; 0 for this node's own file. `revert()` leaves it unchanged, so that the
   * failed version is not written again.
   */
  #version = 0;
  /** Whether writing that version has failed halfway. Files may then have changed, and no reload has followed. */
  #isHalfWritten = false;
  /** The fallback: the parameters of the last successful start; null if unknown. */
  #fallback: FallbackConfig | null = null;
  /** The settings that were pending when the server last started. They are the suspects if the start fails. */
  #triedAtStart: readonly string[] = [];
  /** The values with which a start has failed. A later version that still has them would fail too. */
  #fatalValues: { readonly values: ReadonlyMap<string, string | undefined>; readonly why: string } | null = null;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles) {
    this.pending = new PendingSettings(ctx, (fault) => this.recordFault(fault));
  }

  /** Loads the fallback that an earlier run has saved. */
  async load(): Promise<void> {
    this.#fallback = await this.ctx.machine.load(FALLBACK_CONFIG_FILE);
  }

  /** The state of the configuration. `hbaFault` is reported only if the parameters have no error. */
  view(hbaFault: string | null): ConfigReport {
    const { isStale, ...pending } = this.pending.view();
    const fault = this.#fault ?? this.#fatalValues?.why ?? hbaFault;
    const report = { version: this.#version, ...pending, fault };
    return isStale ? { ...report, isStale: true } : report;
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
    if (ctx.isAnswering && this.pending.isRefreshDue) await this.pending.refresh();
  }

  /** Warns if the node's own file has other values. That file applies only at bootstrap. */
  #warnOfIgnoredParameters(newest: ConfigVersion): void {
    const { options, log } = this.ctx;
    const differing = [...options.parameters].filter(([name, value]) => newest.parameters[name.toLowerCase()] !== value)
      .map(([name]) => name);
    if (differing.length > 0) {
      log(
        "warning",
        "local_parameters_ignored",
        "Ignoring values in [postgresql.parameters] that differ from the cluster configuration",
        { parameters: differing, hint: "See pgraft ctl config show." },
      );
    }
  }

  async #apply(newest: ConfigVersion): Promise<void> {
    const { pg, log } = this.ctx;
    if (this.#version === 0) this.#warnOfIgnoredParameters(newest);

    // After a failed write the files may look unchanged although they were never reloaded.
    let mustReload = this.#isHalfWritten;
    this.#isHalfWritten = true;
    if (newest.version !== this.#version) {
      const hasChanged = await this.#write(newest);
      mustReload ||= hasChanged;
    }
    this.pending.expire();

    // Some of the settings that the agent manages follow from the configuration.
    const { isUp } = this.ctx;
    if (isUp && this.files.isWritten) {
      const hasChanged = await this.files.write();
      mustReload ||= hasChanged;
    }
    this.#isHalfWritten = false;

    if (!isUp || !mustReload) return;
    await pg.reload();
    log("info", "config_applied", "Applied the cluster configuration", { version: newest.version });
  }

  /** Writes a version, and returns whether the file has changed. */
  async #write({ version, parameters }: ConfigVersion): Promise<boolean> {
    const changed = await this.ctx.pg.files.configure(new Map(Object.entries(parameters)));
    this.#version = version;
    this.#fault = null;
    // A change to any of the suspected values may have fixed the start.
    const hasSuspectChanged = this.#fatalValues?.values.entries().some(([name, value]) => parameters[name] !== value);
    if (hasSuspectChanged) this.#fatalValues = null;
    return changed;
  }

  /** Writes the newest version before a start. */
  async prepareStart(): Promise<void> {
    const newest = newestConfig(this.ctx.state);
    if (newest && newest.version !== this.#version) await this.#write(newest);
  }

  /** Records a restart during a promotion, which has applied the pending settings. */
  recordRestart(): void {
    const { pendingRestart } = this.pending.view();
    if (pendingRestart.length > 0) this.#triedAtStart = pendingRestart;
    this.pending.clear();
  }

  /** Saves the version that PostgreSQL has started with as the new fallback. */
  async confirmStart(): Promise<void> {
    if (!this.#isStartPending) return;
    this.#isStartPending = false;
    const config = this.#writtenConfig();
    this.pending.clear();
    this.#triedAtStart = [];
    // With a fault, the start proves nothing about the written version: it may have used the fallback.
    if (this.#fault !== null) return;

    this.#fatalValues = null;
    if (!config || this.#fallback?.version === config.version) return;

    const fallback = { version: config.version, parameters: config.parameters };
    await this.ctx.machine.save(FALLBACK_CONFIG_FILE, fallback);
    this.#fallback = fallback;
  }

  /**
   * After a failed start, reverts to the last working parameters, so that a bad value costs a restart and not the node.
   * Returns whether it has changed the files.
   */
  async revert(why: string): Promise<boolean> {
    const fallback = this.#fallback;
    const hasOtherVersion = fallback !== null && fallback.version !== this.#version;
    // With a fault, the failed start may have used the fallback already.
    if (!hasOtherVersion || this.#fault !== null) return false;

    await this.ctx.pg.files.configure(new Map(Object.entries(fallback.parameters)));
    this.#fault = `PostgreSQL failed to start with configuration version ${this.#version} and is using version ` +
      `${fallback.version}: ${why}`;
    this.#recordFatalValues(this.#fault);
    this.ctx.log("warning", "config_fallback", "Could not start PostgreSQL, falling back to an earlier configuration", {
      version: this.#version,
      fallback_version: fallback.version,
      reason: why,
    });
    return true;
  }

  /** Blames a failed start on the settings that needed a restart, because that start was the first to use them. */
  #recordFatalValues(why: string): void {
    const config = this.#writtenConfig();
    const suspects = this.#triedAtStart.length > 0 ? this.#triedAtStart : this.pending.view().pendingRestart;
    const values = new Map(suspects.map((name) => [name, config?.parameters[name]]));
    this.#fatalValues = suspects.length > 0 ? { values, why } : null;
  }

  /** The written version; undefined if the replicated state does not have it. */
  #writtenConfig(): ConfigVersion | undefined {
    return this.ctx.state.configs.find(({ version }) => version === this.#version);
  }
}

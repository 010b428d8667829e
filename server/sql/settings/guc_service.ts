/**
 * Keeps PostgreSQL's `pgraft.*` parameters in step with pgraft's settings, in both directions. The node writes its
 * values as PostgreSQL's defaults. After each reload it reads PostgreSQL's files, and what `ALTER SYSTEM` has set or
 * reset there becomes a version of the cluster's configuration.
 *
 * @module
 */
import { messageOf, TaskQueue } from "../../../base/mod.ts";
import type { ParameterChanges } from "../../cluster_config/parameters.ts";
import { TIMING_SETTINGS } from "../../cluster_config/settings.ts";
import type { Ha } from "../../ha/ha.ts";
import { logger } from "../../platform/observe/logger.ts";
import { type FileSettings, readFileSettings } from "./file_settings.ts";
import { type Guc, GUCS, isApplied, showGuc, whyRefused } from "./gucs.ts";
import { type SettingRow, settingRowOf } from "./setting_row.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const TRY_AGAIN = "use pgraft ctl config set, or set it to another value and back";

const LOG = logger("settings");

/** A change for all nodes. Without a text it is a reset, after which each node's own value applies. */
interface ChangeRequest {
  readonly guc: Extract<Guc, { kind: "live" }>;
  readonly text: string | undefined;
}

/** Shows a node's settings in its PostgreSQL, and takes the changes that are made there to the cluster. */
export class GucService {
  readonly #tasks: TaskQueue;
  /** The users' values last read from PostgreSQL's files; null before the first read. */
  #files: FileSettings | null = null;
  /** The defaults last written to PostgreSQL's files. */
  #writtenDefaults: ReadonlyMap<string, string> = new Map();
  /** Why the value in the files was refused. */
  readonly #refusals = new Map<Guc, string>();
  #needsReload = false;
  /** The last logged failure, so that retries do not repeat it. */
  #loggedReason = "";

  constructor(
    private readonly ha: Ha,
    private readonly changeCluster: (settings: ParameterChanges) => Promise<unknown>,
  ) {
    this.#tasks = new TaskQueue(ha.node.clock, ha.node.scope);
  }

  /** Writes the defaults that PostgreSQL shows. Call it before PostgreSQL's first start. */
  async writeDefaults(): Promise<void> {
    const defaults = this.#defaults();
    const hasChanged = await this.ha.local?.instance.files.parameters.setPlaceholders(defaults);
    if (hasChanged) this.#needsReload = true;
    this.#writtenDefaults = defaults;
  }

  /** Called after PostgreSQL has reloaded its configuration. */
  configurationLoaded(): void {
    this.#tasks.after(READ_DELAY_MS, this.#readTask);
  }

  /** Called when the configuration, the members or the primary have changed. */
  onClusterChange(): void {
    if ([...this.#defaults()].some(([name, text]) => this.#writtenDefaults.get(name) !== text)) {
      this.#tasks.after(WRITE_DELAY_MS, this.#writeTask);
    }
  }

  /** Returns whether PostgreSQL needs a reload, and clears the request. */
  takeReloadRequest(): boolean {
    const pending = this.#needsReload;
    this.#needsReload = false;
    return pending;
  }

  /** The rows of `pgraft.settings`. */
  rows(): SettingRow[] {
    return GUCS.map((guc) => {
      const entry = this.#files && {
        userValue: this.#files.values.get(guc.name),
        defaultValue: this.#writtenDefaults.get(guc.name),
        refusal: this.#refusals.get(guc),
      };
      return settingRowOf(guc, this.ha.node, entry);
    });
  }

  // The tasks are fields, because the queue recognizes a task by its identity.
  readonly #writeTask = (): Promise<void> => this.writeDefaults().catch(this.#logAndReadAgain);

  readonly #readTask = async (): Promise<void> => {
    if (this.ha.node.stage === "removed") return;
    const { kind } = this.ha.state().phase;
    // PostgreSQL is left alone while a new primary is being chosen ("sealing") or promoted ("granted").
    const isChangingPrimary = kind === "sealing" || kind === "granted";
    if (isChangingPrimary) this.#tasks.after(BUSY_DELAY_MS, this.#readTask);
    else await this.#submitEditedLines().catch(this.#logAndReadAgain);
  };

  /** Only reads are retried here. A failed write leaves `#writtenDefaults` as is, so `onClusterChange` repeats it. */
  readonly #logAndReadAgain = (error: unknown): void => {
    const reason = messageOf(error);
    if (reason !== this.#loggedReason) {
      LOG.info("sql_settings_pending", "Could not apply the pgraft.* settings, will retry", { reason });
    }
    this.#loggedReason = reason;
    this.#tasks.after(BUSY_DELAY_MS, this.#readTask);
  };

  /** Reads PostgreSQL's files, and submits the lines that have changed since the last read. */
  async #submitEditedLines(): Promise<void> {
    const files = await readFileSettings(this.ha);
    const previous = this.#files;
    this.#files = files;
    // A line that was there at startup, or came with a clone or a rewind, may be older than the cluster's value.
    const areEditsFresh = previous !== null && files.copiedAt === previous.copiedAt;

    const requests: ChangeRequest[] = [];
    for (const guc of GUCS) {
      const before = previous?.values.get(guc.name);
      const text = files.values.get(guc.name);
      if (text === before) continue;
      this.#refusals.delete(guc);
      if (!this.#hasEffect(guc, before, text)) continue;

      const why = text === undefined ? null : whyRefused(guc, text);
      if (why !== null) this.#refuse(guc, text, why);
      else if (guc.kind === "live" && areEditsFresh) requests.push({ guc, text });
    }

    // Timings are submitted separately, so that their refusal does not hold the other settings back.
    const batches = Map.groupBy(requests, ({ guc }) => TIMING_SETTINGS.includes(guc.setting.name));
    for (const batch of batches.values()) await this.#submit(batch);
  }

  /** Whether editing a line from `before` to `text` asks for a change. Undefined means that the line is absent. */
  #hasEffect(guc: Guc, before: string | undefined, text: string | undefined): boolean {
    const { node } = this.ha;
    // Removing a line resets the setting only if its value still applies, so a later change elsewhere is not undone.
    if (text === undefined) return isApplied(guc, before ?? "", node);
    // Without a cluster-wide value, each node uses its own. Even this node's current value may then change the others.
    const mayDifferElsewhere = guc.kind === "live" && !(guc.setting.name in node.settings.shared);
    return mayDifferElsewhere || !isApplied(guc, text, node);
  }

  async #submit(requests: readonly ChangeRequest[]): Promise<void> {
    const changes = Object.fromEntries(requests.map(({ guc, text }) => [guc.setting.name, text ?? null]));
    try {
      await this.changeCluster(changes);
    } catch (error) {
      // ALTER SYSTEM has long returned, so any failure can only be shown in the log and in `pgraft.settings`.
      for (const { guc, text } of requests) this.#refuse(guc, text, `${messageOf(error)}; ${TRY_AGAIN}`);
    }
  }

  #refuse(guc: Guc, text: string | undefined, why: string): void {
    const value = text === undefined ? "DEFAULT" : `"${text}"`;
    const reason = `${value} was rejected: ${why}`;
    this.#refusals.set(guc, reason);
    LOG.warning("sql_setting_rejected", "Invalid value for parameter, keeping the current one", {
      parameter: guc.name,
      value: text ?? "DEFAULT",
      current: showGuc(guc, this.ha.node),
      reason: why,
    });
  }

  #defaults(): Map<string, string> {
    return new Map(GUCS.map((guc) => [guc.name, showGuc(guc, this.ha.node)]));
  }
}

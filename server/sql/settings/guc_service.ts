/**
 * Keeps PostgreSQL's `pgraft.*` parameters in step with pgraft's settings, in both directions. The node writes its
 * values as PostgreSQL's defaults. After each reload it reads PostgreSQL's files, and what `ALTER SYSTEM` has set or
 * reset there becomes a version of the cluster's configuration.
 *
 * @module
 */
import { messageOf, TaskQueue } from "../../../base/mod.ts";
import type { ParameterChanges } from "../../ha/config/parameter_changes.ts";
import { TIMING_SETTINGS } from "../../ha/config/setting_changes.ts";
import type { Ha } from "../../ha/ha.ts";
import { logger } from "../../platform/observe/logger.ts";
import { type Guc, GUCS, isApplied, showGuc, whyRefused } from "./gucs.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const TRY_AGAIN = "use pgraft ctl config set, or set it to another value and back";

/**
 * The last value of each `pgraft.*` name in PostgreSQL's files, unless that is pgraft's own default, which may be
 * outdated and must not be taken for a request.
 */
export const USERS_GUC_QUERY = `
  select name, setting from (
    select distinct on (1) pg_catalog.lower(name) as name, setting, sourcefile
      from pg_catalog.pg_file_settings
     where pg_catalog.lower(name) like 'pgraft.%'
     order by 1, seqno desc) as last
   where sourcefile not like '%/pgraft_parameters.conf'`;

/** When the data directory was last cloned or rewound. Either brings the `ALTER SYSTEM` lines of another server. */
export const COPIED_AT_QUERY =
  "select pg_catalog.date_part('epoch', modification)::pg_catalog.text as modification from pg_catalog.pg_stat_file('backup_label.old', true)";

const LOG = logger("settings");

/** A change for all nodes. Without a text it is a reset, after which each node's own value applies. */
interface ChangeRequest {
  readonly guc: Extract<Guc, { kind: "live" }>;
  readonly text: string | undefined;
}

/** A row of `pgraft.settings`. */
interface SettingRow {
  readonly name: string;
  /** The applied value. */
  readonly setting: string;
  readonly unit: string | null;
  /** `node`, or `cluster` for a setting that all nodes share. */
  readonly scope: "node" | "cluster";
  /** When a change takes effect: `live`; `restart`, for a change in pgraft's own file; `none` if the value is fixed. */
  readonly change: "live" | "restart" | "none";
  /** The value in PostgreSQL's configuration files; null if unset. */
  readonly file_setting: string | null;
  /** `applied`, `refused`, or `inert` for a legacy name that is ignored. */
  readonly state: "applied" | "refused" | "inert";
  /** Why it is refused or inert; null if it isn't. */
  readonly reason: string | null;
  readonly description: string;
}

/** Shows a node's settings in its PostgreSQL, and takes the changes that are made there to the cluster. */
export class GucService {
  readonly #tasks: TaskQueue;
  /** The users' values last read from PostgreSQL's files; null before the first read. */
  #files: ReadonlyMap<string, string> | null = null;
  /** The last result of {@linkcode COPIED_AT_QUERY}. */
  #copiedAt: string | null = null;
  /** The defaults last written to PostgreSQL's files. */
  #written: ReadonlyMap<string, string> = new Map();
  /** Why the value in the files was refused. */
  readonly #refusals = new Map<Guc, string>();
  #needsReload = false;
  #loggedReason = "";

  constructor(
    private readonly ha: Ha,
    private readonly changeCluster: (settings: ParameterChanges) => Promise<unknown>,
  ) {
    this.#tasks = new TaskQueue(ha.node.clock, ha.node.scope);
  }

  /** Writes the defaults that PostgreSQL shows. Call it before PostgreSQL's first start. */
  async prepare(): Promise<void> {
    const defaults = this.#defaults();
    if (await this.ha.local?.instance.files.parameters.setPlaceholders(defaults)) this.#needsReload = true;
    this.#written = defaults;
  }

  /** Called after PostgreSQL has reloaded its configuration. */
  configurationLoaded(): void {
    this.#tasks.after(READ_DELAY_MS, this.#readLater);
  }

  /** Called when the configuration, the members or the primary have changed. */
  groupChanged(): void {
    if ([...this.#defaults()].some(([name, text]) => this.#written.get(name) !== text)) {
      this.#tasks.after(WRITE_DELAY_MS, this.#writeLater);
    }
  }

  /** Returns whether PostgreSQL needs a reload, and clears the request. */
  takeReloadRequest(): boolean {
    const pending = this.#needsReload;
    this.#needsReload = false;
    return pending;
  }

  /** The rows of `pgraft.settings`. */
  views(): SettingRow[] {
    return GUCS.map((guc) => {
      const { name, kind, description } = guc;
      return {
        name,
        setting: showGuc(guc, this.ha.node),
        unit: kind === "live" && guc.setting.property.endsWith("Ms") ? "ms" : null,
        scope: kind === "live" || kind === "shown" ? "cluster" : "node",
        change: kind === "live" || kind === "restart" ? kind : "none",
        file_setting: this.#files && (this.#files.get(name) ?? this.#written.get(name) ?? null),
        ...this.#statusOf(guc),
        description,
      };
    });
  }

  readonly #writeLater = (): Promise<void> => this.prepare().catch(this.#retry);

  readonly #readLater = async (): Promise<void> => {
    if (this.ha.node.stage === "removed") return;
    const { kind } = this.ha.state().phase;
    // PostgreSQL is left alone during a failover.
    if (kind === "sealing" || kind === "granted") this.#tasks.after(BUSY_DELAY_MS, this.#readLater);
    else await this.#read().catch(this.#retry);
  };

  readonly #retry = (error: unknown): void => {
    const reason = messageOf(error);
    if (reason !== this.#loggedReason) LOG.info("The pgraft.* settings could not be applied yet", { reason });
    this.#loggedReason = reason;
    this.#tasks.after(BUSY_DELAY_MS, this.#readLater);
  };

  /** Reads PostgreSQL's files, and submits the lines that have changed since the last read. */
  async #read(): Promise<void> {
    const { local } = this.ha;
    const rows = await local?.instance.query<{ name: string; setting: string | null }>(USERS_GUC_QUERY) ?? [];
    const [copied] = await local?.instance.query<{ modification: string | null }>(COPIED_AT_QUERY) ?? [];
    const files = new Map(rows.map(({ name, setting }) => [name, setting?.trim() ?? ""]));
    const copiedAt = copied?.modification ?? null;

    // A line that was there at startup, or came with a clone or a rewind, may be older than the cluster's value.
    const previous = this.#files;
    const mayRequest = previous !== null && copiedAt === this.#copiedAt;
    this.#files = files;
    this.#copiedAt = copiedAt;

    const requests: ChangeRequest[] = [];
    for (const guc of GUCS) {
      const before = previous?.get(guc.name);
      const text = files.get(guc.name);
      if (text === before) continue;
      this.#refusals.delete(guc);
      if (!this.#hasEffect(guc, before, text)) continue;

      const why = text === undefined ? null : whyRefused(guc, text);
      if (why !== null) this.#refuse(guc, text, why);
      else if (guc.kind === "live" && mayRequest) requests.push({ guc, text });
    }

    // Timings are submitted separately, so that their refusal does not hold the other settings back.
    const batches = Map.groupBy(requests, ({ guc }) => TIMING_SETTINGS.includes(guc.setting.name));
    for (const batch of batches.values()) await this.#submit(batch);
  }

  /** Whether an edited line asks for a change. A removed line resets the value only if that is still the line's. */
  #hasEffect(guc: Guc, before: string | undefined, text: string | undefined): boolean {
    const { node } = this.ha;
    if (text === undefined) return isApplied(guc, before ?? "", node);
    // Until the cluster has a value, other nodes may have another one than this node.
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
    const reason = `${value} is refused: ${why}`;
    this.#refusals.set(guc, reason);
    LOG.warning(`${guc.name} = ${reason}; it stays ${showGuc(guc, this.ha.node) || "empty"}`);
  }

  #statusOf(guc: Guc): Pick<SettingRow, "state" | "reason"> {
    const refusal = this.#whyNotApplied(guc);
    if (refusal !== null) return { state: "refused", reason: refusal };
    if (guc.kind === "inert") return { state: "inert", reason: guc.why };
    return { state: "applied", reason: null };
  }

  #whyNotApplied(guc: Guc): string | null {
    const { node } = this.ha;
    const text = this.#files?.get(guc.name);
    if (text === undefined || isApplied(guc, text, node)) return null;
    const applied = showGuc(guc, node);
    return this.#refusals.get(guc) ??
      `"${text}" is set in this server's files, and all nodes have ${applied}: it was set elsewhere or later`;
  }

  #defaults(): Map<string, string> {
    return new Map(GUCS.map((guc) => [guc.name, showGuc(guc, this.ha.node)]));
  }
}

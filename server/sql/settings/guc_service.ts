/**
 * The `pgraft.*` names of the old extension in PostgreSQL. They show pgraft's settings, and have no values of their
 * own: what `ALTER SYSTEM` sets or resets becomes a version of the cluster's configuration.
 *
 * @module
 */
import { formatHostPort, type HostPort, invariant, messageOf, TaskQueue } from "../../../base/mod.ts";
import type { ParameterChanges } from "../../ha/config/parameter_changes.ts";
import { TIMING_SETTINGS } from "../../ha/config/setting_changes.ts";
import type { Ha } from "../../ha/ha.ts";
import { ownOpenEpoch } from "../../ha/state.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { type KnownSetting, lookUpSettingName } from "../../platform/config/setting_names.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const PREFIX = "pgraft.";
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

/** It changes with each clone or rewind, which brings the `ALTER SYSTEM` lines of another server. */
export const COPIED_AT_QUERY =
  "select pg_catalog.date_part('epoch', modification)::pg_catalog.text as modification from pg_catalog.pg_stat_file('backup_label.old', true)";

const LOG = logger("settings");

/** One `pgraft.*` name. */
type Guc =
  & { readonly name: string; readonly description: string; readonly value: (node: LocalNode) => unknown }
  & (
    | { readonly kind: "live"; readonly setting: KnownSetting }
    /** A change is refused: it is set in pgraft.conf, only shows the current state, or is ignored. */
    | { readonly kind: "restart" | "shown" | "inert"; readonly why: string }
  );

/** A change for all nodes. Without a text, each node's own value counts again. */
interface Request {
  readonly guc: Extract<Guc, { kind: "live" }>;
  readonly text: string | undefined;
}

/** A name that stands for a setting. `part` makes its value from the setting's, where the two differ. */
function alias(key: string, part?: (config: NodeConfig) => unknown): Guc {
  const name = PREFIX + key;
  const target = lookUpSettingName(name, name);
  invariant(target?.kind === "setting", `${name} stands for a setting`);
  const { setting } = target;
  const { section, property, row } = setting;
  const value = ({ config }: LocalNode): unknown => part ? part(config) : configValue(config, section, property);
  if (row.isShared) return { name, kind: "live", setting, description: row.help, value };
  const why = `it needs a restart: set ${row.key} in [${section}] of pgraft.conf, and restart pgraft serve`;
  return { name, kind: "restart", why, description: row.help, value };
}

function shown(key: string, why: string, value: Guc["value"], description: string): Guc {
  return { name: PREFIX + key, kind: "shown", why, description, value };
}

function ignored(key: string, value: unknown): Guc {
  const name = PREFIX + key;
  const target = lookUpSettingName(name, name);
  invariant(target?.kind === "inert", `${name} is ignored in a file too`);
  return {
    name,
    kind: "inert",
    why: target.reason,
    description: "A legacy setting without effect",
    value: () => value,
  };
}

function urlOf({ tlsCert }: { readonly tlsCert: string | null }, address: HostPort): string {
  return `${tlsCert === null ? "http" : "https"}://${formatHostPort(address)}`;
}

function peersOf(node: LocalNode): string[] {
  return node.hasJoined ? node.raft.status().members.map(({ id, address }) => `${id}:${address}`) : [];
}

const MEMBERS_WHY =
  "the members are those of the Raft group: use pgraft_add_node and pgraft_remove_node, or pgraft ctl nodes";

/** Every name, in the order of `pgraft.settings`. */
const GUCS: readonly Guc[] = [
  ...[
    "heartbeat_interval",
    "election_timeout",
    "snapshot_count",
    "batch_size",
    "log_level",
    "health_period_ms",
    "health_verbose",
    "metrics_enabled",
    "trace_enabled",
    "node_id",
    "node_name",
    "name",
    "data_dir",
    "cluster_name",
    "initial_cluster_token",
  ].map((key) => alias(key)),
  ...["address", "node_ip"].map((key) => alias(key, ({ raft }) => raft.advertise.host)),
  alias("port", ({ raft }) => raft.advertise.port),
  alias("listen_peer_urls", ({ raft }) => urlOf(raft, raft.listen)),
  alias("initial_advertise_peer_urls", ({ raft }) => urlOf(raft, raft.advertise)),
  alias("listen_client_urls", ({ api }) => urlOf(api, api.listen)),
  alias("advertise_client_urls", ({ api }) => urlOf(api, api.advertise)),

  shown("cluster_size", MEMBERS_WHY, (node) => peersOf(node).length, "How many members there are"),
  ...["peers", "cluster_addresses", "initial_cluster"].map((key) =>
    shown(key, MEMBERS_WHY, (node) => peersOf(node).join(","), "The members")
  ),
  shown(
    "is_primary",
    "the group decides who is the primary: use pgraft_switchover",
    (node) => ownOpenEpoch(node) !== 0,
    "Whether this node is PostgreSQL's primary, soon after a change",
  ),
  shown("enabled", "to switch pgraft off, use pgraft ctl pause or stop its service", () => true, "Always on"),

  ignored("worker_enabled", true),
  ignored("worker_interval", 1000),
  ignored("go_library_path", ""),
  ignored("enable_auto_cluster_formation", true),
  ignored("initial_cluster_state", "new"),
  ignored("max_log_entries", 10_000),
  ignored("max_batch_delay", 1),
];

/** A row of `pgraft.settings`. */
interface SettingRow {
  readonly name: string;
  /** The value in force. */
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

/** A value as PostgreSQL would show it. */
function show({ value }: Guc, node: LocalNode): string {
  const found = value(node);
  if (typeof found === "boolean") return found ? "on" : "off";
  return String(found);
}

function isInForce(guc: Guc, text: string, node: LocalNode): boolean {
  if (guc.kind !== "live") return text === show(guc, node);
  const parsed = guc.setting.row.type.parse(text);
  return parsed.ok && parsed.value === guc.value(node);
}

/** Returns why a text is refused before the cluster is asked; null if it is not. */
function whyRefused(guc: Guc, text: string): string | null {
  if (guc.kind !== "live") return guc.why;
  const { type } = guc.setting.row;
  return type.parse(text).ok ? null : `allowed: ${type.allowed}`;
}

/** Shows a node's settings in its PostgreSQL, and takes the changes that are made there to the cluster. */
export class GucService {
  readonly #tasks: TaskQueue;
  /** The users' values last read from PostgreSQL's files; null before the first read. */
  #files: ReadonlyMap<string, string> | null = null;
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
    if (await this.ha.local?.instance.files.setPlaceholders(defaults)) this.#needsReload = true;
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

  views(): SettingRow[] {
    return GUCS.map((guc) => {
      const { name, kind, description } = guc;
      const refusal = this.#whyNotInForce(guc);
      return {
        name,
        setting: show(guc, this.ha.node),
        unit: kind === "live" && guc.setting.property.endsWith("Ms") ? "ms" : null,
        scope: kind === "live" || kind === "shown" ? "cluster" : "node",
        change: kind === "live" || kind === "restart" ? kind : "none",
        file_setting: this.#files && (this.#files.get(name) ?? this.#written.get(name) ?? null),
        state: refusal !== null ? "refused" : kind === "inert" ? kind : "applied",
        reason: refusal ?? (kind === "inert" ? guc.why : null),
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

  /**
   * Only a line that has changed since the last read is a request. One that was there at the start, or has come with a
   * copy, may be older than the cluster's value. A removed line unsets the value, if that is still the line's.
   */
  async #read(): Promise<void> {
    const { node, local } = this.ha;
    const rows = await local?.instance.query<{ name: string; setting: string | null }>(USERS_GUC_QUERY) ?? [];
    const [copied] = await local?.instance.query<{ modification: string | null }>(COPIED_AT_QUERY) ?? [];
    const [former, formerCopiedAt] = [this.#files, this.#copiedAt];
    const files = this.#files = new Map(rows.map(({ name, setting }) => [name, setting?.trim() ?? ""]));
    this.#copiedAt = copied?.modification ?? null;
    const mayRequest = former !== null && formerCopiedAt === this.#copiedAt;
    const requests: Request[] = [];
    for (const guc of GUCS) {
      const [before, text] = [former?.get(guc.name), files.get(guc.name)];
      if (text === before) continue;
      this.#refusals.delete(guc);
      // The files of other nodes may have another value than this one's.
      const mayDiffer = guc.kind === "live" && !(guc.setting.name in node.settings.shared);
      const isWanted = text === undefined
        ? isInForce(guc, before ?? "", node)
        : mayDiffer || !isInForce(guc, text, node);
      if (!isWanted) continue;
      const why = text === undefined ? null : whyRefused(guc, text);
      if (why !== null) this.#refuse(guc, text, why);
      else if (guc.kind === "live" && mayRequest) requests.push({ guc, text });
    }
    // A timing that the cluster refuses does not hold the others back.
    for (const some of Map.groupBy(requests, ({ guc }) => TIMING_SETTINGS.includes(guc.setting.name)).values()) {
      await this.changeCluster(Object.fromEntries(some.map(({ guc, text }) => [guc.setting.name, text ?? null])))
        .catch((error) => {
          for (const { guc, text } of some) this.#refuse(guc, text, `${messageOf(error)}; ${TRY_AGAIN}`);
        });
    }
  }

  #refuse(guc: Guc, text: string | undefined, why: string): void {
    const reason = `${text === undefined ? "DEFAULT" : `"${text}"`} is refused: ${why}`;
    this.#refusals.set(guc, reason);
    LOG.warning(`${guc.name} = ${reason}; it stays ${show(guc, this.ha.node) || "empty"}`);
  }

  #whyNotInForce(guc: Guc): string | null {
    const { node } = this.ha;
    const text = this.#files?.get(guc.name);
    if (text === undefined || isInForce(guc, text, node)) return null;
    return this.#refusals.get(guc) ??
      `"${text}" is set in this server's files, and all nodes have ${show(guc, node)}: it was set elsewhere or later`;
  }

  #defaults(): Map<string, string> {
    return new Map(GUCS.map((guc) => [guc.name, show(guc, this.ha.node)]));
  }
}

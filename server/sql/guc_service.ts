import { formatHostPort, type HostPort, messageOf, TaskQueue } from "../../base/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { ownOpenEpoch } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { LOG_SETTINGS, RAFT_SETTINGS } from "../platform/config/settings.ts";
import { BOOLEAN_TYPE, integerType, type SettingType } from "../platform/config/value_types.ts";
import { logger, type LogLevel } from "../platform/observe/logger.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const PREFIX = "pgraft.";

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

const LOG = logger("settings");

const MAX_PERIOD_MS = 60_000;
const NO_WORKER = "pgraft is no library in PostgreSQL and has no worker there";

/** The inputs from which the `pgraft.*` values are computed. */
interface GucSource {
  readonly config: NodeConfig;
  readonly live: LiveSettings;
  /** How many members there are. */
  readonly members: number;
  /** The members, as `id:host:port`, with commas. */
  readonly peers: string;
  /** Whether PostgreSQL is the primary here. */
  readonly isPrimary: boolean;
}

/** One `pgraft.*` setting, without the prefix. */
type Guc =
  & {
    readonly name: string;
    readonly description: string;
    readonly value: (source: GucSource) => string | number | boolean;
  }
  & (
    /** It changes at a reload: on this node, or on all nodes by an entry of the Raft log. */
    | { readonly kind: "live" | "cluster"; readonly key: keyof LiveSettings; readonly type: SettingType<unknown> }
    /** A change is refused: it is set in pgraft.conf, only shows the current state, or is ignored. */
    | { readonly kind: "restart" | "shown" | "inert"; readonly why: string }
  );

function reloadable<K extends keyof LiveSettings>(
  name: string,
  key: K,
  type: SettingType<LiveSettings[K]>,
  description: string,
  kind: "live" | "cluster" = "live",
): Guc {
  return { name, kind, key, type, description, value: ({ live }) => live[key] };
}

function fromFile(
  name: string,
  where: string,
  value: (config: NodeConfig) => string | number,
  description: string,
): Guc {
  const why = `it needs a restart: set ${where} of pgraft.conf, and restart pgraft serve`;
  return { name, kind: "restart", why, description, value: ({ config }) => value(config) };
}

function shown(name: string, why: string, value: Guc["value"], description: string): Guc {
  return { name, kind: "shown", why, description, value };
}

function ignored(name: string, value: string | number | boolean, why: string): Guc {
  return { name, kind: "inert", why, description: "A legacy setting without effect", value: () => value };
}

function withAliases(guc: Guc, ...names: string[]): Guc[] {
  return [guc, ...names.map((name) => ({ ...guc, name, description: "The same" }))];
}

function urlOf({ tlsCert }: { readonly tlsCert: string | null }, address: HostPort): string {
  return `${tlsCert === null ? "http" : "https"}://${formatHostPort(address)}`;
}

const MEMBERS_WHY =
  "the members are those of the Raft group: use pgraft_add_node and pgraft_remove_node, or pgraft ctl nodes";

/** Settings of a node that can change while it runs. */
interface LiveSettings {
  heartbeatIntervalMs: number;
  electionTimeoutMs: number;
  snapshotDistance: number;
  /** How many entries one append carries. */
  batchSize: number;
  logLevel: LogLevel;
  healthPeriodMs: number;
  healthVerbose: boolean;
  metricsEnabled: boolean;
  traceEnabled: boolean;
  forwardWrites: boolean;
}

/** Every setting, in the order of `pgraft.settings`. */
const GUCS: readonly Guc[] = [
  reloadable(
    "heartbeat_interval",
    "heartbeatIntervalMs",
    RAFT_SETTINGS.heartbeatIntervalMs.type,
    "The interval between the leader's heartbeats",
    "cluster",
  ),
  reloadable(
    "election_timeout",
    "electionTimeoutMs",
    RAFT_SETTINGS.electionTimeoutMs.type,
    "How long a leader may be silent before another is elected, at least 3 heartbeats",
    "cluster",
  ),
  reloadable(
    "snapshot_count",
    "snapshotDistance",
    RAFT_SETTINGS.snapshotDistance.type,
    "The fewest entries between two snapshots of the replicated state",
  ),
  reloadable(
    "batch_size",
    "batchSize",
    integerType({ min: 1, max: 10_000 }),
    "The most entries that a leader sends in one message",
  ),
  reloadable("log_level", "logLevel", LOG_SETTINGS.level.type, "The least severe events that the agent logs"),
  reloadable(
    "health_period_ms",
    "healthPeriodMs",
    integerType({ min: 1000, max: MAX_PERIOD_MS }),
    "How often the agent checks the cluster's health",
  ),
  reloadable("health_verbose", "healthVerbose", BOOLEAN_TYPE, "Whether every health check is logged, not only changes"),
  reloadable("metrics_enabled", "metricsEnabled", BOOLEAN_TYPE, "Whether /metrics answers"),
  reloadable("trace_enabled", "traceEnabled", BOOLEAN_TYPE, "Whether each SQL call is logged with how long it took"),
  reloadable(
    "forward_writes",
    "forwardWrites",
    BOOLEAN_TYPE,
    "Whether a follower forwards writes to the leader instead of returning an error",
  ),

  fromFile("node_id", "id in [node]", ({ node }) => node.id, "The number of this node"),
  ...withAliases(fromFile("node_name", "name in [node]", ({ node }) => node.name, "The name of this node"), "name"),
  fromFile(
    "data_dir",
    "data_dir in [node]",
    ({ node }) => node.dataDir,
    "Where the agent keeps the Raft log and all else",
  ),
  ...withAliases(
    fromFile(
      "address",
      "advertise in [raft]",
      ({ raft }) => raft.advertise.host,
      "The host by which peers reach this node",
    ),
    "node_ip",
  ),
  fromFile("port", "advertise in [raft]", ({ raft }) => raft.advertise.port, "The port by which peers reach this node"),
  ...withAliases(
    fromFile("cluster_name", "name in [cluster]", ({ cluster }) => cluster.name, "The name of the cluster"),
    "initial_cluster_token",
  ),
  fromFile(
    "listen_peer_urls",
    "listen in [raft]",
    ({ raft }) => urlOf(raft, raft.listen),
    "Where this node listens for its peers",
  ),
  fromFile(
    "initial_advertise_peer_urls",
    "advertise in [raft]",
    ({ raft }) => urlOf(raft, raft.advertise),
    "Where peers reach this node",
  ),
  fromFile(
    "listen_client_urls",
    "listen in [api]",
    ({ api }) => urlOf(api, api.listen),
    "Where this node answers HTTP",
  ),
  fromFile(
    "advertise_client_urls",
    "advertise in [api]",
    ({ api }) => urlOf(api, api.advertise),
    "Where others reach this node's HTTP",
  ),

  shown("cluster_size", MEMBERS_WHY, ({ members }) => members, "How many members there are"),
  ...withAliases(
    shown("peers", MEMBERS_WHY, ({ peers }) => peers, "The members"),
    "cluster_addresses",
    "initial_cluster",
  ),
  shown(
    "is_primary",
    "the group decides who is the primary: use pgraft_switchover",
    ({ isPrimary }) => isPrimary,
    "Whether this node is PostgreSQL's primary, soon after a change",
  ),
  shown("enabled", "to switch pgraft off, use pgraft ctl pause or stop its service", () => true, "Always on"),

  ignored("worker_enabled", true, NO_WORKER),
  ignored("worker_interval", 1000, NO_WORKER),
  ignored("go_library_path", "", NO_WORKER),
  ignored("enable_auto_cluster_formation", true, "the nodes of [cluster] members always found it together"),
  ignored("initial_cluster_state", "new", "set members in [cluster] to bootstrap a cluster, or join to join one"),
  ignored("max_log_entries", 10_000, "the log is cut by snapshot_count"),
  ignored("max_batch_delay", 1, "entries gather for 1 ms at most while an append is unanswered"),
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

/** Parses a value into `live`. Returns why it is refused, or null. */
function take({ key, type }: Extract<Guc, { key: string }>, text: string, live: LiveSettings): string | null {
  const parsed = type.parse(text.trim());
  if (!parsed.ok) return `allowed: ${type.allowed}`;
  Object.assign(live, { [key]: parsed.value });
  return null;
}

/** A value as PostgreSQL would show it. */
function show({ value }: Guc, source: GucSource): string {
  const found = value(source);
  if (typeof found === "boolean") return found ? "on" : "off";
  return String(found);
}

function defaultsOf(
  { raft: { heartbeatIntervalMs, electionTimeoutMs, snapshotDistance }, log }: NodeConfig,
): LiveSettings {
  return {
    heartbeatIntervalMs,
    electionTimeoutMs,
    snapshotDistance,
    logLevel: log.level,
    batchSize: 4096,
    healthPeriodMs: 5000,
    healthVerbose: false,
    metricsEnabled: true,
    traceEnabled: false,
    forwardWrites: false,
  };
}

/** A node's `pgraft.*` settings. */
export class GucService {
  live: Readonly<LiveSettings>;
  readonly #ha: Ha;
  readonly #tasks: TaskQueue;
  /** The values from pgraft.conf and the cluster's configuration. */
  #base: LiveSettings;
  /** The users' values last read from PostgreSQL's files; null before the first read. */
  #files: ReadonlyMap<string, string> | null = null;
  /** The defaults last written to PostgreSQL's files. */
  #written: ReadonlyMap<string, string> = new Map();
  readonly #refusals = new Map<Guc, string>();
  #needsReload = false;
  #loggedReason = "";

  constructor(ha: Ha, private readonly changeCluster: (settings: Record<string, string>) => Promise<unknown>) {
    this.#ha = ha;
    this.#tasks = new TaskQueue(ha.node.clock);
    this.live = this.#base = defaultsOf(ha.node.config);
  }

  /** Writes the defaults that PostgreSQL shows. Call it before PostgreSQL's first start. */
  async prepare(): Promise<void> {
    const defaults = this.#defaults();
    if (await this.#ha.local?.instance.files.setPlaceholders(defaults)) this.#needsReload = true;
    this.#written = defaults;
  }

  /** Called after PostgreSQL has reloaded its configuration. */
  configurationLoaded(): void {
    this.#tasks.after(READ_DELAY_MS, this.#readLater);
  }

  /** Called when the configuration, the members or the primary have changed. */
  groupChanged(): void {
    const former = this.#base;
    const base = this.#base = defaultsOf(this.#ha.node.config);
    const changed = Object.entries(base).filter(([key, value]) => value !== Reflect.get(former, key));
    this.#apply({ ...this.live, ...Object.fromEntries(changed) });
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
    const source = this.#source();
    return GUCS.map((guc) => {
      const { kind, description } = guc;
      const name = PREFIX + guc.name;
      const refusal = this.#refusals.get(guc) ?? this.#whyStale(guc, source);
      return {
        name,
        setting: show(guc, source),
        unit: "key" in guc && guc.key.endsWith("Ms") ? "ms" : null,
        scope: kind === "cluster" || kind === "shown" ? "cluster" : "node",
        change: "key" in guc ? "live" : kind === "restart" ? kind : "none",
        file_setting: this.#files && (this.#files.get(name) ?? this.#written.get(name) ?? null),
        state: refusal !== null ? "refused" : kind === "inert" ? kind : "applied",
        reason: refusal ?? (kind === "inert" ? guc.why : null),
        description,
      };
    });
  }

  stop(): Promise<void> {
    return this.#tasks.stop();
  }

  readonly #writeLater = (): Promise<void> => this.prepare().catch(this.#retry);

  readonly #readLater = async (): Promise<void> => {
    if (this.#ha.node.stage === "removed") return;
    const { kind } = this.#ha.state().phase;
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

  async #read(): Promise<void> {
    const rows = await this.#ha.local?.instance.query<{ name: string; setting: string | null }>(USERS_GUC_QUERY) ?? [];
    const former = this.#files;
    const files = this.#files = new Map(rows.map(({ name, setting }) => [name, setting ?? ""]));
    const source = this.#source();
    const live = { ...this.live };
    const requested = { ...this.live };
    const pending = new Map<Guc, string>();
    for (const guc of GUCS) {
      const name = PREFIX + guc.name;
      const text = files.get(name) ?? (guc.kind === "live" ? this.#defaults().get(name) : undefined);
      const now = show(guc, source);
      if (text === undefined) this.#refusals.delete(guc);
      else if (!("key" in guc)) {
        this.#settle(guc, text, text === now ? null : guc.why);
      } else if (guc.kind === "live") {
        this.#settle(guc, text, take(guc, text, live));
        const next = show(guc, { ...source, live });
        if (next !== now) LOG.info(`${name} is ${next} now`);
      } else if (former !== null && former.get(name) !== text) {
        // Only a value that is new in the files asks for a change on all nodes.
        const why = text === now ? null : take(guc, text, requested);
        if (text !== now && why === null) pending.set(guc, text);
        else this.#settle(guc, text, why);
      }
    }
    this.#apply(live);
    if (pending.size === 0) return;
    const why = await this.#proposeTiming(requested);
    for (const [guc, text] of pending) this.#settle(guc, text, why);
  }

  /** Records why a value is refused, or with null that it is not. */
  #settle(guc: Guc, text: string, why: string | null): void {
    if (why === null) return void this.#refusals.delete(guc);
    const reason = `"${text}" is refused: ${why}`;
    if (this.#refusals.get(guc) === reason) return;
    this.#refusals.set(guc, reason);
    LOG.warning(`${PREFIX}${guc.name} = ${reason}; it stays ${show(guc, this.#source()) || "empty"}`);
  }

  /** Returns why the timing is refused, or null. */
  #proposeTiming({ heartbeatIntervalMs, electionTimeoutMs }: LiveSettings): Promise<string | null> {
    return this.changeCluster({
      "raft.heartbeat_interval": `${heartbeatIntervalMs}ms`,
      "raft.election_timeout": `${electionTimeoutMs}ms`,
    }).then(() => null, (error) => `${messageOf(error)}; set it to another value and back to try again`);
  }

  #apply(live: LiveSettings): void {
    if (JSON.stringify(live) === JSON.stringify(this.live)) return;
    const { node } = this.#ha;
    const { logLevel, heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, batchSize } = this.live = live;
    node.logLevel.configure(logLevel);
    node.electionTimeoutMs = electionTimeoutMs;
    if (node.hasJoined) {
      node.raft.tune({ heartbeatIntervalMs, electionTimeoutMs, snapshotDistance, maxAppendEntries: batchSize });
    }
  }

  #source(): GucSource {
    const { node } = this.#ha;
    const members = node.hasJoined ? node.raft.status().members : [];
    return {
      config: node.config,
      live: this.live,
      members: members.length,
      peers: members.map(({ id, address }) => `${id}:${address}`).join(","),
      isPrimary: ownOpenEpoch(node) !== 0,
    };
  }

  /** Node-local settings default to their values from pgraft.conf, so that ALTER SYSTEM RESET returns to those. */
  #defaults(): Map<string, string> {
    const source = this.#source();
    return new Map(
      GUCS.map((guc) => [PREFIX + guc.name, show(guc, guc.kind === "live" ? { ...source, live: this.#base } : source)]),
    );
  }

  /** A local file may still hold an earlier value of a cluster-wide setting. */
  #whyStale(guc: Guc, source: GucSource): string | null {
    const text = this.#files?.get(PREFIX + guc.name);
    if (guc.kind !== "cluster" || text === undefined) return null;
    const parsed = guc.type.parse(text.trim());
    if (parsed.ok && parsed.value === this.live[guc.key]) return null;
    return `"${text}" is set in this server's files, and all nodes have ${
      show(guc, source)
    }: it was set elsewhere or later`;
  }
}

import { type Clock, messageOf, type Timer } from "../../base/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logger } from "../platform/observe/logger.ts";
import {
  type RaftTimingChange,
  type RaftTimingResult,
  type RaftTimingSettings,
  validateRaftTiming,
} from "../platform/state/parts.ts";
import {
  formatGucValue,
  GUC_DEFINITIONS,
  type GucDefinition,
  type GucSource,
  LIVE_DEFAULTS,
  type LiveSettings,
} from "./guc_table.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const PREFIX = "pgraft.";

/** The last value of each `pgraft.*` name in PostgreSQL's files, unless that is pgraft's own default. */
export const USERS_GUC_QUERY = `
  select name, setting from (
    select distinct on (1) pg_catalog.lower(name) as name, setting, sourcefile
      from pg_catalog.pg_file_settings
     where pg_catalog.lower(name) like 'pgraft.%'
     order by 1, seqno desc) as last
   where sourcefile not like '%/pgraft_parameters.conf'`;

const LOG = logger("settings");

/** A setting as `pgraft.settings` shows it. */
export interface SettingView {
  readonly name: string;
  /** The value in force. */
  readonly setting: string;
  readonly unit: string | null;
  /** `node`, or `cluster` for a setting that all nodes share. */
  readonly scope: "node" | "cluster";
  /** When a change takes effect: `live`; `restart`, for a change in pgraft's own file; `none` if the value is fixed. */
  readonly change: "live" | "restart" | "none";
  /** The value in PostgreSQL's configuration files; null if unset. */
  readonly fileSetting: string | null;
  /** `applied`, `refused`, or `inert` for a legacy name that is ignored. */
  readonly state: "applied" | "refused" | "inert";
  /** Why it is refused or inert; null where it isn't. */
  readonly reason: string | null;
  readonly description: string;
}

/** The dependencies of the `pgraft.*` settings service. */
interface GucServicePorts {
  readonly config: NodeConfig;
  readonly clock: Clock;
  /** The cluster facts that the read-only settings show. */
  group(): Omit<GucSource, "config" | "live">;
  /** The Raft timing shared by all nodes. */
  cluster(): RaftTimingSettings;
  /** Proposes a new Raft timing for all nodes. */
  propose(change: RaftTimingChange): Promise<RaftTimingResult>;
  /** Why the timing cannot change now; null if it can. */
  timesFixed(): string | null;
  /** Puts new settings into effect. */
  apply(live: LiveSettings): void;
  /**
   * Reads the `pgraft.*` values that users set in PostgreSQL's configuration files. It leaves out pgraft's own
   * defaults, which may be outdated and must not be taken for change requests.
   */
  readFiles(): Promise<ReadonlyMap<string, string>>;
  /** Writes the defaults that PostgreSQL shows. Returns whether they changed. */
  writeFiles(settings: ReadonlyMap<string, string>): Promise<boolean>;
  /** Whether a failover is under way, in which PostgreSQL is left alone. */
  isBusy(): boolean;
}

/** A node's `pgraft.*` settings. */
export interface GucService {
  readonly live: Readonly<LiveSettings>;
  /** Every setting, for `pgraft.settings`. */
  views(): SettingView[];
  /** Called after PostgreSQL has reloaded its configuration. */
  configurationLoaded(): void;
  /** Called when the Raft timing, the members or the primary have changed. */
  groupChanged(): void;
  /** Returns whether PostgreSQL needs a reload, and clears the request. */
  takeReloadRequest(): boolean;
  /** Writes the defaults before PostgreSQL's first start. */
  prepare(): Promise<void>;
  stop(): Promise<void>;
}

interface GucServiceState {
  readonly ports: GucServicePorts;
  readonly base: LiveSettings;
  live: LiveSettings;
  /** The users' values last read from PostgreSQL's files; null before the first read. */
  files: ReadonlyMap<string, string> | null;
  readonly refusals: Map<string, string>;
  cluster: RaftTimingSettings | null;
  /** The defaults last written to PostgreSQL's files. */
  written: ReadonlyMap<string, string>;
  needsReload: boolean;
  isStopped: boolean;
  readTimer: Timer | null;
  writeTimer: Timer | null;
  work: Promise<void>;
}

/** Creates the service, with the initial values from pgraft.conf. */
export function createGucService(ports: GucServicePorts): GucService {
  const { raft, log } = ports.config;
  const base: LiveSettings = {
    ...LIVE_DEFAULTS,
    heartbeatIntervalMs: raft.heartbeatIntervalMs,
    electionTimeoutMs: raft.electionTimeoutMs,
    snapshotDistance: raft.snapshotDistance,
    logLevel: log.level,
  };
  const state: GucServiceState = {
    ports,
    base,
    live: { ...base },
    files: null,
    refusals: new Map(),
    cluster: null,
    written: new Map(),
    needsReload: false,
    isStopped: false,
    readTimer: null,
    writeTimer: null,
    work: Promise.resolve(),
  };
  return {
    get live(): Readonly<LiveSettings> {
      return state.live;
    },
    views: () => GUC_DEFINITIONS.map((row) => viewOf(state, row)),
    configurationLoaded: () => scheduleRead(state, READ_DELAY_MS),
    groupChanged: () => groupChanged(state),
    takeReloadRequest: () => {
      const pending = state.needsReload;
      state.needsReload = false;
      return pending;
    },
    prepare: () => write(state),
    async stop(): Promise<void> {
      state.isStopped = true;
      state.readTimer?.cancel();
      state.writeTimer?.cancel();
      await state.work;
    },
  };
}

/** Runs tasks one at a time, and none after `stop()`. */
function enqueue(state: GucServiceState, run: () => Promise<void>): void {
  state.work = state.work.then(async () => {
    if (!state.isStopped) await run();
  }).catch((error) => {
    LOG.info("The pgraft.* settings could not be applied yet", {
      reason: messageOf(error),
    });
    if (!state.isStopped) scheduleRead(state, BUSY_DELAY_MS);
  });
}

function scheduleRead(state: GucServiceState, delayMs: number): void {
  if (state.isStopped || state.readTimer) return;
  state.readTimer = state.ports.clock.after(delayMs, () => {
    state.readTimer = null;
    if (state.ports.isBusy()) scheduleRead(state, BUSY_DELAY_MS);
    else enqueue(state, () => read(state));
  });
}

/** The default that PostgreSQL shows for a setting. */
function defaultOf(
  { written }: GucServiceState,
  { name }: GucDefinition,
): string | undefined {
  return written.get(`${PREFIX}${name}`);
}

async function read(state: GucServiceState): Promise<void> {
  const former = state.files;
  const files = await state.ports.readFiles();
  state.files = files;
  const live = { ...state.live };
  const requested = { ...state.live };
  const pending: GucDefinition[] = [];
  for (const row of GUC_DEFINITIONS) {
    const text = files.get(row.name) ??
      (row.change.kind === "live" ? defaultOf(state, row) : undefined);
    if (text === undefined) {
      state.refusals.delete(row.name);
      continue;
    }
    const isNew = former !== null && former.get(row.name) !== text;
    if (row.change.kind === "cluster") {
      if (isNew && text !== formatGucValue(row.value(sourceOf(state)))) {
        const why = row.change.take(text, requested);
        if (why === null) pending.push(row);
        else refuse(state, row, text, why);
      } else if (isNew) state.refusals.delete(row.name);
    } else applyLocalSetting(state, row, text, live);
  }
  if (JSON.stringify(live) !== JSON.stringify(state.live)) {
    state.live = live;
    state.ports.apply(live);
  }
  if (pending.length > 0) await proposeTiming(state, pending, requested);
}

/** Applies or refuses a setting that is local to this node. */
function applyLocalSetting(
  state: GucServiceState,
  row: GucDefinition,
  text: string,
  live: LiveSettings,
): void {
  const { change } = row;
  const now = formatGucValue(row.value(sourceOf(state)));
  if (change.kind === "live") {
    const why = change.take(text, live);
    if (why !== null) return refuse(state, row, text, why);
    state.refusals.delete(row.name);
    const next = formatGucValue(row.value({ ...sourceOf(state), live }));
    if (next !== now) LOG.info(`${PREFIX}${row.name} is ${next} now`);
    return;
  }
  if (text === now) state.refusals.delete(row.name);
  else refuse(state, row, text, refusalReason(row));
}

function refusalReason({ change }: GucDefinition): string {
  switch (change.kind) {
    case "restart":
      return `it needs a restart: set ${change.where} of pgraft.conf, and restart pgraft serve`;
    case "shown":
    case "inert":
      return change.why;
    default:
      return "it can't be applied";
  }
}

function refuse(
  state: GucServiceState,
  row: GucDefinition,
  text: string,
  why: string,
): void {
  const reason = `"${text}" is refused: ${why}`;
  if (state.refusals.get(row.name) === reason) return;
  state.refusals.set(row.name, reason);
  const now = formatGucValue(row.value(sourceOf(state)));
  LOG.warning(
    `${PREFIX}${row.name} = ${reason}; it stays ${now === "" ? "empty" : now}`,
  );
}

async function proposeTiming(
  state: GucServiceState,
  rows: readonly GucDefinition[],
  { heartbeatIntervalMs, electionTimeoutMs }: LiveSettings,
): Promise<void> {
  const change = { heartbeatIntervalMs, electionTimeoutMs };
  const why = validateRaftTiming(change) ?? state.ports.timesFixed() ??
    await proposalFault(state, change);
  for (const row of rows) {
    const text = state.files?.get(row.name) ?? "";
    if (why === null) state.refusals.delete(row.name);
    else refuse(state, row, text, why);
  }
}

async function proposalFault(
  { ports }: GucServiceState,
  change: RaftTimingChange,
): Promise<string | null> {
  try {
    const result = await ports.propose(change);
    return result.kind === "done" ? null : result.why;
  } catch (error) {
    return `the group did not agree to it (${
      messageOf(error)
    }); set it to another value and back to try again`;
  }
}

/** Applies the replicated Raft timing, and schedules a rewrite of the defaults if they changed. */
function groupChanged(state: GucServiceState): void {
  const { ports } = state;
  const cluster = ports.cluster();
  if (cluster !== state.cluster) {
    state.cluster = cluster;
    applyClusterTiming(state, cluster);
  }
  if (state.writeTimer || state.isStopped) return;
  if (isSame(defaultsToPublish(state), state.written)) return;
  state.writeTimer = ports.clock.after(WRITE_DELAY_MS, () => {
    state.writeTimer = null;
    enqueue(state, () => write(state));
  });
}

function applyClusterTiming(
  state: GucServiceState,
  cluster: RaftTimingSettings,
): void {
  const { live, base, ports } = state;
  const {
    heartbeatIntervalMs = base.heartbeatIntervalMs,
    electionTimeoutMs = base.electionTimeoutMs,
  } = withoutNulls(cluster);
  const isAsBefore = heartbeatIntervalMs === live.heartbeatIntervalMs &&
    electionTimeoutMs === live.electionTimeoutMs;
  if (isAsBefore) return;
  state.live = { ...live, heartbeatIntervalMs, electionTimeoutMs };
  LOG.info("The Raft timing changed for all nodes", {
    heartbeatIntervalMs,
    electionTimeoutMs,
  });
  ports.apply(state.live);
}

function withoutNulls(
  { heartbeatIntervalMs, electionTimeoutMs }: RaftTimingSettings,
): Partial<RaftTimingChange> {
  return {
    ...(heartbeatIntervalMs === null ? {} : { heartbeatIntervalMs }),
    ...(electionTimeoutMs === null ? {} : { electionTimeoutMs }),
  };
}

function sourceOf({ ports, live }: GucServiceState): GucSource {
  return { ...ports.group(), config: ports.config, live };
}

/**
 * The defaults for PostgreSQL's files. Node-local settings get their values from pgraft.conf, so that ALTER SYSTEM
 * RESET returns to those.
 */
function defaultsToPublish(state: GucServiceState): Map<string, string> {
  const source = sourceOf(state);
  return new Map(GUC_DEFINITIONS.map((row): [string, string] => {
    const live = row.change.kind === "live" ? state.base : state.live;
    return [
      `${PREFIX}${row.name}`,
      formatGucValue(row.value({ ...source, live })),
    ];
  }));
}

async function write(state: GucServiceState): Promise<void> {
  const files = defaultsToPublish(state);
  if (await state.ports.writeFiles(files)) state.needsReload = true;
  state.written = files;
}

function isSame(
  one: ReadonlyMap<string, string>,
  other: ReadonlyMap<string, string>,
): boolean {
  return JSON.stringify([...one]) === JSON.stringify([...other]);
}

function viewOf(state: GucServiceState, row: GucDefinition): SettingView {
  const { change } = row;
  const setting = formatGucValue(row.value(sourceOf(state)));
  const fileSetting = state.files &&
    (state.files.get(row.name) ?? defaultOf(state, row) ?? null);
  const reason = state.refusals.get(row.name) ??
    (change.kind === "inert"
      ? change.why
      : staleFileReason(state, row, setting));
  return {
    name: `${PREFIX}${row.name}`,
    setting,
    unit: row.unit ?? null,
    scope: change.kind === "cluster" || change.kind === "shown"
      ? "cluster"
      : "node",
    change: change.kind === "live" || change.kind === "cluster"
      ? "live"
      : change.kind === "restart"
      ? "restart"
      : "none",
    fileSetting,
    state: state.refusals.has(row.name) ||
        (reason !== null && change.kind !== "inert")
      ? "refused"
      : change.kind === "inert"
      ? "inert"
      : "applied",
    reason,
    description: row.description,
  };
}

/** A local file may still hold an earlier value of a cluster-wide setting. */
function staleFileReason(
  state: GucServiceState,
  row: GucDefinition,
  setting: string,
): string | null {
  const text = state.files?.get(row.name);
  if (row.change.kind !== "cluster" || text === undefined) return null;
  const requested = { ...state.live };
  const isRead = row.change.take(text, requested) === null;
  const shown = formatGucValue(
    row.value({ ...sourceOf(state), live: requested }),
  );
  if (isRead && shown === setting) return null;
  return `"${text}" is set in this server's files, and all nodes have ${setting}: it was set elsewhere or later`;
}

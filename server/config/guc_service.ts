import { type Clock, messageOf, type Timer } from "../../base/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  type ClusterSettings,
  type SetClusterSettings,
  type SettingsResult,
  timingFault,
} from "../state/mod.ts";
import {
  SETTING_ROWS,
  type SettingRow,
  type SettingSource,
  shownValue,
} from "./guc_table.ts";
import { LIVE_DEFAULTS, type LiveSettings } from "./live_settings.ts";
import type { NodeConfig } from "./node_config.ts";

/** The delay between a reload and reading PostgreSQL's files, so that a failover's own reloads can finish. */
const READ_DELAY_MS = 200;
/** The retry delay for reading the files, for example during a failover. */
const BUSY_DELAY_MS = 1000;
/** The delay between a change and rewriting PostgreSQL's files. */
const WRITE_DELAY_MS = 500;
const PREFIX = "pgraft.";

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
export interface SettingsPorts {
  readonly config: NodeConfig;
  readonly clock: Clock;
  /** The cluster facts that the read-only settings show. */
  group(): Omit<SettingSource, "config" | "live">;
  /** The Raft timing shared by all nodes. */
  cluster(): ClusterSettings;
  /** Proposes a new Raft timing for all nodes. */
  propose(change: SetClusterSettings): Promise<SettingsResult>;
  /** Why the timing cannot change now; null if it can. */
  timesFixed(): string | null;
  /** Puts new settings into effect. */
  apply(live: LiveSettings): void;
  /** Reads `pgraft.*` from PostgreSQL's configuration files. The last value of each name wins. */
  readFiles(): Promise<ReadonlyMap<string, string>>;
  /** Writes the defaults that PostgreSQL shows. Returns whether they changed. */
  writeFiles(settings: ReadonlyMap<string, string>): Promise<boolean>;
  /** Whether a failover is under way, in which PostgreSQL is left alone. */
  isBusy(): boolean;
}

/** A node's `pgraft.*` settings. */
export interface Settings {
  readonly live: Readonly<LiveSettings>;
  /** Every setting, for `pgraft.settings`. */
  views(): SettingView[];
  /** Called after PostgreSQL has reloaded its configuration. */
  configurationLoaded(): void;
  /** Called when the Raft timing, the members or the primary have changed. */
  groupChanged(): void;
  /** Returns whether PostgreSQL needs a reload, and clears the request. */
  takeReloadWish(): boolean;
  /** Writes the defaults before PostgreSQL's first start. */
  prepare(): Promise<void>;
  stop(): Promise<void>;
}

interface Memory {
  readonly ports: SettingsPorts;
  readonly base: LiveSettings;
  live: LiveSettings;
  /** The values last read from PostgreSQL's files; null before the first read. */
  files: ReadonlyMap<string, string> | null;
  readonly refusals: Map<string, string>;
  cluster: ClusterSettings | null;
  /** The defaults last written to PostgreSQL's files. */
  written: ReadonlyMap<string, string>;
  reloadWish: boolean;
  isStopped: boolean;
  readTimer: Timer | null;
  writeTimer: Timer | null;
  work: Promise<void>;
}

/** Creates the service, with the initial values from pgraft.conf. */
export function createSettings(ports: SettingsPorts): Settings {
  const { raft, log } = ports.config;
  const base: LiveSettings = {
    ...LIVE_DEFAULTS,
    heartbeatIntervalMs: raft.heartbeatIntervalMs,
    electionTimeoutMs: raft.electionTimeoutMs,
    snapshotDistance: raft.snapshotDistance,
    logLevel: log.level,
  };
  const memory: Memory = {
    ports,
    base,
    live: { ...base },
    files: null,
    refusals: new Map(),
    cluster: null,
    written: new Map(),
    reloadWish: false,
    isStopped: false,
    readTimer: null,
    writeTimer: null,
    work: Promise.resolve(),
  };
  return {
    get live(): Readonly<LiveSettings> {
      return memory.live;
    },
    views: () => SETTING_ROWS.map((row) => viewOf(memory, row)),
    configurationLoaded: () => scheduleRead(memory, READ_DELAY_MS),
    groupChanged: () => groupChanged(memory),
    takeReloadWish: () => {
      const wished = memory.reloadWish;
      memory.reloadWish = false;
      // The files are about to be rewritten, and the next read must see the new ones.
      if (wished) postponeRead(memory);
      return wished;
    },
    prepare: () => write(memory),
    async stop(): Promise<void> {
      memory.isStopped = true;
      memory.readTimer?.cancel();
      memory.writeTimer?.cancel();
      await memory.work;
    },
  };
}

/** Runs tasks one at a time, and none after `stop()`. */
function enqueue(memory: Memory, run: () => Promise<void>): void {
  memory.work = memory.work.then(async () => {
    if (!memory.isStopped) await run();
  }).catch((error) => {
    LOG.info("The pgraft.* settings could not be applied yet", {
      reason: messageOf(error),
    });
    if (!memory.isStopped) scheduleRead(memory, BUSY_DELAY_MS);
  });
}

function scheduleRead(memory: Memory, delayMs: number): void {
  if (memory.isStopped || memory.readTimer) return;
  memory.readTimer = memory.ports.clock.after(delayMs, () => {
    memory.readTimer = null;
    // Until the reload the files hold old values, which must not be taken for change requests.
    const isEarly = memory.reloadWish || memory.ports.isBusy();
    if (isEarly) scheduleRead(memory, BUSY_DELAY_MS);
    else enqueue(memory, () => read(memory));
  });
}

function postponeRead(memory: Memory): void {
  if (memory.readTimer === null) return;
  memory.readTimer.cancel();
  memory.readTimer = null;
  scheduleRead(memory, BUSY_DELAY_MS);
}

async function read(memory: Memory): Promise<void> {
  const former = memory.files;
  const files = await memory.ports.readFiles();
  memory.files = files;
  const live = { ...memory.live };
  const wish = { ...memory.live };
  const wished: SettingRow[] = [];
  for (const row of SETTING_ROWS) {
    const text = files.get(row.name);
    if (text === undefined) continue;
    const isNew = former !== null && former.get(row.name) !== text;
    if (row.change.kind === "cluster") {
      if (isNew && text !== shownValue(row.value(sourceOf(memory)))) {
        const why = row.change.take(text, wish);
        if (why === null) wished.push(row);
        else refuse(memory, row, text, why);
      } else if (isNew) memory.refusals.delete(row.name);
    } else takeOver(memory, row, text, live);
  }
  if (JSON.stringify(live) !== JSON.stringify(memory.live)) {
    memory.live = live;
    memory.ports.apply(live);
  }
  if (wished.length > 0) await proposeTimes(memory, wished, wish);
}

/** Applies or refuses a setting that is local to this node. */
function takeOver(
  memory: Memory,
  row: SettingRow,
  text: string,
  live: LiveSettings,
): void {
  const { change } = row;
  const now = shownValue(row.value(sourceOf(memory)));
  if (change.kind === "live") {
    const why = change.take(text, live);
    if (why !== null) return refuse(memory, row, text, why);
    memory.refusals.delete(row.name);
    const next = shownValue(row.value({ ...sourceOf(memory), live }));
    if (next !== now) LOG.info(`${PREFIX}${row.name} is ${next} now`);
    return;
  }
  // An outdated default that pgraft itself wrote is not a change request.
  if (text === now || text === memory.written.get(`${PREFIX}${row.name}`)) {
    memory.refusals.delete(row.name);
    return;
  }
  refuse(memory, row, text, reasonAgainst(row));
}

function reasonAgainst({ change }: SettingRow): string {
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
  memory: Memory,
  row: SettingRow,
  text: string,
  why: string,
): void {
  const reason = `"${text}" is refused: ${why}`;
  if (memory.refusals.get(row.name) === reason) return;
  memory.refusals.set(row.name, reason);
  const now = shownValue(row.value(sourceOf(memory)));
  LOG.warning(
    `${PREFIX}${row.name} = ${reason}; it stays ${now === "" ? "empty" : now}`,
  );
}

async function proposeTimes(
  memory: Memory,
  rows: readonly SettingRow[],
  { heartbeatIntervalMs, electionTimeoutMs }: LiveSettings,
): Promise<void> {
  const change = { heartbeatIntervalMs, electionTimeoutMs };
  const why = timingFault(change) ?? memory.ports.timesFixed() ??
    await proposalFault(memory, change);
  for (const row of rows) {
    const text = memory.files?.get(row.name) ?? "";
    if (why === null) memory.refusals.delete(row.name);
    else refuse(memory, row, text, why);
  }
}

async function proposalFault(
  { ports }: Memory,
  change: SetClusterSettings,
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
function groupChanged(memory: Memory): void {
  const { ports } = memory;
  const cluster = ports.cluster();
  if (cluster !== memory.cluster) {
    memory.cluster = cluster;
    adopt(memory, cluster);
  }
  if (memory.writeTimer || memory.isStopped) return;
  if (isSame(filesOf(memory), memory.written)) return;
  memory.writeTimer = ports.clock.after(WRITE_DELAY_MS, () => {
    memory.writeTimer = null;
    enqueue(memory, () => write(memory));
  });
}

function adopt(memory: Memory, cluster: ClusterSettings): void {
  const { live, base, ports } = memory;
  const {
    heartbeatIntervalMs = base.heartbeatIntervalMs,
    electionTimeoutMs = base.electionTimeoutMs,
  } = withoutNulls(cluster);
  const isAsBefore = heartbeatIntervalMs === live.heartbeatIntervalMs &&
    electionTimeoutMs === live.electionTimeoutMs;
  if (isAsBefore) return;
  memory.live = { ...live, heartbeatIntervalMs, electionTimeoutMs };
  LOG.info("The Raft timing changed for all nodes", {
    heartbeatIntervalMs,
    electionTimeoutMs,
  });
  ports.apply(memory.live);
}

function withoutNulls(
  { heartbeatIntervalMs, electionTimeoutMs }: ClusterSettings,
): Partial<SetClusterSettings> {
  return {
    ...(heartbeatIntervalMs === null ? {} : { heartbeatIntervalMs }),
    ...(electionTimeoutMs === null ? {} : { electionTimeoutMs }),
  };
}

function sourceOf({ ports, live }: Memory): SettingSource {
  return { ...ports.group(), config: ports.config, live };
}

/**
 * The defaults for PostgreSQL's files. Node-local settings get their values from pgraft.conf, so that ALTER SYSTEM
 * RESET returns to those.
 */
function filesOf(memory: Memory): Map<string, string> {
  const source = sourceOf(memory);
  return new Map(SETTING_ROWS.map((row): [string, string] => {
    const live = row.change.kind === "live" ? memory.base : memory.live;
    return [
      `${PREFIX}${row.name}`,
      shownValue(row.value({ ...source, live })),
    ];
  }));
}

async function write(memory: Memory): Promise<void> {
  const files = filesOf(memory);
  if (await memory.ports.writeFiles(files)) memory.reloadWish = true;
  memory.written = files;
}

function isSame(
  one: ReadonlyMap<string, string>,
  other: ReadonlyMap<string, string>,
): boolean {
  return JSON.stringify([...one]) === JSON.stringify([...other]);
}

function viewOf(memory: Memory, row: SettingRow): SettingView {
  const { change } = row;
  const setting = shownValue(row.value(sourceOf(memory)));
  const fileSetting = memory.files?.get(row.name) ?? null;
  const reason = memory.refusals.get(row.name) ??
    (change.kind === "inert" ? change.why : laterReason(memory, row, setting));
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
    state: memory.refusals.has(row.name) ||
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
function laterReason(
  memory: Memory,
  row: SettingRow,
  setting: string,
): string | null {
  const text = memory.files?.get(row.name);
  if (row.change.kind !== "cluster" || text === undefined) return null;
  const wish = { ...memory.live };
  const isRead = row.change.take(text, wish) === null;
  const shown = shownValue(row.value({ ...sourceOf(memory), live: wish }));
  if (isRead && shown === setting) return null;
  return `"${text}" is set in this server's files, and all nodes have ${setting}: it was set elsewhere or later`;
}

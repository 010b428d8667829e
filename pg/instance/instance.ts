import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { present, readTextFileIfExists } from "../../base/mod.ts";
import { adoptDataDir, adoptStandbyDir } from "./adopt.ts";
import { streamBackup } from "./backup_source.ts";
import {
  cloneDataDir,
  dropOld,
  moveDataDirAside,
  removeData,
} from "./clone.ts";
import {
  checkParameters,
  settingsBelowPrimary,
  settingsToLower,
  setUserParameters,
  viewConfiguration,
} from "./config_check.ts";
import { DEFAULT_QUERY_TIMEOUT_MS } from "./connection.ts";
import { diskFreeBytes } from "./disk.ts";
import { writeDurably } from "./errors.ts";
import { startGuard } from "./guard.ts";
import { checkRules, validateAndSaveHbaRules } from "./hba_rules.ts";
import { initializeDataDir, installDataDir } from "./initialize.ts";
import { inspectDataDir } from "./inspect.ts";
import {
  type InstanceContext,
  prepareInstanceContext,
} from "./instance_context.ts";
import {
  checkLogin,
  resetLoginCheckRole,
  setReplicationRoles,
} from "./logins.ts";
import { observeServer, viewFromOutside } from "./observe.ts";
import {
  findPostmaster,
  rotateLog,
  waitForPostmasterExit,
} from "./postmaster.ts";
import { runWriteProbe } from "./probe.ts";
import {
  commitSynchronously,
  isCommitWaiting,
  promoteInstance,
  promoteWithLowerLimits,
} from "./promote.ts";
import { findRulesFault, reloadServer } from "./reload.ts";
import {
  fitRetention,
  keepClosed,
  renderServerFiles,
  setPlaceholders,
} from "./render.ts";
import { rewind } from "./rewind.ts";
import {
  advanceSlots,
  closeBySignals,
  dropSlot,
  endReplayBlockers,
  endSessions,
  endWalSenders,
  reconcileSlots,
  signalProcess,
  stopReceiving,
} from "./sessions.ts";
import { startAsPrimary, startPostmaster } from "./start.ts";
import { killOrphans, stopPostmaster } from "./stop.ts";
import {
  countDiscardedWal,
  createFillerHistory,
  findNewestTimeline,
  findWalEnd,
  oldestWalLsn,
  readTimelineFork,
  removeFillerHistory,
  timelineAt,
} from "./timelines.ts";
import type {
  ClientAccess,
  Instance,
  InstanceOptions,
  SlotAccess,
} from "./types.ts";
import { putWalFile } from "./wal_reader.ts";

/** In the data directory, so that it goes wherever the data goes: to a clone, and with a rewind. */
const FILE = "pgraft_copy";
const INIT_FORK = "_init";
/** The page header has a WAL position and a checksum, which differ between equal pages. */
const PAGE_HEADER_BYTES = 24;
/** PostgreSQL's SEQ_MAGIC, in the last eight bytes of a sequence's page. */
const SEQUENCE_MAGIC = 0x1717;
const MAX_PAGE_BYTES = 32 * 1024;

/**
 * Gives access to one local PostgreSQL. Nothing happens before the first call; an earlier agent's running
 * postmaster is found and adopted as it is.
 *
 * @param options The instance's settings.
 * @returns The instance.
 */
export function createInstance(options: InstanceOptions): Instance {
  const lost: { listener: () => void } = { listener: () => {} };
  const context = createPlace(options, () => lost.listener());
  /** Binds a function to the lazily prepared context. */
  const at = <A extends unknown[], R>(
    run: (context: InstanceContext, ...args: A) => R | Promise<R>,
  ): (...args: A) => Promise<R> =>
  async (...args) => await run(await context(), ...args);
  return {
    inspect: at(inspectDataDir),
    initialize: at(initializeDataDir),
    adopt: at(adoptDataDir),
    adoptStandby: at(adoptStandbyDir),
    newestTimeline: at(findNewestTimeline),
    render: at(renderServerFiles),
    keepClosed: at(keepClosed),
    start: at(startPostmaster),
    startAsPrimary: at(startAsPrimary),
    listFilledUnlogged: at(listFilledUnlogged),
    stop: at(stopPostmaster),
    reload: at(reloadServer),
    postmaster: at(findPostmaster),
    waitForPostmasterExit,
    endOrphans: at(killOrphans),
    isOccupied: at(({ occupants }) => occupants.isAny()),
    stopReceiving: at(stopReceiving),
    viewFromOutside: at(viewFromOutside),
    findWalEnd: at(findWalEnd),
    putWalFile: at(putWalFile),
    fitRetention: at(fitRetention),
    observe: at(observeServer),
    query: async (text, params = [], how = {}) =>
      await query(await context(), text, params, how),
    probe: at(runWriteProbe),
    barrier: at(commitSynchronously),
    isCommitWaiting: at(isCommitWaiting),
    promote: at(promoteInstance),
    promoteWithLowerLimits: at(promoteWithLowerLimits),
    settingsToLower: at(settingsToLower),
    endSessions: at(endSessions),
    closeBySignals: at(closeBySignals),
    endReplayBlockers: at(endReplayBlockers),
    endWalSenders: at(endWalSenders),
    ...clientAccess(context),
    configure: at(setUserParameters),
    checkParameters: at(checkParameters),
    viewConfiguration: at(viewConfiguration),
    settingsBelowPrimary: at(settingsBelowPrimary),
    checkpoint: at(checkpoint),
    ensureCheckpoint: at(ensureCheckpoint),
    ...slotAccess(context),
    setReplicationRoles: at(setReplicationRoles),
    createFillerHistory: at(createFillerHistory),
    removeFillerHistory: at(removeFillerHistory),
    timelineAt: at(timelineAt),
    history: at(readTimelineFork),
    clone: at(cloneDataDir),
    backup: at(streamBackup),
    install: async (fill) => installDataDir(await context(), fill),
    dropOld: at(dropOld),
    rewind: at(rewind),
    countDiscardedWal: at(countDiscardedWal),
    moveAside: at(moveDataDirAside),
    removeData: at(removeData),
    startGuard: at(startGuard),
    writeMark: at(writeMark),
    readMark: at(readMark),
    rotateLog: at(rotateLog),
    oldestLog: at(oldestWalLsn),
    onConnectionLost: (listener) => void (lost.listener = listener),
    diskFreeBytes: at(diskFreeBytes),
    socketDir: at(({ socketDirs }) => present(socketDirs[0], "a socket")),
    setPlaceholders: at(setPlaceholders),
    open: at((here, how) => here.connections.open(how)),
    close: at((here) => here.connections.drop()),
  };
}

function slotAccess(context: () => Promise<InstanceContext>): SlotAccess {
  return {
    setSlots: async (wanted) => reconcileSlots(await context(), wanted),
    advanceSlots: async (positions) => advanceSlots(await context(), positions),
    dropSlot: async (name) => dropSlot(await context(), name),
    signalProcess: async (pid, signal) =>
      signalProcess(await context(), pid, signal),
  };
}

function clientAccess(context: () => Promise<InstanceContext>): ClientAccess {
  return {
    wantRules: async (rules) => {
      (await context()).rules.wanted = rules;
    },
    validateWantedRules: async () => validateAndSaveHbaRules(await context()),
    acceptedRules: async () => (await context()).rules.accepted,
    checkRules: async (rules) => checkRules(await context(), rules),
    findRulesFault: async (options) => findRulesFault(await context(), options),
    resetLoginCheckRole: async () => resetLoginCheckRole(await context()),
    checkLogin: async (password) => checkLogin(await context(), password),
  };
}

/** Prepares the context once. After a failure, the next call retries. */
function createPlace(
  options: InstanceOptions,
  onLost: () => void,
): () => Promise<InstanceContext> {
  let prepared: Promise<InstanceContext> | null = null;
  return async () => {
    prepared ??= prepareInstanceContext(options, onLost);
    try {
      return await prepared;
    } catch (error) {
      prepared = null;
      throw error;
    }
  };
}

async function query<T>(
  context: InstanceContext,
  text: string,
  params: readonly unknown[],
  how: {
    readonly timeoutMs?: number;
    readonly connection?: "control" | "probe" | "waits";
  },
): Promise<T[]> {
  return await context.connections.run<T>(
    how.connection ?? "control",
    text,
    params,
    how.timeoutMs ?? DEFAULT_QUERY_TIMEOUT_MS,
  );
}

const ON_OWN_TIMELINE = `
select from pg_catalog.pg_control_checkpoint()
where pg_catalog.lpad(pg_catalog.upper(pg_catalog.to_hex(timeline_id)), 8, '0') = pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8)`;

async function ensureCheckpoint(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<void> {
  const found = await query(context, ON_OWN_TIMELINE, [], {});
  if (found.length === 0) await checkpoint(context, options);
}

/** On a connection of its own, since it may take minutes. */
async function checkpoint(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<void> {
  const connection = await context.connections.open(options);
  try {
    await connection.run("checkpoint", [], options.timeoutMs);
  } finally {
    await connection.end();
  }
}

/** Writes which copy the data directory is (R3, R4). */
async function writeMark(
  context: InstanceContext,
  mark: string,
): Promise<void> {
  const path = join(context.dataDir, FILE);
  await writeDurably(path, `${mark}\n`);
}

/** Reads the data directory's copy mark; null if there is none. */
async function readMark(
  context: InstanceContext,
): Promise<string | null> {
  const text = await readTextFileIfExists(join(context.dataDir, FILE));
  return text === null ? null : text.trim();
}

async function children(directory: string): Promise<string[]> {
  const names = await readdir(directory).catch((error) =>
    error.code === "ENOTDIR" ? [] : Promise.reject(error)
  );
  return names.map((name) => join(directory, name));
}

/** Recovery copies the init fork over a relation. A table's is empty, and an index has content only with its table. */
async function isFilled(path: string): Promise<boolean> {
  const { size } = await Deno.stat(path + INIT_FORK);
  if (size === 0) return (await Deno.stat(path)).size > 0;
  if (size > MAX_PAGE_BYTES) return false;
  const empty = await Deno.readFile(path + INIT_FORK);
  const magic = new DataView(empty.buffer).getUint32(size - 8, true);
  if (magic !== SEQUENCE_MAGIC) return false;
  const page = await Deno.readFile(path);
  // A promotion may leave a page of zeros.
  return page.some((byte) => byte !== 0) &&
    page.some((byte, at) => at >= PAGE_HEADER_BYTES && byte !== empty[at]);
}

/** Lists the unlogged tables and sequences of a stopped server that a start in recovery would reset. */
async function listFilledUnlogged(
  { dataDir }: InstanceContext,
): Promise<string[]> {
  const below = async (paths: string[]): Promise<string[]> =>
    (await Promise.all(paths.map(children))).flat();
  const tablespaces = await below(await children(join(dataDir, "pg_tblspc")));
  const databases = await below([join(dataDir, "base"), ...tablespaces]);
  const filled: string[] = [];
  for (const file of await below(databases)) {
    if (!file.endsWith(INIT_FORK)) continue;
    const path = file.slice(0, -INIT_FORK.length);
    if (await isFilled(path)) filled.push(path.split("/").slice(-2).join("/"));
  }
  return filled;
}

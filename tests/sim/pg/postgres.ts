import { type Lsn, messageOf } from "../../../base/mod.ts";
import type { Postgres } from "../../../pg/agent/mod.ts";
import { roleName } from "../../../pg/cluster/mod.ts";
import {
  type DataState,
  hasCode,
  InstanceError,
  type OutsideView,
  type ServerObservation,
  terminationTimeout,
} from "../../../pg/instance/mod.ts";
import { chance, randomBetween } from "../raft/mod.ts";
import { checkDiscard, checkOpenHba, checkPromotion, checkStartAsPrimary, checkVersion } from "./checks_local.ts";
import { writeProbe } from "./commit.ts";
import { cloneSimData, initializeSimData, putArchivedWal, rewindSimData } from "./copies.ts";
import { unlockCatalog } from "./locks.ts";
import {
  BLOCKING_PARAMETER,
  countSimEvent,
  isCatalogLocked,
  isInState,
  isPostmasterAwake,
  isServerFull,
  type PgProcess,
  type PgSim,
  type SimPgNode,
  type SimWalStream,
} from "./node.ts";
import { endSimSession, scheduleInServer } from "./process.ts";
import type { Scheduler } from "./scheduler.ts";
import { killServer, promoteSimServer, reloadSimServer, shutDownSimServer, startSimServer } from "./server.ts";
import { endReceiver, endSender } from "./streaming.ts";
import { flushedBy, isPlaceholder } from "./waits.ts";
import { endAfter, hasCheckpoint, SEGMENT_BYTES, simWalEnd, timelineOf } from "./wal.ts";

/** The agent's port to PostgreSQL, over the model. Each call does what its namesake in pg/instance does. */

/** The longest that an observation takes on a busy machine, and on an idle one. */
export const SLOW_LOOK_MS = 300;
const LOOK_MS = 3;
/** How long a query waits for a lock. */
const LOCK_WAIT_MS = 100;
/** The timeout of a call that is given none. */
const TIMEOUT_MS = 5000;
const FREE_BYTES = 2 ** 34;

/** Stands for a call that no modelled cluster needs. */
export function notModelled(): never {
  throw new Error("This is not modelled");
}

/** Makes a call that has no effect in the model. */
function answering<T>(value: T): () => Promise<T> {
  return () => Promise.resolve(value);
}

/** Makes the port for one agent. */
export function modelPostgres(scheduler: Scheduler): Postgres {
  const { sim, node, agent } = scheduler;
  const { disk } = node;
  const server = new ServerModel(scheduler);
  const nothing = answering(undefined);
  return {
    async query(sql): Promise<never[]> {
      if (sql.includes("pg_wal_replay_resume")) await server.run((proc) => proc.isReplayPaused = false);
      return [];
    },
    lastErrors: answering("terminated by a signal"),
    onConnectionLost: () => {},
    close: nothing,
    keepClosed: nothing,
    fitRetention: nothing,
    start: ({ timeoutMs = TIMEOUT_MS, isWarm, isDone } = {}) => server.start(timeoutMs, isWarm, isDone),
    startAsPrimary: () => server.startAsPrimary(),
    stop: (mode) => server.stop(mode),
    requestReload: () => server.requestReload(),
    reload: () => server.reload(),
    reloadSettings: () => server.reload().then(() => null),
    promote: ({ timeoutMs, meanwhile }) => server.promote(timeoutMs, meanwhile),
    async promoteWithoutHotStandby({ timeline, timeoutMs }): Promise<void> {
      await server.stop("fast");
      await server.start(timeoutMs, true, () => node.proc?.isConsistent === true);
      await modelWal(scheduler).createFillerHistory(timeline);
      await server.promote(timeoutMs);
    },
    barrier: ({ timeoutMs, after }) => server.barrier(timeoutMs, after),
    writeRecord: () => server.run((proc) => ({ lsn: writeProbe(sim, node, requirePrimary(proc)) })),
    async isListPublished({ timeoutMs }): Promise<boolean> {
      await server.checkpoint(timeoutMs);
      await server.checkpoint(timeoutMs);
      return await server.ask((proc) => proc.list.required > 0);
    },
    isCommitWaiting: () =>
      server.run((proc) => {
        requireIds(sim);
        writeProbe(sim, node, requirePrimary(proc));
        return proc.isListDefined && isPlaceholder(proc.list);
      }),
    checkpoint: ({ timeoutMs }) => server.checkpoint(timeoutMs),
    ensureCheckpoint: async ({ timeoutMs }) => {
      if (!await server.ask(() => hasCheckpoint(disk.wal))) await server.checkpoint(timeoutMs);
    },
    serverLog: { rotate: answering(false) },
    data: modelData(scheduler),
    wal: modelWal(scheduler),
    processes: {
      postmaster: () =>
        Promise.resolve(node.proc?.hasPostmaster ? { pid: node.proc.life, startTime: "", isForeign: false } : null),
      ping: (timeoutMs) => server.ping(timeoutMs),
      cpuWaitMs: () => 0,
      isOccupied: () => node.proc !== null,
      killOrphans: () =>
        scheduler.after([0.5, 10], () => {
          if (!node.proc?.hasPostmaster) killServer(sim, node);
        }),
      signal: () => {},
      escalateShutdown: () => Promise.resolve(),
      waitForExit: (pid) =>
        new Promise((resolve) => {
          if (node.proc?.life !== pid || !node.proc.hasPostmaster) return resolve(false);
          node.proc.exitListeners.push(() => scheduler.clock.after(0.1, () => resolve(true)));
        }),
      startGuard: (guard) =>
        scheduler.act([1, 5], () => {
          node.guard = guard;
          agent.guards.add(guard);
          return { release: () => scheduler.act([0.1, 1], () => void agent.guards.delete(guard)) };
        }),
    },
    files: modelFiles(scheduler),
    status: {
      observe: ({ timeoutMs }) => server.observe(timeoutMs),
      viewFromOutside: (pid) => scheduler.after([0.1, 1], () => viewFromOutside(node, pid)),
      probe: ({ timeoutMs }) => server.probe(timeoutMs),
      loginRefusal: null,
      findSystemError: () => server.findSystemError(),
      findRulesFault: answering(null),
      viewConfiguration: answering({ pendingRestart: [], pendingPrimary: [], fault: null }),
      settingsBelowPrimary: answering([]),
    },
    sessions: modelSessions(scheduler, server),
    slots: {
      setSlots: (wanted) => server.run(() => void (node.slots = [...wanted])),
      advanceSlots: answering(undefined),
      dropSlot: notModelled,
    },
    logins: {
      resetLoginCheckRole: answering(""),
      listForIdent: answering([]),
      checkLogin: () => server.ask(() => ({ kind: isServerFull(node) ? "full" : "ok" })),
      setReplicationRoles: (wanted) =>
        server.run((proc) => {
          if (proc.mode === "primary") {
            requireIds(sim);
            disk.roles = wanted;
          }
          endSenders(proc, ({ standby }) => !wanted.has(roleName(standby.id)));
          return [];
        }),
    },
    bootstrap: {
      initialize: () => scheduler.act([50, 400], () => initializeSimData(sim, node)),
      adopt: () => scheduler.act([50, 400], () => {}),
    },
    rejoin: {
      clone: (options) => cloneSimData(scheduler, options),
      rewind: (options) => rewindSimData(scheduler, options),
    },
  };
}

function modelData(scheduler: Scheduler): Postgres["data"] {
  const { sim, node } = scheduler;
  const { disk } = node;
  return {
    whyNotMounted: () => Promise.resolve(null),
    inspect: () => scheduler.after([0.1, 1], () => inspect(node)),
    readMark: () => Promise.resolve(disk.mark),
    writeMark: (mark) => scheduler.act([0.2, 4], () => void (disk.mark = mark)),
    freeSpace: () => Promise.resolve({ freeBytes: sim.world.nowMs < node.diskFullUntilMs ? 0 : FREE_BYTES }),
    listNonEmptyUnlogged: answering([]),
    dropOld: answering(undefined),
    requireDiscardable: () => Promise.resolve(),
    clearLeftovers: answering(undefined),
    clearStaging: answering(undefined),
    recycle: () =>
      scheduler.act([1, 5], () => {
        checkDiscard(sim, node, "deletes");
        disk.wiped.push({ wal: disk.wal, atMs: sim.world.nowMs });
        Object.assign(disk, { kind: "empty", wal: { records: [], tail: 0, history: [] }, shutdownLsn: null });
      }),
    moveAside: (suffix) =>
      scheduler.act([1, 5], () => {
        disk.kind = "empty";
        disk.wal = { records: [], tail: 0, history: [] };
        return suffix;
      }),
  };
}

function modelFiles(scheduler: Scheduler): Postgres["files"] {
  const { disk } = scheduler.node;
  return {
    render: ({ upstream, hba, synchronousStandbyNames }) =>
      scheduler.act([0.2, 2], () => {
        const former = JSON.stringify([disk.conninfo, disk.hbaOpen, disk.syncList]);
        disk.conninfo = upstream && { upstream: upstream.port, name: upstream.applicationName };
        if (hba === "open") checkOpenHba(scheduler.sim, scheduler.node);
        disk.hbaOpen = hba === "open";
        disk.syncList = synchronousStandbyNames;
        if (scheduler.node.proc) scheduler.node.proc.hasDrift = false;
        return former !== JSON.stringify([disk.conninfo, disk.hbaOpen, disk.syncList]);
      }),
    configure(parameters): Promise<boolean> {
      const blocksStandbys = parameters.has(BLOCKING_PARAMETER);
      if (blocksStandbys === disk.blocksStandbys) return Promise.resolve(false);
      return scheduler.act([0.2, 2], () => {
        disk.blocksStandbys = blocksStandbys;
        return true;
      });
    },
    disableFatalAlterations: () => Promise.resolve(false),
    settingsToLower: answering([]),
    wantRules: () => {},
    validateWantedRules: answering(null),
    acceptedRules: null,
  };
}

function modelWal(scheduler: Scheduler): Postgres["wal"] {
  const { sim, node } = scheduler;
  const { disk } = node;
  return {
    newestTimeline: () => Promise.resolve(disk.emptyTimeline || timelineOf(disk.wal)),
    createFillerHistory: (target) =>
      scheduler.act([0.2, 2], () => {
        if (target <= timelineOf(disk.wal)) {
          throw new InstanceError("bad_setting", `Timeline ${target} cannot be next`);
        }
        disk.knownTimeline = target - 1;
      }),
    history(timeline): ReturnType<Postgres["wal"]["history"]> {
      const { history } = disk.wal;
      const at = history.findIndex((one) => one.timeline === timeline);
      const [parent, start] = [history[at - 1], history[at]];
      return Promise.resolve(parent && start ? { parent: parent.timeline, switchLsn: start.lsn } : null);
    },
    timelineAt: (lsn) => Promise.resolve(disk.wal.history.findLast((one) => one.lsn < lsn)?.timeline ?? null),
    oldestWalLsn: () => Promise.resolve(disk.oldestLsn),
    findWalEnd: () =>
      scheduler.after([0.1, 1], () => {
        if (disk.kind === "empty") return null;
        const lsn = simWalEnd(disk.wal);
        return sim.world.nowMs < node.readingWalUntilMs || chance(sim.world, 0.05)
          ? "reading"
          : { lsn, timeline: disk.emptyTimeline || timelineOf(disk.wal), isShort: lsn < disk.consistentLsn };
      }),
    undoPromotion: (timeline) =>
      scheduler.act([0.2, 2], () => {
        if (disk.emptyTimeline !== timeline) return false;
        disk.emptyTimeline = 0;
        return true;
      }),
    removeUnfinishedFork: () => Promise.resolve(),
    countDiscardedWal: answering(null),
    putWalFile: (file) => scheduler.act([0.2, 4], () => putArchivedWal(sim, node, file)),
  };
}

function modelSessions(scheduler: Scheduler, server: ServerModel): Postgres["sessions"] {
  const { sim, node } = scheduler;
  return {
    endSessions: () => server.run(endSessions).then(() => 0),
    async closeBySignals({ timeoutMs }): Promise<number> {
      await server.signalReload(timeoutMs);
      return await scheduler.act([0.5, 3], () => {
        const proc = requireServer(node);
        endSessions(proc);
        for (const stream of [...proc.senders]) endSender(stream);
        unlockCatalog(sim, node);
        return 0;
      });
    },
    terminateReplayBlockers: () =>
      scheduler.act([0.5, 3], () => {
        const proc = requireServer(node);
        const count = proc.isReplayBlocked ? 1 : 0;
        proc.isReplayBlocked = false;
        return count;
      }),
    terminateWalSenders: (names) => server.run((proc) => endSenders(proc, ({ name }) => names.includes(name))),
    async stopReceiving({ timeoutMs }): Promise<void> {
      await server.signalReload(timeoutMs);
      if (!await scheduler.until(timeoutMs, () => !node.proc?.receiver)) {
        throw terminationTimeout("The walreceiver", timeoutMs);
      }
    },
    terminateReceiver(): boolean {
      const receiver = node.proc?.receiver;
      if (receiver) endReceiver(sim, receiver);
      return Boolean(receiver);
    },
  };
}

/** The calls that take several actions, or need a connection. */
class ServerModel {
  readonly #scheduler: Scheduler;
  readonly #sim: PgSim;
  readonly #node: SimPgNode;
  /** The server to which the agent has a connection. That works even while the postmaster is frozen. */
  #connected: PgProcess | null = null;

  constructor(scheduler: Scheduler) {
    this.#scheduler = scheduler;
    this.#sim = scheduler.sim;
    this.#node = scheduler.node;
  }

  /** Returns the server once it can run a query, or fails as a connection does. */
  async #connect(timeoutMs: number): Promise<PgProcess> {
    const node = this.#node;
    const proc = requireServer(node);
    if (this.#connected !== proc) await this.#ping(proc, timeoutMs);
    if (proc.mode === "starting" || proc.isStopping) {
      throw new InstanceError("query_failed", "The database system is starting up or shutting down", "57P03");
    }
    if (this.#connected !== proc && isInState(this.#sim, "superuser locked out")) {
      throw new InstanceError("query_failed", "The role is not permitted to log in", "28000");
    }
    if (isCatalogLocked(node) && !await this.#until(proc, LOCK_WAIT_MS, () => !isCatalogLocked(node))) {
      throw new InstanceError("locked", "A catalog is locked");
    }
    return this.#connected = proc;
  }

  async #ping(proc: PgProcess, timeoutMs: number): Promise<void> {
    if (await this.#until(proc, timeoutMs, () => isPostmasterAwake(this.#sim, this.#node))) return;
    throw new InstanceError("timeout", "The postmaster does not answer");
  }

  async ping(timeoutMs: number): ReturnType<Postgres["processes"]["ping"]> {
    try {
      await this.#ping(requireServer(this.#node), timeoutMs);
      return "answered";
    } catch (error) {
      return hasCode(error, "timeout") ? "silent" : "refused";
    }
  }

  /** Returns whether a condition came true in time. Fails if the server ends. */
  async #until(proc: PgProcess, timeoutMs: number, holds: () => boolean): Promise<boolean> {
    const isHeld = await this.#scheduler.until(timeoutMs, () => !proc.hasPostmaster || holds());
    requireAlive(proc);
    return isHeld;
  }

  /** Runs a query that only reads. */
  async ask<T>(read: (proc: PgProcess) => T, timeoutMs = TIMEOUT_MS): Promise<T> {
    const proc = await this.#connect(timeoutMs);
    return await this.#scheduler.after([0.1, 0.5], () => read(requireAlive(proc)));
  }

  /** Runs a statement that changes something. */
  async run<T>(change: (proc: PgProcess) => T, timeoutMs = TIMEOUT_MS): Promise<T> {
    const proc = await this.#connect(timeoutMs);
    return await this.#scheduler.act([0.5, 5], () => change(requireAlive(proc)));
  }

  /** The result is already old when the agent gets it. */
  async observe(timeoutMs: number): Promise<ServerObservation> {
    const seen = await this.ask((proc) => observe(this.#sim, this.#node, proc), timeoutMs);
    return await this.#scheduler.after([0.1, chance(this.#sim.world, 0.05) ? SLOW_LOOK_MS : LOOK_MS], () => seen);
  }

  findSystemError(): ReturnType<Postgres["status"]["findSystemError"]> {
    const isFull = this.#sim.world.nowMs < this.#node.diskFullUntilMs;
    return Promise.resolve(isFull ? { reason: "disk_full", detail: "No space left on device" } : null);
  }

  async probe(timeoutMs: number): ReturnType<Postgres["status"]["probe"]> {
    const [sim, node] = [this.#sim, this.#node];
    const { world } = sim;
    try {
      const proc = requireServer(node);
      const isAwake = (): boolean => isPostmasterAwake(sim, node) && world.nowMs >= node.diskHungUntilMs;
      if (!await this.#until(proc, timeoutMs, isAwake)) return { kind: "hung", why: "The probe hangs" };
      if (world.nowMs < node.diskFullUntilMs) return { kind: "alive", why: "No space left on device" };
      return { kind: "ok", lsn: await this.ask((proc) => writeProbe(sim, node, requirePrimary(proc))), tookMs: 1 };
    } catch (error) {
      const kind = hasCode(error, "locked") ? "locked" : hasCode(error, "no_connection") ? "gone" : "alive";
      return { kind, why: messageOf(error) };
    }
  }

  #prepareStart(): void {
    const { disk, proc } = this.#node;
    if (disk.kind === "empty" || disk.marker) {
      throw new InstanceError("unreadable_data", "There is no data to start on");
    }
    if (proc) throw new InstanceError("not_stopped", "Processes are left");
    if (disk.isCorrupt || this.#sim.world.nowMs < this.#node.startsFailUntilMs) {
      countSimEvent(this.#sim, "failed starts");
      throw new InstanceError("start_failed", "PostgreSQL could not open a file");
    }
    checkVersion(this.#sim, this.#node);
    // Fillers must not be there when a standby starts (R17).
    disk.knownTimeline = timelineOf(disk.wal);
  }

  async start(timeoutMs: number, isWarm?: boolean, isDone?: () => boolean): Promise<void> {
    const { spawnDelayMs } = this.#node;
    const proc = await this.#scheduler.act([1 + spawnDelayMs, 3 + spawnDelayMs], () => {
      this.#prepareStart();
      return startSimServer(this.#sim, this.#node, isWarm);
    });
    if (
      !await this.#scheduler.until(
        timeoutMs,
        () => !proc.hasPostmaster || proc.mode !== "starting" || isDone?.() === true,
      )
    ) {
      throw new InstanceError("timeout", "PostgreSQL has not answered yet");
    }
    if (!proc.hasPostmaster) throw new InstanceError("start_failed", "PostgreSQL ended while it started");
  }

  async startAsPrimary(): Promise<void> {
    const [sim, node] = [this.#sim, this.#node];
    await this.#scheduler.act([1, 60], () => {
      this.#prepareStart();
      const { epoch } = node.saved;
      checkStartAsPrimary(sim, node, epoch);
      Object.assign(startSimServer(sim, node), { mode: "primary", epoch });
      countSimEvent(sim, "starts without recovery");
    });
    await this.#scheduler.act([1, 60], () => {});
  }

  /** Ends PostgreSQL with all of its processes (R23). Once asked, it ends even if the agent dies. */
  async stop(mode: "fast" | "immediate"): Promise<void> {
    const [sim, node] = [this.#sim, this.#node];
    const proc = await this.#scheduler.act([0.5, 3], () => {
      const { proc } = node;
      if (proc && mode === "fast" && isPostmasterAwake(sim, node)) shutDownSimServer(sim, node, proc);
      else killServer(sim, node);
      return proc;
    });
    await this.#scheduler.until(Infinity, () => !proc?.hasPostmaster);
    await this.#scheduler.act([1, 10], () => {
      if (node.proc === proc) killServer(sim, node);
    });
  }

  /** Signals a reload, and resolves when the postmaster has read its files. */
  async signalReload(timeoutMs: number): Promise<void> {
    let isLoaded = false;
    const proc = await this.#signal(() => isLoaded = true);
    if (await this.#until(proc, timeoutMs, () => isLoaded)) return;
    throw new InstanceError("timeout", "PostgreSQL did not read its files again");
  }

  #signal(onLoaded?: () => void): Promise<PgProcess> {
    return this.#scheduler.act([0.1, 1], () => {
      const proc = requireServer(this.#node);
      reloadSimServer(this.#sim, this.#node, onLoaded);
      return proc;
    });
  }

  async requestReload(): Promise<void> {
    await this.#signal();
  }

  async reload(): Promise<void> {
    // The signal goes out even if no query can confirm it.
    await this.#connect(TIMEOUT_MS).finally(() => this.signalReload(TIMEOUT_MS));
  }

  async promote(timeoutMs: number, meanwhile?: () => Promise<void>): Promise<void> {
    const [sim, node] = [this.#sim, this.#node];
    const proc = await this.#scheduler.act([0.5, 2], () => {
      const proc = requireServer(node);
      const { epoch } = node.saved;
      if (proc.mode === "primary" || proc.promoting) return proc;
      checkPromotion(node, epoch);
      proc.promoting = true;
      // Once requested, the promotion completes even if the agent dies.
      const frozenMs = Math.max(0, proc.postmasterFrozenUntilMs - sim.world.nowMs);
      scheduleInServer(sim, node, proc, frozenMs + randomBetween(sim.world, 5, 80), () => {
        node.disk.emptyTimeline = Math.max(timelineOf(node.disk.wal), node.disk.knownTimeline) + 1;
        scheduleInServer(sim, node, proc, randomBetween(sim.world, 1, 20), () => {
          if (!proc.isWarm && isInState(sim, "prepared locks")) killServer(sim, node);
          else promoteSimServer(sim, node, proc, epoch);
        });
      });
      return proc;
    });
    const [isPrimary] = await Promise.all([this.#until(proc, timeoutMs, () => proc.mode === "primary"), meanwhile?.()]);
    if (!isPrimary) throw new InstanceError("timeout", "PostgreSQL was not promoted in time");
    await this.#scheduler.act([0, 30], () => {});
  }

  /** A synchronous commit. Like a client's, it does not wait before the checkpointer has published the list (T8). */
  async barrier(timeoutMs: number, after: Promise<void> | undefined): Promise<{ readonly lsn: Lsn }> {
    const [sim, node] = [this.#sim, this.#node];
    const proc = await this.#connect(timeoutMs);
    await after;
    requireIds(sim);
    const lsn = await this.run((proc) => writeProbe(sim, node, requirePrimary(proc)), timeoutMs);
    const isReleased = (): boolean => flushedBy(proc, proc.list.names, lsn) >= proc.list.required;
    if (!proc.isListDefined || await this.#until(proc, timeoutMs, isReleased)) return { lsn };
    throw new InstanceError("timeout", "The commit still waits");
  }

  async checkpoint(timeoutMs: number): Promise<void> {
    const [sim, node] = [this.#sim, this.#node];
    const proc = await this.#connect(TIMEOUT_MS);
    if (!await this.#until(proc, timeoutMs, () => sim.world.nowMs >= proc.checkpointerStalledUntilMs)) {
      throw new InstanceError("timeout", "The checkpoint has not ended");
    }
    await this.#scheduler.after([2, 300], () => {
      if (proc.isStopping) throw new InstanceError("no_connection", "PostgreSQL is shutting down");
      writeProbe(sim, node, requirePrimary(requireAlive(proc)), "checkpoint");
    });
  }
}

function requireAlive(proc: PgProcess | null): PgProcess {
  if (proc?.hasPostmaster) return proc;
  throw new InstanceError("no_connection", "PostgreSQL does not run");
}

function requireServer({ proc }: SimPgNode): PgProcess {
  return requireAlive(proc);
}

function requirePrimary(proc: PgProcess): PgProcess {
  if (proc.mode === "primary" && !proc.isStopping) return proc;
  throw new InstanceError("query_failed", "PostgreSQL takes no writes");
}

function requireIds(sim: PgSim): void {
  if (isInState(sim, "wraparound")) throw new InstanceError("query_failed", "No transaction ID is left", "54000");
}

function endSessions(proc: PgProcess): void {
  // A commit still waits after its client has left (T3).
  for (const session of [...proc.sessions, ...proc.waiters.map(({ session }) => session)]) endSimSession(proc, session);
  proc.isReplayBlocked = false;
}

function endSenders(proc: PgProcess, matches: (stream: SimWalStream) => boolean): void {
  for (const stream of [...proc.senders].filter(matches)) endSender(stream);
}

function inspect({ disk, programs }: SimPgNode): DataState {
  if (disk.kind === "empty") return { kind: "empty" };
  if (disk.marker) return { kind: "unusable", cause: "half_rewound", reason: "A rewind did not finish" };
  if (disk.major !== programs) return { kind: "unusable", cause: "other_version", reason: "It is of another version" };
  return {
    kind: "present",
    major: disk.major,
    systemId: disk.systemId,
    controlState: disk.shutdownLsn === null ? "in archive recovery" : "shut down",
    timeline: timelineOf(disk.wal),
    checkpointLsn: disk.shutdownLsn ?? disk.restartLsn ?? 0,
    redoLsn: disk.shutdownLsn ?? 0,
    minRecoveryLsn: disk.consistentLsn,
    minRecoveryTimeline: 0,
    segmentBytes: SEGMENT_BYTES,
    hasChecksums: true,
    walLogHints: true,
  };
}

function isReplayBlocked({ disk }: SimPgNode, proc: PgProcess): boolean {
  return proc.isReplayBlocked && proc.replayed < disk.wal.records.length;
}

function observe({ world }: PgSim, node: SimPgNode, proc: PgProcess): ServerObservation {
  const { wal, roles, systemId } = node.disk;
  const inRecovery = proc.mode !== "primary";
  const timeline = timelineOf(wal);
  const senders = [...proc.senders];
  return {
    inRecovery,
    timeline,
    receiveLsn: proc.receivedLsn,
    replayLsn: endAfter(wal, proc.replayed),
    flushLsn: inRecovery ? null : simWalEnd(wal),
    receiver: proc.receiver && {
      pid: proc.receiver.pid,
      status: proc.receiver.senderEnded ? "stopping" : "streaming",
      lastMessageAt: String(proc.heardAtMs),
      heardAgoMs: (world.nowMs - proc.heardAtMs) * node.clockRate,
      receivedTli: timeline,
    },
    startupWaits: false,
    startupPid: null,
    isReplayBlocked: isReplayBlocked(node, proc),
    replayPaused: inRecovery && proc.isReplayPaused,
    replication: senders.map(({ name, flushLsn }) => ({ name, state: "streaming", flushLsn, replayLsn: null, pid: 0 })),
    replicationRoles: roles,
    replicationUsers: senders.map(({ standby }) => roleName(standby.id)),
    sessions: proc.sessions.size,
    syncWaiters: proc.waiters.length,
    unsafeSubscriptions: [],
    settings: new Map([["primary_conninfo", proc.conninfo?.name ?? ""]]),
    drift: proc.hasDrift ? [{ name: "hot_standby_feedback", expected: "on", actual: "off" }] : [],
    systemId,
    version: `${node.disk.major}.10`,
    loadedAt: "",
    slots: node.slots,
    idleSlots: [],
    failoverSlots: [],
    slotReaderPids: [],
    consumerPids: [],
    slotSyncPid: null,
  };
}

/** The titles of the processes show replay only to the segment (R37). */
function viewFromOutside(node: SimPgNode, pid: number): OutsideView | null {
  const { proc, disk: { wal } } = node;
  if (proc?.life !== pid) return null;
  const startLsn = Math.floor(endAfter(wal, proc.replayed) / SEGMENT_BYTES) * SEGMENT_BYTES;
  return {
    state: proc.isStopping ? "stopping" : proc.mode === "starting" && proc.isWarm ? "warm" : proc.mode,
    isInStandbyMode: proc.isConsistent && proc.mode !== "primary",
    receiver: proc.receiver &&
      { pid: proc.receiver.pid, flushLsn: proc.receiver.senderEnded ? null : simWalEnd(wal) + wal.tail },
    replaying: proc.mode === "primary" ? null : { startLsn, endLsn: startLsn + SEGMENT_BYTES },
    isReplayBlocked: isReplayBlocked(node, proc),
    timeline: timelineOf(wal),
  };
}

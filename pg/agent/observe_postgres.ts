import type { Lsn } from "../../base/mod.ts";
import {
  copyOfName,
  currentPrimary,
  isSlotName,
  type MemberId,
  newestGrant,
  stallTimeoutMs,
} from "../cluster/mod.ts";
import {
  InstanceError,
  isHotStandbyOffError,
  type OutsideView,
  type Postmaster,
  type ServerObservation,
  type SlotObservation,
} from "../instance/mod.ts";
import type {
  Logins,
  PrimaryServer,
  ServerView,
  WalEnd,
} from "../policy/mod.ts";
import { watchPostmasterExit, type WithPostmaster } from "./job_runner.ts";
import { OBSERVE_TIMEOUT_MS } from "./latest_view.ts";
import type { WithLowering } from "./lower_limits.ts";
import {
  observeStandby,
  observeStandbyFromOutside,
  readWalEnd,
  type WithReplay,
} from "./observe_standby.ts";
import { noteProbeAcknowledged, type WithProbe } from "./probing.ts";
import { recordDrift } from "./server_files.ts";
import { noteValue, type Since } from "./timing.ts";

/** The interval between checks for the oldest local WAL. */
const OLDEST_WAL_INTERVAL_MS = 2000;
const UNKNOWN_OLDEST_WAL = { lsn: null, checkedAtMs: -Infinity };
const NO_LOGICAL_SLOTS = {
  failoverSlots: [],
  slotReaderPids: [],
  slotSyncPid: null,
};

/** What the agent remembers of the running server between observations. */
export interface WithPostgres
  extends WithLowering, WithPostmaster, WithProbe, WithReplay {
  readonly postgres: {
    slots: readonly string[];
    idleSlots: readonly string[];
    logical: Omit<SlotObservation, "slots" | "idleSlots">;
    /** The replication roles that may log in, and those that are connected. */
    logins: Logins;
    hungSinceMs: number | null;
    /** Since when each member has not streamed from this primary, or has not moved although it is behind. */
    readonly waits: Map<MemberId, Since<Lsn | null>>;
    unsafeSubscriptions: ServerObservation["unsafeSubscriptions"];
    /** Whether somebody else has shut down the primary. */
    isShutDownByHand: boolean;
    /** The oldest LSN of contiguous local WAL. */
    oldestWal: { readonly lsn: Lsn | null; readonly checkedAtMs: number };
    /** When the server last read its configuration files, by its own clock. */
    loadedAt: string;
    /** The version of the server that answered last; null before the first answer. */
    version: string | null;
  };
}

/** Creates `agent.postgres`. */
export function createPostgresPart(): WithPostgres["postgres"] {
  return {
    slots: [],
    idleSlots: [],
    logical: NO_LOGICAL_SLOTS,
    logins: { roles: new Map(), users: [] },
    hungSinceMs: null,
    waits: new Map(),
    unsafeSubscriptions: [],
    isShutDownByHand: false,
    oldestWal: UNKNOWN_OLDEST_WAL,
    loadedAt: "",
    version: null,
  };
}

/** Classifies the local PostgreSQL: by a query if it answers one, and else by its files and processes (R37). */
export async function observePostgres(
  agent: WithPostgres,
): Promise<ServerView> {
  const { instance } = agent.options;
  const { postgres } = agent;
  const postmaster = await instance.postmaster();
  if (!postmaster) {
    postgres.hungSinceMs = null;
    if (await instance.isOccupied()) return { kind: "leftovers" };
    await noteShutdown(agent);
    return { kind: "stopped", ...await endOfIdleServer(agent, 0) };
  }
  // A refused connection would only fill the log of a server that is in recovery.
  if (
    agent.observed.view?.server.kind === "starting" && !postmaster.isForeign
  ) {
    const outside = await instance.viewFromOutside(postmaster.pid);
    if (outside?.state === "starting" && outside.replaying) {
      return await startingServer(agent, postmaster.pid, outside);
    }
  }
  let seen: ServerObservation;
  try {
    seen = await instance.observe({ timeoutMs: OBSERVE_TIMEOUT_MS });
  } catch (error) {
    return await observeUnanswering(agent, postmaster, error);
  }
  postgres.hungSinceMs = null;
  postgres.isShutDownByHand = false;
  watchPostmasterExit(agent, postmaster.pid);
  noteLoaded(agent, seen);
  postgres.version = seen.version;
  postgres.slots = seen.slots.filter(isSlotName).toSorted();
  postgres.idleSlots = seen.idleSlots;
  postgres.logical = seen;
  postgres.unsafeSubscriptions = seen.unsafeSubscriptions;
  postgres.logins = {
    roles: seen.replicationRoles,
    users: seen.replicationUsers,
  };
  const lsn = seen.flushLsn ?? seen.replayLsn ?? 0;
  recordDrift(agent, seen.drift, lsn);
  await noteOldestWal(agent, lsn);
  return seen.inRecovery
    ? await observeStandby(agent, postmaster.pid, seen)
    : primaryOf(agent, seen);
}

/** SQLSTATE cannot_connect_now: the server starts, stops or has crashed. */
const CANNOT_CONNECT_NOW = "57P03";

async function observeUnanswering(
  agent: WithPostgres,
  { pid, isForeign }: Postmaster,
  error: unknown,
): Promise<ServerView> {
  const { postgres, options: { instance, clock, ports } } = agent;
  if (isForeign) {
    // The server is a closed standby, useless until pgraft restarts it (R25).
    const detail =
      "PostgreSQL was started with another port or socket than [postgresql] has, so the agent cannot connect";
    return { kind: "hung", detail };
  }
  if (isHotStandbyOffError(error) && !agent.lowering.isRunning) {
    const detail =
      "A promotion was interrupted, and PostgreSQL accepts no connections";
    return { kind: "hung", detail };
  }
  if (!(error instanceof InstanceError)) throw error;
  const outside = await instance.viewFromOutside(pid);
  if (outside?.state === "starting") {
    return await startingServer(agent, pid, outside);
  }
  if (outside?.state === "stopping" && isOpenPrimary(agent)) {
    postgres.isShutDownByHand = true;
  }
  // The queue of a frozen postmaster fills up, and then connections fail too.
  const isRefused = error.sqlState === CANNOT_CONNECT_NOW ||
    error.code === "no_connection" && agent.probe.failing === null;
  if (!outside || outside.state === "stopping" || isRefused) {
    return { kind: "starting" };
  }
  watchPostmasterExit(agent, pid);
  if (outside.state === "primary") {
    return await blindPrimary(agent, error.message);
  }
  const nowMs = clock.nowMs();
  postgres.hungSinceMs = error.code === "timeout"
    ? postgres.hungSinceMs ?? nowMs - OBSERVE_TIMEOUT_MS
    : null;
  const silentMs = Math.round(nowMs - (postgres.hungSinceMs ?? nowMs));
  // While a primary is open, a standby's crash recovery would cost more than waiting (R9).
  const state = ports.state();
  const limitMs = (state.phase.kind === "open" ? 2 : 1) * stallTimeoutMs(state);
  return silentMs < limitMs
    ? await observeStandbyFromOutside(agent, pid, outside, error.message)
    : {
      kind: "hung",
      detail: `PostgreSQL has not answered for ${silentMs} ms`,
    };
}

function isOpenPrimary({ observed: { view }, files }: WithPostgres): boolean {
  return view?.server.kind === "primary" && files.rendered.hba === "open";
}

/** A quick shutdown may begin and end between two observations. */
async function noteShutdown(agent: WithPostgres): Promise<void> {
  if (!isOpenPrimary(agent)) return;
  const data = await agent.options.instance.inspect();
  agent.postgres.isShutDownByHand = data.kind === "present" &&
    data.controlState === "shut down";
}

async function startingServer(
  agent: WithPostgres,
  postmaster: number,
  { replaying, receiver }: OutsideView,
): Promise<ServerView> {
  return {
    kind: "starting",
    receiver: receiver !== null,
    ...replaying && { replayLsn: replaying.startLsn },
    ...await endOfIdleServer(agent, postmaster),
  };
}

/** The end of WAL of a server that is stopped or starts, where a decision may need it. */
async function endOfIdleServer(
  agent: WithPostgres,
  postmaster: number,
): Promise<{ readonly end?: WalEnd }> {
  const { durable: { saved }, jobs, observed: { view }, options } = agent;
  const state = options.ports.state();
  // The report of a primary's death must not wait for this.
  const hasJustFailed = currentPrimary(state)?.id === options.id &&
    newestGrant(state)?.promoted;
  const isWanted = jobs.running === null && saved.incarnation !== null &&
    view?.data.kind === "present" && !hasJustFailed;
  const end = isWanted ? await readWalEnd(agent, postmaster, null) : null;
  return end ? { end } : {};
}

/** A primary that answers no query is alive until its write probe says otherwise (R9). */
async function blindPrimary(
  agent: WithPostgres,
  unanswered: string,
): Promise<PrimaryServer> {
  const { observed: { view }, probe, options: { instance } } = agent;
  const last = view?.server.kind === "primary" ? view.server : {
    flushLsn: 0,
    timeline: await instance.newestTimeline(),
    sessions: 0,
    standbys: [],
    absent: [],
    syncWaiters: 0,
    confirmedLsn: 0,
  };
  const sessions = agent.files.rendered.hba === "closed" ? 0 : last.sessions;
  return {
    ...last,
    kind: "primary",
    sessions,
    unanswered,
    failing: probe.failing,
  };
}

/** The oldest LSN only grows, so a cached value never causes a needless clone. */
async function noteOldestWal(
  { postgres, options: { instance, clock } }: WithPostgres,
  lsn: Lsn,
): Promise<void> {
  const checkedAtMs = clock.nowMs();
  if (checkedAtMs - postgres.oldestWal.checkedAtMs < OLDEST_WAL_INTERVAL_MS) {
    return;
  }
  postgres.oldestWal = { lsn: await instance.oldestLog(lsn), checkedAtMs };
}

/** Detects a reload, which makes ALTER SYSTEM changes effective. */
function noteLoaded(
  { postgres, options }: WithPostgres,
  { loadedAt }: ServerObservation,
): void {
  if (postgres.loadedAt === loadedAt) return;
  postgres.loadedAt = loadedAt;
  options.ports.configurationLoaded();
}

function primaryOf(
  agent: WithPostgres,
  seen: ServerObservation,
): PrimaryServer {
  const { postgres, options, durable: { saved } } = agent;
  const nowMs = options.clock.nowMs();
  const flushLsn = seen.flushLsn ?? 0;
  const connected = seen.replication.flatMap(({ name, state, flushLsn }) => {
    const named = copyOfName(name);
    return named?.epoch === saved.epoch
      ? [{
        copy: named.copy,
        streaming: state === "streaming",
        flushLsn: flushLsn ?? 0,
      }]
      : [];
  });
  const absent: { id: number; ms: number }[] = [];
  for (const id of options.ports.state().members.keys()) {
    const own = connected.find((one) => one.copy.id === id && one.streaming);
    if (id === options.id || own && own.flushLsn >= flushLsn) {
      postgres.waits.delete(id);
      continue;
    }
    // A machine that has lost power keeps its walsender until that times out (R6).
    const at = own?.flushLsn ?? null;
    const wait = noteValue(
      postgres.waits.get(id) ?? { value: at, sinceMs: nowMs },
      at,
      nowMs,
    );
    postgres.waits.set(id, wait);
    const ms = nowMs - wait.sinceMs;
    if (!own || ms >= options.electionTimeoutMs) absent.push({ id, ms });
  }
  const standbys = connected.map((one) =>
    absent.some(({ id }) => id === one.copy.id)
      ? { ...one, streaming: false }
      : one
  );
  return {
    kind: "primary",
    flushLsn,
    timeline: seen.timeline,
    sessions: seen.sessions,
    standbys,
    absent,
    syncWaiters: seen.syncWaiters,
    confirmedLsn: noteProbeAcknowledged(agent, standbys),
    unanswered: null,
    failing: agent.probe.failing,
  };
}

/** Records the slots that a step has set. */
export function recordSlots(
  { postgres }: WithPostgres,
  slots: readonly string[],
): void {
  postgres.slots = slots;
  postgres.idleSlots = postgres.idleSlots.filter((one) => slots.includes(one));
}

/** Records the replication roles that a step has set. */
export function recordLogins({ postgres }: WithPostgres, logins: Logins): void {
  postgres.logins = logins;
}

/** Forgets the observations of a stopped server. */
export function forgetPostgres({ postgres }: WithPostgres): void {
  postgres.slots = [];
  postgres.logical = NO_LOGICAL_SLOTS;
  postgres.hungSinceMs = null;
  postgres.isShutDownByHand = false;
  postgres.waits.clear();
  postgres.oldestWal = UNKNOWN_OLDEST_WAL;
}

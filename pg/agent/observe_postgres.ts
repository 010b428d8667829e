import {
  copyOfName,
  isSlotName,
  type Lsn,
  type MemberId,
} from "../cluster/mod.ts";
import {
  InstanceError,
  isHotStandbyOffError,
  type ServerObservation,
  type SlotObservation,
} from "../instance/mod.ts";
import type {
  Logins,
  PrimaryServer,
  ServerView,
  StandbyView,
} from "../policy/mod.ts";
import { OBSERVE_TIMEOUT_MS } from "./latest_view.ts";
import type { WithLowering } from "./lower_limits.ts";
import { observeStandby, type WithReplay } from "./observe_standby.ts";
import { watchPostmasterExit, type WithPostmaster } from "./orphans.ts";
import { STARVED_SERVER_MS, type WithProbe } from "./probing.ts";
import { recordDrift } from "./server_files.ts";

/** How long PostgreSQL may be unresponsive before it counts as hung. */
const HUNG_MS = 1500;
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
    /** Since when each member has not streamed from this primary. */
    readonly absentSinceMs: Map<MemberId, number>;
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
    absentSinceMs: new Map(),
    oldestWal: UNKNOWN_OLDEST_WAL,
    loadedAt: "",
    version: null,
  };
}

/** Queries the local PostgreSQL and classifies its state. */
export async function observePostgres(
  agent: WithPostgres,
): Promise<ServerView> {
  const { instance, clock } = agent.options;
  const { postgres } = agent;
  const postmaster = await instance.postmaster();
  if (!postmaster) {
    postgres.hungSinceMs = null;
    return { kind: await instance.isOccupied() ? "leftovers" : "stopped" };
  }
  try {
    const seen = await instance.observe({ timeoutMs: OBSERVE_TIMEOUT_MS });
    postgres.hungSinceMs = null;
    watchPostmasterExit(agent, postmaster.pid);
    noteLoaded(agent, seen);
    postgres.version = seen.version;
    agent.postgres.slots = seen.slots.filter(isSlotName).toSorted();
    agent.postgres.idleSlots = seen.idleSlots;
    agent.postgres.logical = seen;
    agent.postgres.logins = {
      roles: seen.replicationRoles,
      users: seen.replicationUsers,
    };
    const lsn = seen.flushLsn ?? seen.replayLsn ?? 0;
    recordDrift(agent, seen.drift, lsn);
    await noteOldestWal(agent, lsn);
    return seen.inRecovery
      ? await observeStandby(agent, seen)
      : primaryOf(agent, seen);
  } catch (error) {
    const nowMs = clock.nowMs();
    if (error instanceof InstanceError && error.code === "timeout") {
      // Extend the limit by the agent's recent lateness.
      postgres.hungSinceMs ??= nowMs - OBSERVE_TIMEOUT_MS +
        agent.reports.lateness.worstMs;
      const silentMs = nowMs - postgres.hungSinceMs;
      const detail = `PostgreSQL has not answered for ${
        Math.round(silentMs)
      } ms`;
      const limitMs = await instance.isStarved() ? STARVED_SERVER_MS : HUNG_MS;
      if (silentMs >= limitMs) return { kind: "hung", detail, silentMs };
      // A restarted agent has no observation to keep, and "starting" would end a healthy primary's epoch.
      if (agent.observed.view === null) return await observePostgres(agent);
      return keepLast(agent);
    }
    if (postmaster.isForeign) {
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
    if (agent.probe.failing?.reason === "postmaster_hung") {
      return { kind: "hung", detail: agent.probe.failing.detail };
    }
    return { kind: "starting" };
  }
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

/** After a single timeout, keeps the previous observation if it is still valid. */
function keepLast(
  { observed: { view }, durable: { saved } }: WithPostgres,
): ServerView {
  return view?.saved === saved ? view.server : { kind: "starting" };
}

function primaryOf(
  agent: WithPostgres,
  seen: ServerObservation,
): PrimaryServer {
  const { postgres, options, durable: { saved } } = agent;
  const nowMs = options.clock.nowMs();
  const standbys: StandbyView[] = [];
  for (const { name, state, flushLsn } of seen.replication) {
    const named = copyOfName(name);
    if (named?.epoch !== saved.epoch) continue;
    standbys.push({
      copy: named.copy,
      streaming: state === "streaming",
      flushLsn: flushLsn ?? 0,
    });
  }
  const absent: { id: number; ms: number }[] = [];
  for (const id of options.ports.state().members.keys()) {
    const isThere = id === options.id ||
      standbys.some(({ copy, streaming }) => copy.id === id && streaming);
    if (isThere) {
      postgres.absentSinceMs.delete(id);
      continue;
    }
    const sinceMs = postgres.absentSinceMs.get(id) ?? nowMs;
    postgres.absentSinceMs.set(id, sinceMs);
    absent.push({ id, ms: nowMs - sinceMs });
  }
  return {
    kind: "primary",
    flushLsn: seen.flushLsn ?? 0,
    timeline: seen.timeline,
    sessions: seen.sessions,
    standbys,
    absent,
    syncWaiters: seen.syncWaiters,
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
  postgres.oldestWal = UNKNOWN_OLDEST_WAL;
}

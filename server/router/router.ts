import { isIP } from "node:net";
import { lookup } from "node:dns/promises";
import { type Clock, every, type HostPort, messageOf } from "../../base/mod.ts";
import type { ClusterState, Epoch, MemberId } from "../../pg/cluster/mod.ts";
import type { Observations } from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { logger } from "../observe/mod.ts";
import { type CancelJudge, createCancelJudge } from "./cancel_gate.ts";
import { createNames, type Names } from "./host_resolver.ts";
import type {
  AccessSettings,
  Address,
  Lease,
  LoopPorts,
  LoopSettings,
  LoopStats,
} from "./loop/mod.ts";
import {
  EMPTY_TABLE,
  hbaTextsOf,
  routesOf,
  type RouteTable,
} from "./routes/mod.ts";
import { type Crew, type CrewNews, startCrew } from "./thread_pool.ts";

/** The router's dependencies on its node. */
export interface RouterPorts {
  readonly clock: Clock;
  /** The replicated state as it is applied here. */
  state(): ClusterState;
  /** The agents' latest reports; null until this node runs as a member. */
  observations(): Observations | null;
  /** Resolves once everything that was committed before the call is applied here. */
  confirm(timeoutMs: number): Promise<void>;
  /** Returns which of these backends of a member wait for synchronous replication. */
  syncWaiters(
    member: MemberId,
    pids: readonly number[],
  ): Promise<ReadonlySet<number>>;
}

/** The router's part of the node configuration. */
export interface RouterConfig {
  readonly router: NodeConfig["router"];
  readonly raft: Pick<NodeConfig["raft"], "electionTimeoutMs">;
  /** The servers' client authentication rules. */
  readonly access: AccessSettings;
}

/** A node's router. */
export interface Router {
  /** The listening ports. */
  readonly doors: LoopPorts;
  /** Recomputes the routes. Call it when the state or a report may have changed. */
  poke(): void;
  /** Recomputes the routes if the state changed. Call it after log entries are applied. */
  applied(): void;
  /** Collects current statistics. */
  stats(): Promise<LoopStats>;
  /** The last collected statistics, or null. */
  lastStats(): LoopStats | null;
  /** Stops or resumes accepting sessions. Established sessions continue. */
  setDrained(isDrained: boolean): Promise<LoopStats>;
  /** Stops the router and ends all its sessions. */
  stop(): Promise<void>;
}

/** Route refreshes per election timeout. With several, one may be late. */
const LOOKS_PER_TIMEOUT = 4;
/** Lease renewals per election timeout, while sessions need the lease. */
const CONFIRMATIONS_PER_TIMEOUT = 3;
const STATS_TIMEOUT_MS = 2000;
/** The maximum number of threads if none is configured. */
const MAX_OWN_THREADS = 8;
/** The delay before a restart after the threads have failed. */
const RESTART_MS = 1000;
/** The maximum number of concurrent statistics requests. */
const MAX_ASKERS = 1000;

const LOG = logger("router");

interface Life {
  readonly ports: RouterPorts;
  readonly config: RouterConfig;
  readonly settings: LoopSettings;
  readonly names: Names;
  crew: Crew | null;
  table: string;
  state: ClusterState | null;
  /** The current route lease. */
  lease: Lease;
  /** Whether a loop has requested a renewal. */
  isLeaseWanted: boolean;
  confirming: Promise<void> | null;
  isDrained: boolean;
  isStopping: boolean;
  last: LoopStats | null;
  sequence: number;
  readonly askers: Map<number, (stats: LoopStats) => void>;
  readonly judge: CancelJudge;
}

/**
 * Starts a node's router, if one is configured.
 *
 * @param config The node's configuration.
 * @param ports The dependencies on the node.
 * @returns The router; null where no port is set.
 * @throws {Error} When it can't listen.
 */
export async function startRouter(
  config: RouterConfig,
  ports: RouterPorts,
): Promise<Router | null> {
  const { readWrite, readOnly } = config.router;
  if (readWrite === null && readOnly === null) return null;
  const settings = await settingsOf(config);
  const life: Life = {
    ports,
    config,
    settings,
    names: createNames(() => ports.clock.nowMs(), () => look(life)),
    crew: null,
    table: "",
    state: null,
    lease: { untilMs: -Infinity, renewMs: -Infinity },
    isLeaseWanted: false,
    confirming: null,
    isDrained: false,
    isStopping: false,
    last: null,
    sequence: 0,
    askers: new Map(),
    judge: createCancelJudge({
      clock: ports.clock,
      isLive: (epoch) => isLive(life, epoch),
      syncWaiters: ports.syncWaiters,
      settle: ({ loop, id }, verdict) =>
        life.crew?.orderOne(loop, { kind: "cancel", id, verdict }),
    }),
  };
  const doors = await begin(life);
  const everyMs = config.raft.electionTimeoutMs / LOOKS_PER_TIMEOUT;
  const timer = every(ports.clock, everyMs, () => tick(life));
  return {
    doors,
    poke: () => look(life),
    applied: () => {
      if (ports.state() !== life.state) look(life);
    },
    stats: async () => {
      const { crew } = life;
      if (crew && crew.nowMs() >= life.lease.renewMs) await confirm(life);
      return await askStats(life);
    },
    lastStats: () => life.last,
    setDrained: (isDrained) => {
      life.isDrained = isDrained;
      life.crew?.order({ kind: "drain", isDrained });
      LOG.info(
        isDrained
          ? "The router is drained and accepts no new sessions"
          : "The router accepts sessions again",
      );
      return askStats(life);
    },
    stop: async () => {
      life.isStopping = true;
      timer.cancel();
      await life.crew?.stop();
      await life.confirming;
      await life.judge.idle();
    },
  };
}

async function begin(life: Life): Promise<LoopPorts> {
  life.table = "";
  const crew = await startCrew(
    life.settings,
    (news, loop) => hear(life, news, loop),
  );
  life.crew = crew;
  const { read_write: readWrite, read_only: readOnly } = crew.ports;
  LOG.info("The router listens", { readWrite, readOnly });
  crew.order({ kind: "drain", isDrained: life.isDrained });
  look(life);
  void crew.ended.then((why) => {
    life.crew = null;
    if (life.isStopping) return;
    LOG.error("The router stopped unexpectedly and is restarting", {
      reason: why,
    });
    beginAgain(life);
  });
  return crew.ports;
}

function beginAgain(life: Life): void {
  life.ports.clock.after(RESTART_MS, () => {
    if (life.isStopping) return;
    begin(life).catch((error) => {
      LOG.error(messageOf(error));
      beginAgain(life);
    });
  });
}

function tick(life: Life): void {
  // An agent's silence causes no event, so poll.
  look(life);
  if (life.isLeaseWanted) void confirm(life);
}

/** Renews the lease. Concurrent callers share one renewal. */
function confirm(life: Life): Promise<void> {
  return life.confirming ??= takeLease(life).finally(() =>
    life.confirming = null
  );
}

/**
 * A linearizable read applies everything committed before it began. The lease ends one election timeout after that
 * start, so this node misses a change of primary for one election timeout at most.
 */
async function takeLease(life: Life): Promise<void> {
  const { crew, config, ports } = life;
  if (!crew) return;
  const { electionTimeoutMs } = config.raft;
  const startedMs = crew.nowMs();
  try {
    await ports.confirm(electionTimeoutMs);
  } catch {
    // The old lease expires. If a renewal is still wanted, the next tick retries.
    return;
  }
  life.isLeaseWanted = false;
  life.lease = {
    untilMs: startedMs + electionTimeoutMs,
    renewMs: startedMs + electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT,
  };
  look(life);
  crew.order({ kind: "lease", ...life.lease });
}

/** Computes the routing table and sends it to the loops if it changed. */
function look(life: Life): void {
  const { crew, ports, config, names } = life;
  if (!crew) return;
  const seen = ports.observations();
  const state = ports.state();
  life.state = state;
  const { maxLagBytes, readOnlyFallback, maxLogins } = config.router;
  const routes = seen === null
    ? EMPTY_TABLE
    : routesOf(state, seen, { maxLagBytes, readOnlyFallback, maxLogins });
  const table = addressed(routes, names);
  const text = JSON.stringify(table);
  if (text === life.table) return;
  life.table = text;
  crew.order({
    kind: "table",
    table,
    hba: hbaTextsOf(state, table.hbaVersions),
  });
}

/** Resolves the host names in a routing table. Omits targets that are not resolved yet. */
function addressed(routes: RouteTable, names: Names): RouteTable {
  const resolve = <T extends HostPort>(target: T | null): T | null => {
    const host = target && names.addressOf(target.host);
    return target && host ? { ...target, host } : null;
  };
  const primary = resolve(routes.primary);
  const why = routes.primary && !primary
    ? `The address of ${routes.primary.host} is not known`
    : routes.why;
  return {
    ...routes,
    primary,
    why,
    standbys: routes.standbys.flatMap((one) => resolve(one) ?? []),
    fallback: resolve(routes.fallback),
  };
}

function hear(life: Life, news: CrewNews, loop: number): void {
  switch (news.kind) {
    case "stats": {
      life.last = news.stats;
      life.askers.get(news.sequence)?.(news.stats);
      life.askers.delete(news.sequence);
      return;
    }
    case "wanted":
      life.isLeaseWanted = true;
      return void confirm(life);
    case "log":
      return LOG[news.level](news.message, { ...news.fields });
    case "cancel": {
      const { id, pid, target: { member, epoch } } = news;
      return life.judge.add({ loop, id, member, epoch, pid });
    }
  }
}

/** Whether an epoch is open and the router is not stopping. */
function isLive({ ports, isStopping }: Life, epoch: Epoch): boolean {
  const { phase } = ports.state();
  return !isStopping && phase.kind === "open" && phase.epoch === epoch;
}

async function askStats(life: Life): Promise<LoopStats> {
  const { crew, askers, ports } = life;
  if (!crew || askers.size >= MAX_ASKERS) {
    throw new Error("The router is restarting or overloaded; try again");
  }
  const { promise, resolve, reject } = Promise.withResolvers<LoopStats>();
  const sequence = ++life.sequence;
  askers.set(sequence, resolve);
  const timer = ports.clock.after(
    STATS_TIMEOUT_MS,
    () => reject(new Error("The router does not answer")),
  );
  crew.order({ kind: "stats", sequence });
  try {
    return await promise;
  } finally {
    timer.cancel();
    askers.delete(sequence);
  }
}

async function settingsOf(
  { router, access }: RouterConfig,
): Promise<LoopSettings> {
  const { readWrite, readOnly, threads, ...rest } = router;
  const ownThreads = Math.min(navigator.hardwareConcurrency, MAX_OWN_THREADS);
  return {
    ...rest,
    access,
    threads: threads > 0 ? threads : ownThreads,
    listen: {
      read_write: await addressFor(readWrite),
      read_only: await addressFor(readOnly),
    },
  };
}

async function addressFor(place: HostPort | null): Promise<Address | null> {
  if (place === null) return null;
  if (isIP(place.host) !== 0) return place;
  const { address } = await lookup(place.host);
  return { host: address, port: place.port };
}

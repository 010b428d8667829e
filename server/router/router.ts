import { isIP } from "node:net";
import { lookup } from "node:dns/promises";
import {
  type Clock,
  createTasks,
  every,
  type HostPort,
  messageOf,
  type Tasks,
} from "../../base/mod.ts";
import type { ClusterState, Epoch, MemberId } from "../../pg/cluster/mod.ts";
import {
  isStopPrepared,
  type Observations,
  plannedStopOf,
  type RouterReport,
} from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { logger } from "../observe/mod.ts";
import { type CancelGate, createCancelGate } from "./cancel_gate.ts";
import { createHostResolver, type HostResolver } from "./host_resolver.ts";
import type {
  HbaCheckSettings,
  ListeningPorts,
  LoopSettings,
  RouteLease,
  RouterCertificates,
  RouterStats,
  SessionSurvey,
  StopProgress,
} from "./loop/mod.ts";
import { watchCertificates } from "./certificate_watch.ts";
import { type AgentQueries, createLoopAnswers } from "./loop_answers.ts";
import {
  computeRoutingTable,
  EMPTY_ROUTING_TABLE,
  hbaTextsOf,
  type RoutingTable,
} from "./routes/mod.ts";
import {
  startThreadPool,
  type ThreadPool,
  type ThreadPoolEvent,
} from "./thread_pool.ts";

/** The router's dependencies on its node. */
export interface RouterDependencies {
  readonly clock: Clock;
  /** The replicated state as it is applied here. */
  state(): ClusterState;
  /** The agents' latest reports; null until this node runs as a member. */
  observations(): Observations | null;
  /** Resolves once everything that was committed before the call is applied here. */
  confirm(timeoutMs: number): Promise<void>;
  /** Returns which backends of a member wait for synchronous replication. */
  syncWaiters(
    member: MemberId,
  ): Promise<ReadonlySet<number>>;
  readonly agents: AgentQueries;
  /** Called when {@linkcode Router.report} has changed. */
  onReport(): void;
}

/** The router's part of the node configuration. */
export interface RouterConfig {
  readonly id: MemberId;
  /** PostgreSQL's certificates; null without TLS. */
  readonly certificates: RouterCertificates | null;
  readonly router: NodeConfig["router"];
  readonly raft: Pick<NodeConfig["raft"], "electionTimeoutMs">;
  /** The servers' client authentication rules. */
  readonly access: HbaCheckSettings;
}

/** A node's router. */
export interface Router {
  /** The listening ports. */
  readonly ports: ListeningPorts;
  /** Recomputes the routes. Call it when the state or a report may have changed. */
  refreshRoutes(): void;
  /** Recomputes the routes if the state changed. Call it after log entries are applied. */
  applied(): void;
  /** Collects current statistics. */
  stats(): Promise<RouterStats>;
  /** Asks the sessions on the primary whether they could move. */
  survey(): Promise<SessionSurvey>;
  /** The router's part of this node's reports. */
  report(): RouterReport;
  /** The last collected statistics, or null. */
  lastStats(): RouterStats | null;
  /** Stops or resumes accepting sessions. Established sessions continue. */
  setDrained(isDrained: boolean): Promise<RouterStats>;
  /** Stops the router and ends all its sessions. */
  stop(): Promise<void>;
}

/** Route refreshes per election timeout. With several, one may be late. */
const REFRESHES_PER_TIMEOUT = 4;
/** Lease renewals per election timeout, while sessions need the lease. */
const CONFIRMATIONS_PER_TIMEOUT = 3;
const STATS_TIMEOUT_MS = 2000;
const SURVEY_TIMEOUT_MS = 3500;
/** What the loops may take beyond their own time limits before a stop. */
const STOP_SLACK_MS = 1000;
/** The maximum number of threads if none is configured. */
const MAX_DEFAULT_THREADS = 8;
/** The delay before a restart after the threads have failed. */
const RESTART_MS = 1000;
/** The maximum number of concurrent statistics requests. */
const MAX_STATS_REQUESTS = 1000;

const NO_PROGRESS: StopProgress = { stop: null, stage: "held", listeners: 0 };

const LOG = logger("router");

interface RouterRun {
  readonly ports: RouterDependencies;
  readonly config: RouterConfig;
  readonly settings: LoopSettings;
  readonly resolver: HostResolver;
  pool: ThreadPool | null;
  table: string;
  state: ClusterState | null;
  /** The current route lease. */
  lease: RouteLease;
  /** Whether a loop has requested a renewal. */
  isLeaseWanted: boolean;
  confirming: Promise<void> | null;
  isDrained: boolean;
  readonly stopping: AbortController;
  progress: StopProgress;
  /** The planned stop that is prepared, and since when. */
  prepared: { readonly id: string | null; readonly sinceMs: number };
  hasCertificates: boolean;
  readonly answer: ReturnType<typeof createLoopAnswers>;
  /** The answers that are under way, and the watch of the certificates. */
  readonly tasks: Tasks;
  last: RouterStats | null;
  sequence: number;
  readonly statsRequests: Map<number, (stats: RouterStats) => void>;
  readonly cancelGate: CancelGate;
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
  ports: RouterDependencies,
): Promise<Router | null> {
  const { readWrite, readOnly } = config.router;
  if (readWrite === null && readOnly === null) return null;
  const run = createRouterRun(config, ports, await settingsOf(config));
  const doors = await startThreads(run);
  followCertificates(run);
  const everyMs = config.raft.electionTimeoutMs / REFRESHES_PER_TIMEOUT;
  const timer = every(ports.clock, everyMs, () => tick(run));
  return {
    ports: doors,
    refreshRoutes: () => refreshRoutes(run),
    applied: () => {
      if (ports.state() !== run.state) refreshRoutes(run);
    },
    stats: async () => {
      const { pool } = run;
      if (pool && pool.nowMs() >= run.lease.renewMs) await confirm(run);
      return await requestStats(run);
    },
    survey: async () => (await requestStats(run, true)).survey,
    report: () => ({
      ...run.progress,
      patienceMs: config.router.quietTimeoutMs + config.router.holdTimeoutMs +
        STOP_SLACK_MS,
    }),
    lastStats: () => run.last,
    setDrained: (isDrained) => {
      run.isDrained = isDrained;
      run.pool?.send({ kind: "drain", isDrained });
      LOG.info(
        isDrained
          ? "The router is drained and accepts no new sessions"
          : "The router accepts sessions again",
      );
      return requestStats(run);
    },
    stop: async () => {
      run.stopping.abort();
      timer.cancel();
      await run.pool?.stop();
      await run.confirming;
      await run.cancelGate.idle();
      await run.tasks.settled();
    },
  };
}

function createRouterRun(
  config: RouterConfig,
  ports: RouterDependencies,
  settings: LoopSettings,
): RouterRun {
  const stopping = new AbortController();
  const run: RouterRun = {
    ports,
    config,
    settings,
    resolver: createHostResolver(
      () => ports.clock.nowMs(),
      () => refreshRoutes(run),
    ),
    pool: null,
    table: "",
    state: null,
    lease: { untilMs: -Infinity, renewMs: -Infinity },
    isLeaseWanted: false,
    confirming: null,
    isDrained: false,
    stopping,
    progress: NO_PROGRESS,
    prepared: { id: null, sinceMs: 0 },
    hasCertificates: false,
    answer: createLoopAnswers({
      ...ports,
      id: config.id,
      waitTimeoutMs: settings.waitTimeoutMs,
      signal: stopping.signal,
      confirm: () => ports.confirm(config.raft.electionTimeoutMs),
    }),
    tasks: createTasks(),
    last: null,
    sequence: 0,
    statsRequests: new Map(),
    cancelGate: createCancelGate({
      clock: ports.clock,
      isLive: (epoch) => isLive(run, epoch),
      syncWaiters: ports.syncWaiters,
      settle: ({ loop, id }, verdict) =>
        run.pool?.sendTo(loop, { kind: "cancel", id, verdict }),
    }),
  };
  return run;
}

function followCertificates(run: RouterRun): void {
  const { config: { certificates, router }, ports: { clock }, stopping } = run;
  if (certificates === null || router.tls === "passthrough") return;
  run.tasks.own(watchCertificates(certificates, {
    clock,
    signal: stopping.signal,
    onChange: () => {
      run.hasCertificates = true;
      sendCertificates(run);
    },
  }));
}

function sendCertificates({ pool, config, hasCertificates }: RouterRun): void {
  const files = config.certificates;
  if (files && hasCertificates) pool?.send({ kind: "certificates", files });
}

async function startThreads(run: RouterRun): Promise<ListeningPorts> {
  run.table = "";
  const pool = await startThreadPool(
    run.settings,
    (event, loop) => handlePoolEvent(run, event, loop),
  );
  run.pool = pool;
  const { read_write: readWrite, read_only: readOnly } = pool.ports;
  LOG.info("The router listens", { readWrite, readOnly });
  pool.send({ kind: "drain", isDrained: run.isDrained });
  sendCertificates(run);
  refreshRoutes(run);
  void pool.ended.then((why) => {
    run.pool = null;
    run.progress = NO_PROGRESS;
    if (run.stopping.signal.aborted) return;
    LOG.error("The router stopped unexpectedly and is restarting", {
      reason: why,
    });
    scheduleRestart(run);
  });
  return pool.ports;
}

function scheduleRestart(run: RouterRun): void {
  run.ports.clock.after(RESTART_MS, () => {
    if (run.stopping.signal.aborted) return;
    startThreads(run).catch((error) => {
      LOG.error(messageOf(error));
      scheduleRestart(run);
    });
  });
}

function tick(run: RouterRun): void {
  // An agent's silence causes no event, so poll.
  refreshRoutes(run);
  if (run.isLeaseWanted) void confirm(run);
}

/** Renews the lease. Concurrent callers share one renewal. */
function confirm(run: RouterRun): Promise<void> {
  return run.confirming ??= takeLease(run).finally(() => run.confirming = null);
}

/**
 * A linearizable read applies everything committed before it began. The lease ends one election timeout after that
 * start, so this node misses a change of primary for one election timeout at most.
 */
async function takeLease(run: RouterRun): Promise<void> {
  const { pool, config, ports } = run;
  if (!pool) return;
  const { electionTimeoutMs } = config.raft;
  const startedMs = pool.nowMs();
  try {
    await ports.confirm(electionTimeoutMs);
  } catch {
    // The old lease expires. If a renewal is still wanted, the next tick retries.
    return;
  }
  run.isLeaseWanted = false;
  run.lease = {
    untilMs: startedMs + electionTimeoutMs,
    renewMs: startedMs + electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT,
  };
  refreshRoutes(run);
  pool.send({ kind: "lease", ...run.lease });
}

/** Computes the routing table and sends it to the loops if it changed. */
function refreshRoutes(run: RouterRun): void {
  const { pool, ports, config, resolver } = run;
  if (!pool) return;
  const seen = ports.observations();
  const state = ports.state();
  run.state = state;
  const { maxLagBytes, readOnlyFallback, maxLogins } = config.router;
  const routes = seen === null
    ? EMPTY_ROUTING_TABLE
    : computeRoutingTable(state, seen, {
      maxLagBytes,
      readOnlyFallback,
      maxLogins,
      fileHba: config.access.hba,
      preparedMs: preparedMsOf(run, seen),
    });
  const table = resolveHosts(routes, resolver);
  const text = JSON.stringify(table);
  if (text === run.table) return;
  run.table = text;
  pool.send({
    kind: "table",
    table,
    hba: hbaTextsOf(state, table.hbaVersions),
  });
}

function preparedMsOf(run: RouterRun, seen: Observations): number {
  const [state, nowMs] = [run.ports.state(), run.ports.clock.nowMs()];
  const id = isStopPrepared(state, seen)
    ? plannedStopOf(state)?.id ?? null
    : null;
  if (id !== run.prepared.id) run.prepared = { id, sinceMs: nowMs };
  return nowMs - run.prepared.sinceMs;
}

/** Resolves the host names in a routing table. Omits targets that are not resolved yet. */
function resolveHosts(
  routes: RoutingTable,
  resolver: HostResolver,
): RoutingTable {
  const resolve = <T extends HostPort>(target: T | null): T | null => {
    const host = target && resolver.addressOf(target.host);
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

function handlePoolEvent(
  run: RouterRun,
  event: ThreadPoolEvent,
  loop: number,
): void {
  switch (event.kind) {
    case "stats": {
      run.last = event.stats;
      run.statsRequests.get(event.sequence)?.(event.stats);
      run.statsRequests.delete(event.sequence);
      return;
    }
    case "wanted":
      run.isLeaseWanted = true;
      return void confirm(run);
    case "progress":
      run.progress = event.progress;
      return run.ports.onReport();
    case "question": {
      const { pool } = run;
      return run.tasks.own(
        run.answer(event.question).then((answer) =>
          pool?.sendTo(loop, { kind: "answer", id: event.id, answer })
        ),
      );
    }
    case "log":
      return LOG[event.level](event.message, { ...event.fields });
    case "cancel": {
      const { id, pid, target: { member, epoch } } = event;
      return run.cancelGate.add({ loop, id, member, epoch, pid });
    }
  }
}

/** Whether an epoch is open and the router is not stopping. */
function isLive({ ports, stopping }: RouterRun, epoch: Epoch): boolean {
  const { phase } = ports.state();
  return !stopping.signal.aborted && phase.kind === "open" &&
    phase.epoch === epoch;
}

async function requestStats(
  run: RouterRun,
  isSurvey = false,
): Promise<RouterStats> {
  const { pool, statsRequests, ports } = run;
  if (!pool || statsRequests.size >= MAX_STATS_REQUESTS) {
    throw new Error("The router is restarting or overloaded; try again");
  }
  const { promise, resolve, reject } = Promise.withResolvers<RouterStats>();
  const sequence = ++run.sequence;
  statsRequests.set(sequence, resolve);
  const timer = ports.clock.after(
    isSurvey ? SURVEY_TIMEOUT_MS : STATS_TIMEOUT_MS,
    () => reject(new Error("The router does not answer")),
  );
  pool.send({ kind: "stats", sequence, isSurvey });
  try {
    return await promise;
  } finally {
    timer.cancel();
    statsRequests.delete(sequence);
  }
}

async function settingsOf(
  { router, access }: RouterConfig,
): Promise<LoopSettings> {
  const { readWrite, readOnly, threads, ...rest } = router;
  const ownThreads = Math.min(
    navigator.hardwareConcurrency,
    MAX_DEFAULT_THREADS,
  );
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

async function addressFor(
  place: HostPort | null,
): Promise<HostPort | null> {
  if (place === null) return null;
  if (isIP(place.host) !== 0) return place;
  const { address } = await lookup(place.host);
  return { host: address, port: place.port };
}

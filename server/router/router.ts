import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import {
  type Clock,
  createTasks,
  every,
  type HostPort,
  invariant,
  messageOf,
  pause,
  present,
  withTimeout,
} from "../../base/mod.ts";
import type { Epoch, MemberId } from "../../pg/cluster/mod.ts";
import { readTls } from "../../pg/instance/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logger } from "../platform/observe/logger.ts";
import type { HbaCheckSettings } from "./loop/hba_check.ts";
import type {
  CancelLookupResult,
  CancelRequest,
  CancelVerdict,
  ListeningPorts,
  LoopQuestion,
  LoopSettings,
  RouteLease,
  RouterStats,
  SessionAnswer,
  SessionQuery,
  StopProgress,
} from "./loop/messages.ts";
import type { RouterCertificates } from "./loop/tls_sockets.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable } from "./route_table.ts";
import {
  startThreadPool,
  type ThreadPool,
  type ThreadPoolEvent,
} from "./thread_pool.ts";

/** Route refreshes per election timeout. With several, one may be late. */
const REFRESHES_PER_TIMEOUT = 4;
/** Lease renewals per election timeout, while sessions need the lease. */
const CONFIRMATIONS_PER_TIMEOUT = 3;
/** A survey takes three seconds at most. */
const ANSWER_TIMEOUT_MS = 3300;
/** What the loops may take beyond their own time limits before a stop. */
const STOP_SLACK_MS = 1000;
/** The maximum number of threads if none is configured. */
const MAX_DEFAULT_THREADS = 8;
/** The delay before a restart after the threads have failed. */
const RESTART_MS = 1000;
/** The maximum number of concurrent requests to the loops. */
const MAX_REQUESTS = 1000;
const NO_PROGRESS: StopProgress = { stop: null, stage: "held" };

const LOG = logger("router");
/** The minimum interval between queries. Clients can send any number of requests, so all held ones share a query. */
const QUERY_INTERVAL_MS = 20;
const CHECK_MS = 5000;
/** How long a resolved address is cached. */
const MAX_AGE_MS = 5000;
/** The cache size. A cluster has far fewer members. */
const MAX_NAMES = 1000;

/** A routing table, and the pg_hba rules that it names by version. */
export interface Routes {
  readonly table: RoutingTable;
  readonly hba: ReadonlyMap<number, string>;
}

/** What a router knows of its cluster: through its own node, or through the API of any. */
export interface RouteSource {
  routes(): Routes;
  /** Resolves once the routes reflect everything that was committed before the call. */
  confirm(): Promise<void>;
  /** It never rejects. */
  answer(question: LoopQuestion): Promise<string | null>;
}

/** Options of {@linkcode Router.start}. */
export interface RouterOptions {
  readonly settings: Omit<
    NodeConfig["router"],
    "maxLagBytes" | "maxLogins" | "readOnlyFallback" | "readOnlyWithoutLeader"
  >;
  /** The router's certificate and the authority of PostgreSQL's; null without TLS. */
  readonly certificates: RouterCertificates | null;
  /** The servers' client authentication rules. */
  readonly access: HbaCheckSettings;
  readonly electionTimeoutMs: number;
  readonly clock: Clock;
  readonly source: RouteSource;
  /** Called when {@linkcode Router.report} has changed. */
  onReport(): void;
}

type LoopReply = Extract<ThreadPoolEvent, { kind: "stats" | "result" }>;

/** Keeps the threads that relay sessions supplied with routes, and answers their questions. */
export class Router {
  readonly #options: RouterOptions;
  readonly #settings: LoopSettings;
  readonly #resolver: HostResolver;
  readonly #cancelGate: CancelGate;
  readonly #stopping = new AbortController();
  /** The answers that are under way, and the watch of the certificates. */
  readonly #tasks = createTasks();
  readonly #requests = new Map<number, (reply: LoopReply) => void>();
  #pool: ThreadPool | null = null;
  #ports: ListeningPorts = { read_write: null, read_only: null };
  #table = EMPTY_ROUTING_TABLE;
  #sentTable = "";
  #lease: RouteLease = { untilMs: -Infinity, renewMs: -Infinity };
  #isLeaseWanted = false;
  #confirming: Promise<void> | null = null;
  #isDrained = false;
  #hasCertificates = false;
  #progress = NO_PROGRESS;
  #lastStats: RouterStats | null = null;
  #sequence = 0;

  private constructor(options: RouterOptions, settings: LoopSettings) {
    const { clock, source } = options;
    this.#options = options;
    this.#settings = settings;
    this.#resolver = createHostResolver(
      () => clock.nowMs(),
      () => this.refreshRoutes(),
    );
    this.#cancelGate = createCancelGate({
      clock,
      isLive: (epoch) =>
        !this.#stopping.signal.aborted && this.#table.epoch === epoch,
      syncWaiters: async (member) => {
        const pids = await source.answer({ kind: "sync_waiters", member });
        return new Set(present(pids, "an answer").split(",").map(Number));
      },
      settle: ({ loop, id }, verdict) =>
        this.#pool?.sendTo(loop, { kind: "cancel", id, verdict }),
    });
  }

  /**
   * Starts a router.
   *
   * @throws {Error} When it can't listen.
   */
  static async start(options: RouterOptions): Promise<Router> {
    const { settings, certificates, electionTimeoutMs, clock } = options;
    const router = new Router(options, {
      ...settings,
      access: options.access,
      threads: settings.threads ||
        Math.min(navigator.hardwareConcurrency, MAX_DEFAULT_THREADS),
      listen: {
        read_write: await addressFor(settings.readWrite),
        read_only: await addressFor(settings.readOnly),
      },
    });
    // The first clients must find them loaded, or their TLS would pass through.
    router.#hasCertificates = certificates !== null &&
      await readTls(certificates).then(() => true, () => false);
    await router.#startThreads();
    const { signal } = router.#stopping;
    const onChange = (): void => {
      router.#hasCertificates = true;
      router.#sendCertificates();
    };
    if (certificates) {
      router.#tasks.own(
        watchCertificates(certificates, { clock, signal, onChange }),
      );
    }
    // An agent's silence causes no event, so poll.
    const timer = every(
      clock,
      electionTimeoutMs / REFRESHES_PER_TIMEOUT,
      () => {
        router.refreshRoutes();
        if (router.#isLeaseWanted) void router.#confirm();
      },
    );
    signal.addEventListener("abort", timer.cancel);
    return router;
  }

  /** The listening ports. */
  get ports(): ListeningPorts {
    return this.#ports;
  }

  /** Sends the routes to the loops if they have changed. */
  refreshRoutes(): void {
    if (!this.#pool) return;
    const { table, hba } = this.#options.source.routes();
    this.#table = resolveHosts(table, this.#resolver);
    const text = JSON.stringify(this.#table);
    if (text === this.#sentTable) return;
    this.#sentTable = text;
    this.#pool.send({ kind: "table", table: this.#table, hba });
  }

  /** Collects current statistics. */
  async stats(): Promise<RouterStats> {
    if (this.#pool && this.#pool.nowMs() >= this.#lease.renewMs) {
      await this.#confirm();
    }
    return await this.#collectStats();
  }

  /** The last collected statistics, or null. */
  lastStats(): RouterStats | null {
    return this.#lastStats;
  }

  /** Asks all loops about their sessions. */
  async query(query: SessionQuery): Promise<SessionAnswer> {
    const reply = await this.#request({ kind: "query", query });
    invariant(reply.kind === "result", "a query has a result");
    return reply.result;
  }

  /** How far the router has come before a planned stop; null once it has stopped. */
  report(): RouterReport | null {
    const { quietTimeoutMs, holdTimeoutMs } = this.#settings;
    const patienceMs = quietTimeoutMs + holdTimeoutMs + STOP_SLACK_MS;
    return this.#stopping.signal.aborted
      ? null
      : { ...this.#progress, patienceMs };
  }

  /** Stops or resumes accepting sessions. Established sessions continue. */
  setDrained(isDrained: boolean): Promise<RouterStats> {
    this.#isDrained = isDrained;
    this.#pool?.send({ kind: "drain", isDrained });
    LOG.info(
      isDrained
        ? "The router is drained and accepts no new sessions"
        : "The router accepts sessions again",
    );
    return this.#collectStats();
  }

  /** Stops the router and ends all its sessions. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#pool?.stop();
    await this.#confirming;
    await this.#cancelGate.idle();
    await this.#tasks.settled();
  }

  async #startThreads(): Promise<void> {
    const pool = await startThreadPool(
      this.#settings,
      (event, loop) => this.#handle(event, loop),
    );
    this.#pool = pool;
    this.#ports = pool.ports;
    this.#sentTable = "";
    LOG.info("The router listens", {
      readWrite: pool.ports.read_write,
      readOnly: pool.ports.read_only,
    });
    pool.send({ kind: "drain", isDrained: this.#isDrained });
    this.#sendCertificates();
    this.refreshRoutes();
    void pool.ended.then((why) => {
      this.#pool = null;
      this.#progress = NO_PROGRESS;
      if (this.#stopping.signal.aborted) return;
      LOG.error("The router stopped unexpectedly and is restarting", {
        reason: why,
      });
      this.#scheduleRestart();
    });
  }

  #scheduleRestart(): void {
    this.#options.clock.after(RESTART_MS, () => {
      if (this.#stopping.signal.aborted) return;
      this.#startThreads().catch((error) => {
        LOG.error(messageOf(error));
        this.#scheduleRestart();
      });
    });
  }

  #sendCertificates(): void {
    const files = this.#options.certificates;
    if (files && this.#hasCertificates) {
      this.#pool?.send({ kind: "certificates", files });
    }
  }

  /** Renews the lease. Concurrent callers share one renewal. */
  #confirm(): Promise<void> {
    return this.#confirming ??= this.#takeLease().finally(() =>
      this.#confirming = null
    );
  }

  /**
   * A linearizable read applies everything committed before it began. The lease ends one election timeout after that
   * start, so this router misses a change of primary for one election timeout at most.
   */
  async #takeLease(): Promise<void> {
    const [pool, { source, electionTimeoutMs }] = [this.#pool, this.#options];
    if (!pool) return;
    const startedMs = pool.nowMs();
    try {
      await source.confirm();
    } catch {
      // The old lease expires. If a renewal is still wanted, the next tick retries.
      return;
    }
    this.#isLeaseWanted = false;
    this.#lease = {
      untilMs: startedMs + electionTimeoutMs,
      renewMs: startedMs + electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT,
    };
    this.refreshRoutes();
    pool.send({ kind: "lease", ...this.#lease });
  }

  #handle(event: ThreadPoolEvent, loop: number): void {
    const pool = this.#pool;
    switch (event.kind) {
      case "stats":
      case "result":
        return this.#requests.get(event.sequence)?.(event);
      case "wanted":
        this.#isLeaseWanted = true;
        return void this.#confirm();
      case "progress":
        this.#progress = event.progress;
        return this.#options.onReport();
      case "question":
        return this.#tasks.own(
          this.#options.source.answer(event.question).then((answer) =>
            pool?.sendTo(loop, { kind: "answer", id: event.id, answer })
          ),
        );
      case "seek":
        return this.#tasks.own(
          this.#seek(event).then(({ isTaken, members }) =>
            pool?.sendTo(loop, {
              kind: "sought",
              id: event.id,
              isTaken,
              members,
            })
          ),
        );
      case "log":
        return LOG[event.level](event.message, { ...event.fields });
      case "cancel": {
        const { id, pid, target: { member, epoch } } = event;
        return this.#cancelGate.add({ loop, id, member, epoch, pid });
      }
    }
  }

  /** Hands a cancel request to this router's loops, and then to the other routers. */
  async #seek({ pid, key }: CancelRequest): Promise<CancelLookupResult> {
    const request = { kind: "cancel", pid, key } as const;
    // Only a loop that holds the request for a commit takes that long.
    const own = await this.query(request).catch(() => ({
      isTaken: true,
      members: [],
    }));
    if (own.isTaken) return own;
    const answer = await this.#options.source.answer(request);
    const others: CancelLookupResult = answer === null
      ? own
      : JSON.parse(answer);
    return { ...others, members: [...own.members, ...others.members] };
  }

  async #collectStats(): Promise<RouterStats> {
    const reply = await this.#request({ kind: "stats" });
    invariant(reply.kind === "stats", "the loops answer with statistics");
    return this.#lastStats = reply.stats;
  }

  async #request(
    command: { kind: "stats" } | { kind: "query"; query: SessionQuery },
  ): Promise<LoopReply> {
    if (!this.#pool || this.#requests.size >= MAX_REQUESTS) {
      throw new Error("The router is restarting or overloaded; try again");
    }
    const { promise, resolve } = Promise.withResolvers<LoopReply>();
    const sequence = ++this.#sequence;
    this.#requests.set(sequence, resolve);
    this.#pool.send({ ...command, sequence });
    const limits = {
      clock: this.#options.clock,
      timeoutMs: ANSWER_TIMEOUT_MS,
      signal: this.#stopping.signal,
    };
    const reply = await withTimeout(promise, limits);
    this.#requests.delete(sequence);
    if (reply === null) throw new Error("The router does not answer");
    return reply.value;
  }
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
  return {
    ...routes,
    primary,
    why: routes.primary && !primary
      ? `The address of ${routes.primary.host} is not known`
      : routes.why,
    standbys: routes.standbys.flatMap((one) => resolve(one) ?? []),
    servers: routes.servers.flatMap((one) => resolve(one) ?? []),
    fallback: resolve(routes.fallback),
    lastResort: resolve(routes.lastResort),
  };
}

async function addressFor(place: HostPort | null): Promise<HostPort | null> {
  if (place === null || isIP(place.host) !== 0) return place;
  const { address } = await lookup(place.host);
  return { host: address, port: place.port };
}

/** A cancel request that a loop holds until it knows whether the backend waits for standbys. */
export interface HeldCancel {
  /** The index of the loop that holds the request. `id` is unique within that loop. */
  readonly loop: number;
  readonly id: number;
  /** The primary that runs the target session. */
  readonly member: MemberId;
  readonly epoch: Epoch;
  /** The pid of the session's backend. */
  readonly pid: number;
}

/** The dependencies of {@linkcode createCancelGate}. */
interface CancelGateOptions {
  readonly clock: Clock;
  /** Whether an epoch is still open. */
  isLive(epoch: Epoch): boolean;
  /** Returns the backends of a primary that wait for synchronous replication. */
  syncWaiters(
    member: MemberId,
  ): Promise<ReadonlySet<number>>;
  /** Receives the verdict on a request. */
  settle(request: HeldCancel, verdict: CancelVerdict): void;
}

/** Decides when cancel requests may be forwarded to the primary. */
export interface CancelGate {
  /** Queues a request. Its verdict follows later. */
  add(request: HeldCancel): void;
  /** Resolves when no request is held. That happens soon after the open epoch ends. */
  idle(): Promise<void>;
}

/**
 * Holds cancel requests back while their backends wait for standbys. PostgreSQL would end the wait and report success
 * for a commit that no standby has (T1). A failed query counts as waiting.
 *
 * @param options The dependencies.
 */
export function createCancelGate(options: CancelGateOptions): CancelGate {
  const { clock } = options;
  /** Each request, and whether it was held because its statement waited. */
  const held = new Map<HeldCancel, boolean>();
  let running: Promise<void> | null = null;
  let askedMs = -Infinity;

  async function run(): Promise<void> {
    while (held.size > 0) {
      const pauseMs = askedMs + QUERY_INTERVAL_MS - clock.nowMs();
      if (pauseMs > 0) {
        await pause(clock, pauseMs);
      }
      askedMs = clock.nowMs();
      await checkHeldCancels(options, held);
    }
  }

  function begin(): void {
    running ??= run().finally(() => {
      running = null;
      if (held.size > 0) begin();
    });
  }

  return {
    add: (request) => {
      held.set(request, false);
      begin();
    },
    idle: async () => {
      while (running) await running;
    },
  };
}

async function checkHeldCancels(
  { isLive, syncWaiters, settle }: CancelGateOptions,
  held: Map<HeldCancel, boolean>,
): Promise<void> {
  const end = (request: HeldCancel, verdict: CancelVerdict): void => {
    held.delete(request);
    settle(request, verdict);
  };
  const asked: HeldCancel[] = [];
  for (const request of [...held.keys()]) {
    if (isLive(request.epoch)) asked.push(request);
    else end(request, "over");
  }
  // Only one epoch is open, so all requests target the same primary.
  const [first] = asked;
  if (!first) return;
  const waiters = await syncWaiters(first.member).catch(() => null);
  for (const request of asked) {
    if (waiters === null || waiters.has(request.pid)) held.set(request, true);
    else end(request, held.get(request) ? "after_wait" : "at_once");
  }
}

/**
 * Calls `onChange` for PostgreSQL's certificates, and again whenever they are renewed. Files that can't be used are
 * passed over: the agent reports them, and PostgreSQL keeps the former ones too.
 */
async function watchCertificates(
  files: RouterCertificates,
  { clock, signal, onChange }: {
    readonly clock: Clock;
    readonly signal: AbortSignal;
    readonly onChange: () => void;
  },
): Promise<void> {
  for (let known = ""; !signal.aborted; await pause(clock, CHECK_MS, signal)) {
    const found = await readTls(files).then(JSON.stringify, () => known);
    if (found !== known) onChange();
    known = found;
  }
}

interface CachedHost {
  address: string | null;
  askedAtMs: number;
  isAsking: boolean;
}

/** Resolves host names in the background. */
interface HostResolver {
  /** Returns the cached address of a host; null until the first lookup succeeds. */
  addressOf(host: string): string | null;
}

/**
 * Creates a caching host resolver.
 *
 * @param nowMs The time source.
 * @param onChange Called when an address changes.
 */
function createHostResolver(
  nowMs: () => number,
  onChange: () => void,
): HostResolver {
  const all = new Map<string, CachedHost>();

  async function ask(host: string, known: CachedHost): Promise<void> {
    known.isAsking = true;
    known.askedAtMs = nowMs();
    try {
      const { address } = await lookup(host);
      const isNew = address !== known.address;
      known.address = address;
      if (isNew) onChange();
    } catch {
      // Keep the last known address.
    } finally {
      known.isAsking = false;
    }
  }

  return {
    addressOf(host): string | null {
      if (isIP(host) !== 0) return host;
      const known = all.get(host) ??
        { address: null, askedAtMs: -Infinity, isAsking: false };
      if (all.size < MAX_NAMES) all.set(host, known);
      const isOld = nowMs() - known.askedAtMs >= MAX_AGE_MS;
      if (isOld && !known.isAsking) void ask(host, known);
      return known.address;
    },
  };
}

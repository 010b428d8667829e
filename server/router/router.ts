/**
 * The main thread's side of a router. It supervises the threads that relay sessions, and feeds them the routing table,
 * the certificates and a lease. Without a valid lease they route no new session to the primary, so a router that is cut
 * off from the quorum stops doing so within an election timeout.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import {
  type Clock,
  delayToNextTick,
  every,
  type HostPort,
  messageOf,
  nullIf,
  pause,
  Scope,
  withTimeout,
} from "../../base/mod.ts";
import { InstanceError, readTls } from "../../pg/instance/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import type { RouterCertificates } from "./data_path/io/openssl.ts";
import type { HbaCheckSettings } from "./data_path/hba_check.ts";
import type {
  ListeningPorts,
  LoopRequest,
  LoopSettings,
  RouterSettings,
  ThreadEvent,
} from "./data_path/ipc/messages.ts";
import {
  type CancelLookupResult,
  type HeldCancel,
  type LoopQuestion,
  MAX_SURVEY_MS,
  mergeSessionAnswers,
  type SessionAnswer,
  type SessionQuery,
} from "./data_path/questions.ts";
import { EMPTY_ROUTING_TABLE, type Routes } from "./data_path/route_table.ts";
import { mergeStats } from "./data_path/stats.ts";
import { inspectionBudgetMs, mergeProgress, type StopProgress } from "./data_path/stop_progress.ts";
import { shareFreshCalls, WAITERS_INTERVAL_MS } from "./fresh_calls.ts";
import { holdCancel } from "./hold_cancel.ts";
import { HostResolver } from "./host_resolver.ts";
import type { RouterJson } from "./schemas.ts";
import { ThreadPool } from "./thread_pool.ts";

/** Route refreshes per election timeout. With several, one may be late. */
const REFRESHES_PER_TIMEOUT = 4;
/** Lease renewals per election timeout, while sessions need the lease. */
const CONFIRMATIONS_PER_TIMEOUT = 3;
const ANSWER_TIMEOUT_MS = 3300;
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 300;
/** What the loops may take beyond their own time limits before a stop. */
const STOP_SLACK_MS = 1000;
/** The maximum number of threads if none is configured. */
const MAX_DEFAULT_THREADS = 8;
/** The delay before a restart after the threads have failed. */
const RESTART_MS = 1000;
/** The maximum number of concurrent requests to the loops. */
const MAX_REQUESTS = 1000;
const DRAIN_POLL_MS = 100;

const HUNG = "A thread of the router hangs, and its sessions with it; restart pgraft here";

const LOG = logger("router");
const CERTIFICATE_CHECK_MS = 5000;

/** The loops gave no reply: they are restarting, overloaded or hung. */
export class RouterUnavailableError extends Error {}

/** What a router knows of its cluster: through its own node, or through the API of any. */
export interface RouteSource {
  routes(): Routes;
  /** Resolves once the routes reflect everything that was committed before the call. */
  confirm(): Promise<void>;
  /** Answers a loop's question, with null after a failure. It never rejects. */
  answer(question: LoopQuestion): Promise<string | null>;
}

export interface RouterOptions {
  /** A new object has new values. The ports and the number of threads stay as they were at the start. */
  settings(): RouterSettings;
  /** The router's certificate and the CA of PostgreSQL's; null without TLS. */
  readonly certificates: RouterCertificates | null;
  /** The servers' client authentication rules. */
  readonly access: HbaCheckSettings;
  readonly electionTimeoutMs: number;
  readonly clock: Clock;
  readonly source: RouteSource;
  /** Called when {@linkcode Router.report} has changed. */
  onReport(): void;
}

/** Manages the threads that relay sessions: sends them the routes, and answers their questions. */
export class Router {
  /** What the loops last received, so that only changes are sent. */
  #sentSettings: RouterSettings | null = null;
  #sentTable = "";
  readonly #resolver: HostResolver;
  readonly #findWaiters: () => Promise<string | null>;
  readonly #scope = new Scope();
  /** The reply handlers of the requests in progress, by ID. */
  readonly #requests = new Map<number, (reply: unknown) => void>();
  /** How far each loop has come before a planned stop. */
  readonly #progress = new Map<number, StopProgress>();
  /** Null while the threads restart. */
  #pool: ThreadPool | null = null;
  ports: ListeningPorts = { read_write: null, read_only: null };
  #table = EMPTY_ROUTING_TABLE;
  /** When the lease is due for renewal, whether a loop waits for that, and the renewal in progress. */
  #renewLeaseMs = -Infinity;
  #isLeaseWanted = false;
  #renewal: Promise<void> | null = null;
  #isDrained = false;
  #hasCertificates = false;
  /** The last collected statistics. */
  lastStats: RouterJson | null = null;
  #nextId = 1;

  private constructor(private readonly options: RouterOptions, private readonly settings: LoopSettings) {
    const { clock, source } = options;
    this.#resolver = new HostResolver(clock, () => this.refreshRoutes());
    const queryWaiters = (): Promise<string | null> => {
      const primary = this.#table.servers.find(({ epoch }) => epoch > 0);
      return source.answer({ kind: "sync_waiters", member: primary?.member ?? 0 });
    };
    this.#findWaiters = shareFreshCalls(queryWaiters, clock, WAITERS_INTERVAL_MS);
  }

  /**
   * Starts a router.
   *
   * @throws {Error} When it can't listen.
   */
  static async start(options: RouterOptions): Promise<Router> {
    const { certificates, electionTimeoutMs, clock } = options;
    const settings = options.settings();
    const router = new Router(options, {
      ...settings,
      access: options.access,
      threads: settings.threads || Math.min(navigator.hardwareConcurrency, MAX_DEFAULT_THREADS),
      listen: {
        read_write: await resolveListenAddress(settings.readWrite),
        read_only: await resolveListenAddress(settings.readOnly),
      },
    });
    // The certificates must be loaded before the first clients arrive, or those would be rejected.
    router.#hasCertificates = certificates !== null && await readUsableCertificates(certificates) !== null;
    await router.#startThreads();
    const scope = router.#scope;
    scope.onAbort(() => router.#pool?.stop());
    scope.spawn((signal) => router.#keepRunning(signal));
    if (certificates) scope.spawn((signal) => router.#watchCertificates(certificates, signal));

    // An agent that becomes unreachable causes no event, so poll.
    let wasHung = false;
    const timer = every(clock, electionTimeoutMs / REFRESHES_PER_TIMEOUT, () => {
      const { isHung } = router;
      if (isHung && !wasHung) LOG.error(HUNG);
      wasHung = isHung;
      router.refreshRoutes();
      if (router.#isLeaseWanted) scope.spawn(() => router.#renewLease());
    });
    scope.onAbort(timer.cancel);
    return router;
  }

  get isHung(): boolean {
    return this.#pool?.isHung ?? false;
  }

  get lacksCertificate(): boolean {
    return !this.#hasCertificates && this.options.settings().tls === "terminate";
  }

  /** Whether it accepts sessions, and has contact with a quorum. */
  async isReady(): Promise<boolean> {
    const stats = await this.stats().catch(nullIf(RouterUnavailableError));
    return stats !== null && stats.in_contact && !stats.drained;
  }

  /** Sends the routes to the loops if they have changed. */
  refreshRoutes(): void {
    if (!this.#pool) return;
    const settings = this.options.settings();
    if (settings !== this.#sentSettings) this.#pool.send({ kind: "settings", settings });
    this.#sentSettings = settings;
    const { table, hba } = this.options.source.routes();
    this.#table = this.#resolver.resolveTable(table);
    const text = JSON.stringify(this.#table);
    if (text === this.#sentTable) return;
    this.#sentTable = text;
    // A node that has come back, as a new container, may have another address.
    this.#resolver.expireAll();
    this.#pool.send({ kind: "table", table: this.#table, hba });
  }

  /** Collects current statistics. */
  async stats(): Promise<RouterJson> {
    if (this.#pool && this.#pool.nowMs() >= this.#renewLeaseMs) await this.#renewLease();
    return await this.#collectStats();
  }

  /** Asks all loops about their sessions. */
  async query(query: SessionQuery): Promise<SessionAnswer> {
    return mergeSessionAnswers(await this.#request(query));
  }

  /** The router's progress towards a planned stop; null once it has stopped. */
  report(): RouterReport | null {
    const { quietTimeoutMs, holdTimeoutMs } = this.options.settings();
    if (this.#scope.signal.aborted) return null;
    const parts = [...this.#progress.values()];
    const progress: StopProgress = parts.length > 0 ? mergeProgress(parts) : { stop: null, stage: "held" };
    const inspectionMs = progress.stop === null ? 0 : inspectionBudgetMs(this.#pool?.clients ?? 0);
    return { ...progress, patienceMs: quietTimeoutMs + inspectionMs + holdTimeoutMs + STOP_SLACK_MS };
  }

  /** Stops or resumes accepting sessions. Established sessions continue. */
  setDrained(isDrained: boolean): Promise<RouterJson> {
    this.#isDrained = isDrained;
    this.#pool?.sendTo(0, { kind: "drain", isDrained });
    LOG.info(isDrained ? "The router is drained and accepts no new sessions" : "The router accepts sessions again");
    return this.#collectStats();
  }

  /**
   * Stops accepting sessions, and after `graceMs` terminates each between two transactions. Resolves when none is left,
   * at the timeout, or when the signal aborts.
   */
  async drain(timeoutMs: number, signal: AbortSignal, graceMs = 0): Promise<void> {
    const { clock } = this.options;
    const deadlineMs = clock.nowMs() + timeoutMs;
    const endingMs = clock.nowMs() + graceMs;
    await this.setDrained(true).catch(logAtDebug("The drained router gave no statistics"));
    while (this.#pool && !signal.aborted && clock.nowMs() < deadlineMs) {
      if (clock.nowMs() >= endingMs) this.#pool.send({ kind: "end_idle" });
      const stats = await this.#collectStats().catch(nullIf(RouterUnavailableError));
      if (stats?.threads.every((clients) => clients === 0)) return;
      await pause(clock, DRAIN_POLL_MS, signal);
    }
  }

  /** Stops the router and ends all its sessions. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }

  async #startThreads(): Promise<void> {
    const pool: ThreadPool = new ThreadPool(this.settings, (event, loop) => this.#handle(pool, event, loop));
    const ports = await pool.start();
    this.ports = ports;
    this.#pool = pool;
    this.#sentTable = "";
    this.#sentSettings = null;
    LOG.info("The router listens", { readWrite: ports.read_write, readOnly: ports.read_only });
    pool.sendTo(0, { kind: "drain", isDrained: this.#isDrained });
    this.#sendCertificates();
    this.refreshRoutes();
    if (this.#scope.signal.aborted) await pool.stop();
  }

  /** Starts the threads again whenever they have ended. */
  async #keepRunning(signal: AbortSignal): Promise<void> {
    for (;;) {
      const why = await this.#pool?.ended;
      if (this.#pool && !signal.aborted) {
        LOG.error("The router stopped unexpectedly and is restarting", { reason: why });
      }
      this.#pool = null;
      this.#progress.clear();
      await pause(this.options.clock, RESTART_MS, signal);
      if (signal.aborted) return;
      await this.#startThreads().catch((error) => LOG.error(messageOf(error)));
    }
  }

  #sendCertificates(): void {
    const files = this.options.certificates;
    if (files && this.#hasCertificates) this.#pool?.send({ kind: "certificates", files });
  }

  /** Renews the lease. Concurrent callers share one renewal. */
  #renewLease(): Promise<void> {
    this.#renewal ??= this.#takeLease().finally(() => {
      this.#renewal = null;
    });
    return this.#renewal;
  }

  /**
   * A linearizable read applies everything committed before it began. The lease ends one election timeout after that
   * start, so this router misses a change of primary for one election timeout at most.
   */
  async #takeLease(): Promise<void> {
    const { source, electionTimeoutMs } = this.options;
    const pool = this.#pool;
    if (!pool) return;
    const startedMs = pool.nowMs();
    try {
      await source.confirm();
    } catch (error) {
      // Whatever the cause, the old lease expires. If a renewal is still wanted, the next tick retries.
      return LOG.debug("The router could not renew its lease", { reason: messageOf(error) });
    }

    this.#isLeaseWanted = false;
    this.#renewLeaseMs = startedMs + electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT;
    // The loops must have the confirmed routes before the lease that vouches for them.
    this.refreshRoutes();
    pool.send({ kind: "lease", untilMs: startedMs + electionTimeoutMs, renewMs: this.#renewLeaseMs });
  }

  #handle(pool: ThreadPool, event: ThreadEvent, loop: number): void {
    switch (event.kind) {
      case "reply":
        return this.#requests.get(event.id)?.(event.reply);
      case "renew_lease":
        this.#isLeaseWanted = true;
        return this.#scope.spawn(() => this.#renewLease());
      case "progress":
        this.#progress.set(loop, event.progress);
        return this.options.onReport();
      case "question":
        return this.#scope.spawn(() =>
          this.#answer(event.question).then((answer) => pool.sendTo(loop, { kind: "answer", id: event.id, answer }))
        );
      case "log":
        return LOG[event.level](event.message, event.fields);
    }
  }

  async #answer(question: LoopQuestion | HeldCancel): Promise<string | null> {
    if (question.kind === "held_cancel") {
      const isEpochOpen = (): boolean => !this.#scope.signal.aborted && this.#table.epoch === question.epoch;
      return await holdCancel(question.pid, isEpochOpen, this.#findWaiters);
    }
    if (question.kind === "cancel") return await this.#lookUpCancel(question);
    return await this.options.source.answer(question);
  }

  /** Offers a cancel request to this router's loops, and then to the other routers. */
  async #lookUpCancel(question: Extract<LoopQuestion, { kind: "cancel" }>): Promise<string> {
    const { source } = this.options;
    // A loop that holds the request for a commit lets the query time out, so no reply counts as taken.
    const reply = await this.query(question).catch(nullIf(RouterUnavailableError));
    const local = reply ?? { isTaken: true, members: [] };
    const answer = local.isTaken ? null : await source.answer(question);
    const { isTaken, members }: CancelLookupResult = answer === null ? local : JSON.parse(answer);
    return JSON.stringify({ isTaken, members: [...local.members, ...members] });
  }

  async #collectStats(): Promise<RouterJson> {
    if (this.isHung) throw new RouterUnavailableError(HUNG);
    this.lastStats = mergeStats(await this.#request({ kind: "stats" }));
    return this.lastStats;
  }

  /** Returns the replies of all loops. */
  async #request<T>(request: LoopRequest): Promise<T[]> {
    if (!this.#pool || this.#requests.size >= MAX_REQUESTS) {
      throw new RouterUnavailableError("The router is restarting or overloaded; try again");
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    const id = this.#nextId++;
    const expected = this.#pool.size;
    const replies: T[] = [];
    this.#requests.set(id, (reply) => {
      replies.push(reply as T);
      if (replies.length === expected) resolve();
    });
    this.#pool.send({ kind: "request", id, request });
    await withTimeout(promise, {
      clock: this.options.clock,
      timeoutMs: request.kind === "survey" ? SURVEY_TIMEOUT_MS : ANSWER_TIMEOUT_MS,
      signal: this.#scope.signal,
    });
    this.#requests.delete(id);
    if (replies.length < expected) throw new RouterUnavailableError("The router does not answer");
    return replies;
  }

  /** Has the loops reload the certificates whenever the files change. */
  async #watchCertificates(files: RouterCertificates, signal: AbortSignal): Promise<void> {
    const { clock } = this.options;
    let loaded = "";
    while (!signal.aborted) {
      const contents = await readUsableCertificates(files);
      if (contents !== null && contents !== loaded) {
        loaded = contents;
        this.#hasCertificates = true;
        this.#sendCertificates();
      }
      await pause(clock, delayToNextTick(clock.nowMs(), CERTIFICATE_CHECK_MS), signal);
    }
  }
}

async function resolveListenAddress(listen: HostPort | null): Promise<HostPort | null> {
  if (listen === null || isIP(listen.host) !== 0) return listen;
  return { ...listen, host: (await lookup(listen.host)).address };
}

/** Returns the files' contents; null if they are unusable. The agent reports that, and PostgreSQL ignores them too. */
function readUsableCertificates(files: RouterCertificates): Promise<string | null> {
  return readTls(files).then(JSON.stringify, nullIf(InstanceError));
}

import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import {
  type Clock,
  delayToNextTick,
  every,
  type HostPort,
  messageOf,
  pause,
  Scope,
  withTimeout,
} from "../../base/mod.ts";
import { readTls } from "../../pg/instance/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { shareFreshCalls, WAITERS_INTERVAL_MS } from "./fresh_calls.ts";
import type { HbaCheckSettings } from "./data_path/loop/hba_check.ts";
import {
  type CancelLookupResult,
  type CancelVerdict,
  type HeldCancel,
  inspectionBudgetMs,
  type ListeningPorts,
  type LoopRequest,
  type LoopSettings,
  MAX_SURVEY_MS,
  mergeProgress,
  mergeSessionAnswers,
  type RouterSettings,
  type SessionQuery,
  type StopProgress,
  type ThreadEvent,
} from "./data_path/loop/messages.ts";
import type { RouterCertificates } from "./data_path/io/openssl.ts";
import { EMPTY_ROUTING_TABLE, type Routes, type RoutingTable } from "./data_path/route_table.ts";
import type { LoopQuestion, RouterJson, SessionAnswer } from "./schemas.ts";
import { mergeStats, ThreadPool } from "./thread_pool.ts";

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
/** How long a resolved address is cached. */
const ADDRESS_TTL_MS = 5000;
const LOOKUP_RETRY_MS = 1000;
/** The size of that cache. A cluster has far fewer members. */
const MAX_HOSTS = 1000;

/** What a router knows of its cluster: through its own node, or through the API of any. */
export interface RouteSource {
  routes(): Routes;
  /** Resolves once the routes reflect everything that was committed before the call. */
  confirm(): Promise<void>;
  /** It never rejects. */
  answer(question: LoopQuestion): Promise<string | null>;
}

export interface RouterOptions {
  /** A new object has new values. The ports and the number of threads stay as they were at the start. */
  settings(): RouterSettings;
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

/** Manages the threads that relay sessions: sends them the routes, and answers their questions. */
export class Router {
  #sentSettings: RouterSettings | null = null;
  readonly #addresses = new Map<string, { address: string | null; dueMs: number; isAsking: boolean }>();
  readonly #findWaiters: () => Promise<string | null>;
  readonly #scope = new Scope();
  readonly #requests = new Map<number, (reply: unknown) => void>();
  /** How far each loop has come before a planned stop. */
  readonly #progress = new Map<number, StopProgress>();
  #pool: ThreadPool | null = null;
  ports: ListeningPorts = { read_write: null, read_only: null };
  #table = EMPTY_ROUTING_TABLE;
  #sentTable = "";
  #renewLeaseMs = -Infinity;
  #isLeaseWanted = false;
  #confirming: Promise<void> | null = null;
  #isDrained = false;
  #hasCertificates = false;
  /** The last collected statistics. */
  lastStats: RouterJson | null = null;
  #nextId = 1;

  private constructor(private readonly options: RouterOptions, private readonly settings: LoopSettings) {
    const { clock, source } = options;
    this.#findWaiters = shareFreshCalls(
      () =>
        source.answer({ kind: "sync_waiters", member: this.#table.servers.find(({ epoch }) => epoch)?.member ?? 0 }),
      clock,
      WAITERS_INTERVAL_MS,
    );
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
      listen: { read_write: await addressFor(settings.readWrite), read_only: await addressFor(settings.readOnly) },
    });
    // The certificates must be loaded before the first clients arrive, or those would be rejected.
    router.#hasCertificates = certificates !== null && await readTls(certificates).then(() => true, () => false);
    await router.#startThreads();
    const scope = router.#scope;
    scope.onAbort(() => router.#pool?.stop());
    scope.spawn((signal) => router.#keepRunning(signal));
    if (certificates) scope.spawn((signal) => router.#watchCertificates(certificates, signal));
    // An agent's silence causes no event, so poll.
    let wasHung = false;
    const timer = every(clock, electionTimeoutMs / REFRESHES_PER_TIMEOUT, () => {
      const { isHung } = router;
      if (isHung && !wasHung) LOG.error(HUNG);
      wasHung = isHung;
      router.refreshRoutes();
      if (router.#isLeaseWanted) scope.spawn(() => router.#confirm());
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

  /** Whether it takes sessions, and has contact with a majority. */
  isReady(): Promise<boolean> {
    return this.stats().then(({ in_contact, drained }) => in_contact && !drained, () => false);
  }

  /** Sends the routes to the loops if they have changed. */
  refreshRoutes(): void {
    if (!this.#pool) return;
    const settings = this.options.settings();
    if (settings !== this.#sentSettings) this.#pool.send({ kind: "settings", settings });
    this.#sentSettings = settings;
    const { table, hba } = this.options.source.routes();
    this.#table = resolveHosts(table, (host) => this.#addressOf(host));
    const text = JSON.stringify(this.#table);
    if (text === this.#sentTable) return;
    this.#sentTable = text;
    // A node that has come back, as a new container, may have another address.
    for (const known of this.#addresses.values()) known.dueMs = -Infinity;
    this.#pool.send({ kind: "table", table: this.#table, hba });
  }

  /** Collects current statistics. */
  async stats(): Promise<RouterJson> {
    if (this.#pool && this.#pool.nowMs() >= this.#renewLeaseMs) await this.#confirm();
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
      const stats = await this.#collectStats().catch(() => null);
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
    const ports = this.ports = await pool.start();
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
  #confirm(): Promise<void> {
    return this.#confirming ??= this.#takeLease().finally(() => this.#confirming = null);
  }

  /**
   * A linearizable read applies everything committed before it began. The lease ends one election timeout after that
   * start, so this router misses a change of primary for one election timeout at most.
   */
  async #takeLease(): Promise<void> {
    const [pool, { source, electionTimeoutMs }] = [this.#pool, this.options];
    if (!pool) return;
    const startedMs = pool.nowMs();
    try {
      await source.confirm();
    } catch {
      // The old lease expires. If a renewal is still wanted, the next tick retries.
      return;
    }
    this.#isLeaseWanted = false;
    this.#renewLeaseMs = startedMs + electionTimeoutMs / CONFIRMATIONS_PER_TIMEOUT;
    this.refreshRoutes();
    pool.send({ kind: "lease", untilMs: startedMs + electionTimeoutMs, renewMs: this.#renewLeaseMs });
  }

  #handle(pool: ThreadPool, event: ThreadEvent, loop: number): void {
    switch (event.kind) {
      case "reply":
        return this.#requests.get(event.id)?.(event.reply);
      case "renew_lease":
        this.#isLeaseWanted = true;
        return this.#scope.spawn(() => this.#confirm());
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
    const { source } = this.options;
    if (question.kind === "held_cancel") {
      const isEpochOpen = (): boolean => !this.#scope.signal.aborted && this.#table.epoch === question.epoch;
      return await holdCancel(question.pid, isEpochOpen, this.#findWaiters);
    }
    if (question.kind !== "cancel") return await source.answer(question);
    // A cancel request goes to this router's loops, and then to the other routers. Only a loop that holds it for a
    // commit lets the query time out.
    const own = await this.query(question).catch(() => ({ isTaken: true, members: [] }));
    const answer = own.isTaken ? null : await source.answer(question);
    const { isTaken, members }: CancelLookupResult = answer === null ? own : JSON.parse(answer);
    return JSON.stringify({ isTaken, members: [...own.members, ...members] });
  }

  async #collectStats(): Promise<RouterJson> {
    if (this.isHung) throw new Error(HUNG);
    return this.lastStats = mergeStats(await this.#request({ kind: "stats" }));
  }

  /** Returns the replies of all loops. */
  async #request<T>(request: LoopRequest): Promise<T[]> {
    if (!this.#pool || this.#requests.size >= MAX_REQUESTS) {
      throw new Error("The router is restarting or overloaded; try again");
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    const [id, expected] = [this.#nextId++, this.#pool.size];
    const replies: T[] = [];
    this.#requests.set(id, (reply) => {
      if (replies.push(reply as T) === expected) resolve();
    });
    this.#pool.send({ kind: "request", id, request });
    await withTimeout(promise, {
      clock: this.options.clock,
      timeoutMs: request.kind === "survey" ? SURVEY_TIMEOUT_MS : ANSWER_TIMEOUT_MS,
      signal: this.#scope.signal,
    });
    this.#requests.delete(id);
    if (replies.length < expected) throw new Error("The router does not answer");
    return replies;
  }

  /** Unusable files are ignored: the agent reports them, and PostgreSQL keeps the former ones too. */
  async #watchCertificates(files: RouterCertificates, signal: AbortSignal): Promise<void> {
    const { clock } = this.options;
    const nextCheck = (): Promise<void> => pause(clock, delayToNextTick(clock.nowMs(), CERTIFICATE_CHECK_MS), signal);
    for (let known = ""; !signal.aborted; await nextCheck()) {
      const found = await readTls(files).then(JSON.stringify, () => known);
      if (found === known) continue;
      known = found;
      this.#hasCertificates = true;
      this.#sendCertificates();
    }
  }

  /** Returns the cached address of a host, and resolves it in the background; null until a lookup has succeeded. */
  #addressOf(host: string): string | null {
    if (isIP(host) !== 0) return host;
    const known = this.#addresses.get(host) ?? { address: null, dueMs: -Infinity, isAsking: false };
    if (this.#addresses.size < MAX_HOSTS) this.#addresses.set(host, known);
    const nowMs = this.options.clock.nowMs();
    if (known.isAsking || nowMs < known.dueMs) return known.address;
    known.isAsking = true;
    known.dueMs = nowMs + ADDRESS_TTL_MS;
    // After a failure the last known address stays.
    // deno-lint-ignore house/owned-work -- A lookup can't be aborted, and a stop must not wait for it.
    lookup(host).then(({ address }) => {
      if (address === known.address) return;
      known.address = address;
      this.refreshRoutes();
    }).catch(() => known.dueMs = nowMs + LOOKUP_RETRY_MS).finally(() => known.isAsking = false);
    return known.address;
  }
}

/** Resolves the host names in a routing table. Omits targets that are not resolved yet. */
function resolveHosts(routes: RoutingTable, addressOf: (host: string) => string | null): RoutingTable {
  const resolve = <T extends HostPort>(target: T | null): T | null => {
    const host = target && addressOf(target.host);
    return target && host ? { ...target, host } : null;
  };
  const primary = resolve(routes.primary);
  return {
    ...routes,
    primary,
    why: routes.primary && !primary ? `The address of ${routes.primary.host} is not known` : routes.why,
    standbys: routes.standbys.flatMap((one) => resolve(one) ?? []),
    servers: routes.servers.flatMap((one) => resolve(one) ?? []),
    fallback: resolve(routes.fallback),
    lastResort: resolve(routes.lastResort),
  };
}

async function addressFor(listen: HostPort | null): Promise<HostPort | null> {
  if (listen === null || isIP(listen.host) !== 0) return listen;
  return { ...listen, host: (await lookup(listen.host)).address };
}

/**
 * Holds a cancel request back while its backend waits for standbys. PostgreSQL would end the wait and report success
 * for a commit that no standby has (T1). A failed query counts as waiting.
 *
 * @param findWaiters Gives the process IDs that wait, with commas; null if the primary does not answer.
 */
export async function holdCancel(
  pid: number,
  isEpochOpen: () => boolean,
  findWaiters: () => Promise<string | null>,
): Promise<CancelVerdict> {
  for (let verdict: CancelVerdict = "at_once"; isEpochOpen(); verdict = "after_wait") {
    if ((await findWaiters())?.split(",").includes(`${pid}`) === false) return verdict;
  }
  return "over";
}

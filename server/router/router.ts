/**
 * The main thread's side of a router. It supervises the threads that relay sessions, and feeds them the routing table,
 * the certificates and a lease. Without a valid lease they route no new session to the primary, so a router that is cut
 * off from the quorum stops doing so within an election timeout.
 *
 * Each thread runs one event loop, called a *loop* here. Before a *planned stop* of the primary, such as a switchover,
 * the loops *hold* (pause) their sessions, and the router reports their progress to the cluster.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import {
  type Clock,
  every,
  type HostPort,
  isLoopback,
  isUnspecified,
  messageOf,
  nullIf,
  openFileLimit,
  pause,
  Scope,
} from "../../base/mod.ts";
import type { MemberId } from "../../pg/cluster/mod.ts";
import type { RouterReport } from "../../pg/policy/mod.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { AvoidedStandbys, type UnreachableStandby } from "./avoided_standbys.ts";
import { expiryMsOf, readUsableCertificates, watchCertificates } from "./certificate_watch.ts";
import type { ConnectResult } from "./data_path/connect_failure.ts";
import type { HbaCheckSettings } from "./data_path/hba_check.ts";
import { LocalNetworks } from "./data_path/local_networks.ts";
import type { RouterCertificates } from "./data_path/io/openssl.ts";
import type {
  ListeningPorts,
  ListeningSockets,
  LoopSettings,
  RouterSettings,
  SelfTestFailure,
  ThreadEvent,
} from "./data_path/ipc/messages.ts";
import {
  type CancelLookupResult,
  type HeldCancel,
  type LoopQuestion,
  mergeSessionAnswers,
  type SessionAnswer,
  type SessionQuery,
  type TargetCheck,
} from "./data_path/questions.ts";
import { EMPTY_ROUTING_TABLE, isPrimaryTarget, type Routes } from "./data_path/route_table.ts";
import { mergeStats } from "./data_path/stats.ts";
import { inspectionBudgetMs, mergeProgress, type StopProgress } from "./data_path/stop_progress.ts";
import { defaultWaitTimeoutMs } from "./data_path/timeouts.ts";
import { shareFreshCalls, WAITERS_INTERVAL_MS } from "./fresh_calls.ts";
import { holdCancel } from "./hold_cancel.ts";
import { HostResolver } from "./host_resolver.ts";
import { LeaseKeeper } from "./lease_keeper.ts";
import { LoopRequests, RouterUnavailableError } from "./loop_requests.ts";
import type { RouterJson } from "./schemas.ts";
import { failsProbe } from "./self_test/history.ts";
import type { SelfTestJson } from "./self_test/schemas.ts";
import { SelfTester, type SelfTestOptions } from "./self_test/tester.ts";
import { targetsOf } from "./target_checks.ts";
import { ThreadPool } from "./thread_pool.ts";

/** Route refreshes per election timeout. With several, one may be late. */
const REFRESHES_PER_TIMEOUT = 2;
/** What the loops may take beyond their own time limits before a stop. */
const STOP_SLACK_MS = 1000;
/** The maximum number of threads if none is configured. */
const MAX_DEFAULT_THREADS = 8;
/** The delay before a restart after the threads have failed. */
const RESTART_MS = 1000;
const DRAIN_POLL_MS = 100;
/** The index of the loop that accepts connections. */
const LISTENING_LOOP = 0;

const HUNG = "A router thread is not responding, and its sessions are blocked. Restart pgraft on this node";

const LOG = logger("router");

/** What a router knows of its cluster: through its own node, or through the API of any. */
export interface RouteSource {
  routes(router?: { readonly isStandalone: boolean }): Routes;
  /** Resolves once the routes reflect everything that was committed before the call. */
  confirm(): Promise<void>;
  /** Answers a loop's question, with null after a failure. It never rejects. */
  answer(question: LoopQuestion): Promise<string | null>;
}

export interface RouterOptions {
  /**
   * The current settings. Changes are detected by identity, so return a new object for new values. The ports and the
   * number of threads stay as they were at the start.
   */
  settings(): RouterSettings;
  /** The router's certificate and the CA of PostgreSQL's; null without TLS. */
  readonly certificates: RouterCertificates | null;
  /** The servers' client authentication rules. */
  readonly access: HbaCheckSettings;
  /** Sockets that already listen on the configured addresses. They stay open when the router drains or stops. */
  readonly sockets?: ListeningSockets | undefined;
  /** The current value, which can change at run time. */
  electionTimeoutMs(): number;
  readonly clock: Clock;
  readonly source: RouteSource;
  /** Called when {@linkcode Router.report} has changed. */
  onReport(): void;
  /** Null to run no self-tests. */
  readonly selfTest: SelfTestOptions | null;
  /** Called when {@linkcode Router.unreachableStandbys} has changed. */
  onUnreachableStandbys?(): void;
}

/** Manages the threads that relay sessions: sends them the routes, and answers their questions. */
export class Router {
  readonly #resolver: HostResolver;
  readonly #avoided: AvoidedStandbys;
  /** Lists the primary's backends that wait for synchronous standbys, as comma-separated process IDs. */
  readonly #findWaiters: () => Promise<string | null>;
  readonly #scope = new Scope();
  readonly #requests: LoopRequests;
  readonly #lease: LeaseKeeper;
  readonly #tester: SelfTester | null;
  /** Read once, so that threads which restart while the limit is lowered do not keep the lower one. */
  readonly #fileLimit = openFileLimit();
  /** How far each loop has come before a planned stop. */
  readonly #progress = new Map<number, StopProgress>();

  /** Null while the threads restart. */
  #pool: ThreadPool | null = null;
  /** The routes, with resolved addresses. */
  #table = EMPTY_ROUTING_TABLE;
  /** The routes as the cluster has sent them. Unlike `#table`, they have a primary even if its name does not resolve. */
  #offeredTable = EMPTY_ROUTING_TABLE;
  #isDrained = false;
  /** What the loops last received, so that only changes are sent. */
  #sentSettings: RouterSettings | null = null;
  #sentTableJson = "";
  /** When the loaded certificates expire; null if none are loaded. */
  #certificateExpiryMs: number | null = null;

  /** The ports on which the threads last listened. Only this class writes the field. */
  ports: ListeningPorts = { read_write: null, read_only: null };
  /** The last collected statistics. Only this class writes the field. */
  lastStats: RouterJson | null = null;

  private constructor(private readonly options: RouterOptions, private readonly startSettings: LoopSettings) {
    const { clock, source, electionTimeoutMs } = options;
    this.#requests = new LoopRequests(clock, this.#scope.signal);
    this.#lease = new LeaseKeeper({
      electionTimeoutMs,
      pool: () => this.#pool,
      confirmRoutes: () => source.confirm(),
      sendRoutes: () => this.refreshRoutes(),
    });
    this.#tester = options.selfTest && new SelfTester({
      ...options.selfTest,
      clock,
      test: () => this.#runSelfTest(),
      table: () => this.#offeredTable,
      waitTimeoutMs: () => options.settings().waitTimeoutMs ?? defaultWaitTimeoutMs(this.#table.failoverTimeoutMs),
    });
    this.#resolver = new HostResolver(clock, () => this.refreshRoutes());
    this.#avoided = new AvoidedStandbys({
      clock,
      scope: this.#scope,
      check: (member) => this.#checkConnection(member),
      onRoutesChange: () => this.refreshRoutes(),
      onReportChange: () => options.onUnreachableStandbys?.(),
    });
    const queryWaiters = (): Promise<string | null> => {
      const primary = this.#table.servers.find(isPrimaryTarget);
      // Without a primary, the question names no member (ID 0) and is answered with null.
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
    const { certificates } = options;
    const settings = options.settings();
    const router = new Router(options, {
      ...settings,
      access: options.access,
      sockets: options.sockets,
      threads: settings.threads || Math.min(navigator.hardwareConcurrency, MAX_DEFAULT_THREADS),
      listen: {
        read_write: await resolveListenAddress(settings.readWrite),
        read_only: await resolveListenAddress(settings.readOnly),
      },
    });
    // The certificates must be loaded before the first clients arrive, or those would be rejected.
    const contents = certificates && await readUsableCertificates(certificates);
    router.#certificateExpiryMs = contents && expiryMsOf(contents);
    await router.#startThreads();
    router.#startBackgroundWork();
    return router;
  }

  get isHung(): boolean {
    return this.#pool?.isHung ?? false;
  }

  /** The standbys that get no readers from this router, because it cannot connect to them. */
  get unreachableStandbys(): UnreachableStandby[] {
    return this.#avoided.unreachable;
  }

  /** The number of client connections. Unlike {@linkcode stats}, it asks neither the loops nor the cluster. */
  get clients(): number {
    return this.#pool?.clients ?? 0;
  }

  /** Whether the router is configured to terminate TLS, but has no usable certificate yet. */
  get lacksCertificate(): boolean {
    return this.#certificateExpiryMs === null && this.options.settings().tls === "terminate";
  }

  /** The result of its recent self-tests; null if it runs none. */
  get selfTest(): SelfTestJson | null {
    return this.#tester?.result() ?? null;
  }

  /**
   * Returns why load balancers should avoid this router; null if they should not. It stays ready while logins only wait
   * for a new primary. Anybody can read the reason, so it is a fixed text.
   */
  async whyNotReady(): Promise<string | null> {
    const hasExpired = (this.#certificateExpiryMs ?? Infinity) <= Date.now();
    if (hasExpired && this.options.settings().tls === "terminate") return "The router's certificate has expired";

    const stats = await this.stats().catch(nullIf(RouterUnavailableError));
    if (stats === null) return "The router is not responding";
    if (stats.drained) return "The router is drained";
    if (!stats.has_quorum) return "The router cannot confirm the primary with a quorum";

    const { selfTest } = this;
    return selfTest && failsProbe(selfTest) ? "The router's self-tests are failing" : null;
  }

  /** Sends the settings and routes to the loops if they have changed. */
  refreshRoutes(): void {
    // `#startThreads` sends everything to the next pool.
    if (!this.#pool) return;
    const settings = this.options.settings();
    if (settings !== this.#sentSettings) this.#pool.send({ kind: "settings", settings });
    this.#sentSettings = settings;
    const { table, hba, security } = this.options.source.routes();
    this.#offeredTable = table;
    const resolved = this.#resolver.resolveTable(table);
    this.#table = this.ports.read_only === null ? resolved : this.#avoided.apply(table, resolved);
    // The table names the pg_hba rules by their versions, so it changes whenever they do.
    const text = JSON.stringify([this.#table, security]);
    if (text === this.#sentTableJson) return;
    this.#sentTableJson = text;
    // A node that has come back, as a new container, may have another address.
    this.#resolver.expireAll();
    this.#pool.send({ kind: "table", table: this.#table, hba, security });
    this.#tester?.onRoutes();
  }

  /** Collects current statistics. */
  async stats(): Promise<RouterJson> {
    // An idle router's lease has expired, which the statistics would show as lost contact.
    if (this.#lease.isDue) await this.#lease.renew();
    return await this.#collectStats();
  }

  /** Asks all loops about their sessions. */
  async query(query: SessionQuery): Promise<SessionAnswer> {
    const [answers, checks] = await Promise.all([
      this.#requests.send<SessionAnswer>(this.#pool, query),
      Promise.all(targetsOf(query).map((member) => this.#checkTarget(member))),
    ]);
    return { ...mergeSessionAnswers(answers), checks };
  }

  /** The router's progress towards a planned stop; null once it has stopped. */
  report(): RouterReport | null {
    const { quietTimeoutMs, holdTimeoutMs } = this.options.settings();
    if (this.#scope.signal.aborted) return null;
    const parts = [...this.#progress.values()];
    // If no loop has reported, the router knows of no stop. The final stage says that nobody need wait for it.
    const progress: StopProgress = parts.length > 0 ? mergeProgress(parts) : { stop: null, stage: "held" };
    const inspectionMs = progress.stop === null ? 0 : inspectionBudgetMs(this.#pool?.clients ?? 0);
    // `patienceMs` tells the cluster how long to wait for this router: the sum of the time limits of all stages.
    return { ...progress, patienceMs: quietTimeoutMs + inspectionMs + holdTimeoutMs + STOP_SLACK_MS };
  }

  /** Stops or resumes accepting sessions. Established sessions continue. */
  setDrained(isDrained: boolean): Promise<RouterJson> {
    this.#isDrained = isDrained;
    this.#pool?.sendTo(LISTENING_LOOP, { kind: "drain", isDrained });
    this.#tester?.setDrained(isDrained);
    if (isDrained) LOG.info("router_drained", "Router is rejecting new connections");
    else LOG.info("router_resumed", "Router is accepting connections again");
    return this.#collectStats();
  }

  /**
   * Stops accepting sessions, and after `graceMs` terminates each between two transactions. Resolves when none is left,
   * at the timeout, or when the signal aborts.
   */
  async drain(timeoutMs: number, signal: AbortSignal, graceMs = 0): Promise<void> {
    const { clock } = this.options;
    const deadlineMs = clock.nowMs() + timeoutMs;
    const graceEndMs = clock.nowMs() + graceMs;
    await this.setDrained(true).catch(logAtDebug("Could not read the statistics of the drained router"));
    while (this.#pool && !signal.aborted && clock.nowMs() < deadlineMs) {
      if (clock.nowMs() >= graceEndMs) this.#pool.send({ kind: "end_idle" });
      const stats = await this.#collectStats().catch(nullIf(RouterUnavailableError));
      if (stats?.threads.every((clients) => clients === 0)) return;
      await pause(clock, DRAIN_POLL_MS, signal);
    }
  }

  /** Stops the router and ends all its sessions. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }

  #startBackgroundWork(): void {
    const { certificates, electionTimeoutMs, clock } = this.options;
    const scope = this.#scope;
    scope.onAbort(() => this.#pool?.stop());
    scope.spawn((signal) => this.#keepRunning(signal));
    scope.spawn(async (signal) => await this.#tester?.run(signal));
    if (certificates) {
      scope.spawn((signal) =>
        watchCertificates(certificates, clock, signal, (contents) => {
          this.#certificateExpiryMs = expiryMsOf(contents);
          this.#sendCertificates();
        })
      );
    }

    // Neither a hung thread nor an agent that becomes unreachable causes an event, so poll.
    let wasHung = false;
    const timer = every(clock, electionTimeoutMs() / REFRESHES_PER_TIMEOUT, () => {
      const { isHung } = this;
      if (isHung && !wasHung) {
        LOG.error("router_thread_hung", "Router thread is not responding", { hint: "Restart pgraft on this node." });
      }
      wasHung = isHung;
      this.refreshRoutes();
      if (this.#lease.isRequested) scope.spawn(() => this.#lease.renew());
    });
    scope.onAbort(timer.cancel);
  }

  async #startThreads(): Promise<void> {
    // `refreshRoutes()` below sends the settings that have changed since the router's start.
    const pool: ThreadPool = new ThreadPool(
      this.startSettings,
      this.#fileLimit,
      (event, loop) => this.#onThreadEvent(pool, event, loop),
    );
    const ports = await pool.start();
    this.ports = ports;
    this.#pool = pool;
    this.#sentTableJson = "";
    this.#sentSettings = null;
    LOG.info("router_listening", "Router is listening", {
      read_write_port: ports.read_write,
      read_only_port: ports.read_only,
    });
    pool.sendTo(LISTENING_LOOP, { kind: "drain", isDrained: this.#isDrained });
    this.#sendCertificates();
    this.refreshRoutes();
    // If the router was stopped during the start, its abort handler did not see this pool.
    if (this.#scope.signal.aborted) await pool.stop();
  }

  /** Starts the threads again whenever they have ended. */
  async #keepRunning(signal: AbortSignal): Promise<void> {
    for (;;) {
      // There is no pool after a failed restart, which is then retried after the delay.
      if (this.#pool) {
        const reason = await this.#pool.ended;
        if (!signal.aborted) LOG.error("router_crashed", "Router stopped unexpectedly, restarting", { reason });
      }
      this.#pool = null;
      this.#progress.clear();
      await pause(this.options.clock, RESTART_MS, signal);
      if (signal.aborted) return;
      await this.#startThreads().catch((error) =>
        LOG.error("router_restart_failed", "Could not restart the router", { reason: messageOf(error) })
      );
    }
  }

  #sendCertificates(): void {
    const files = this.options.certificates;
    if (files && this.#certificateExpiryMs !== null) this.#pool?.send({ kind: "certificates", files });
  }

  /** Handles a loop's event. Answers go to the `pool` that asked, even if the threads have been restarted since. */
  #onThreadEvent(pool: ThreadPool, event: ThreadEvent, loop: number): void {
    switch (event.kind) {
      case "reply":
        return this.#requests.deliverReply(event.id, event.reply);
      case "renew_lease":
        return this.#scope.spawn(() => this.#lease.request());
      case "login_failed":
        return this.#tester?.onLoginFailure();
      case "standby_failed":
        return this.#avoided.recordFailure(event.target);
      case "progress":
        this.#progress.set(loop, event.progress);
        return this.options.onReport();
      case "question":
        return this.#scope.spawn(() =>
          this.#answer(event.question).then((answer) => pool.sendTo(loop, { kind: "answer", id: event.id, answer }))
        );
      case "log":
        return LOG.log(event.level, event.code, event.message, event.fields);
    }
  }

  async #answer(question: LoopQuestion | HeldCancel): Promise<string | null> {
    if (question.kind === "held_cancel") {
      const isEpochOpen = (): boolean => !this.#scope.signal.aborted && this.#table.epoch === question.epoch;
      return await holdCancel(question.pid, isEpochOpen, this.#findWaiters);
    }
    if (question.kind === "cancel") return JSON.stringify(await this.#lookUpCancel(question));
    return await this.options.source.answer(question);
  }

  /** Offers a cancel request to this router's loops, and then to the other routers. */
  async #lookUpCancel(question: Extract<LoopQuestion, { kind: "cancel" }>): Promise<CancelLookupResult> {
    const local = await this.query(question).catch(nullIf(RouterUnavailableError));
    // A loop defers the cancellation of a backend whose commit waits for standbys, and the query may time out
    // meanwhile. So a missing reply counts as "a local loop has taken the request".
    if (local === null || local.isTaken) return { isTaken: true, members: [] };

    const answer = await this.options.source.answer(question);
    if (answer === null) return { isTaken: false, members: local.members };
    const remote: CancelLookupResult = JSON.parse(answer);
    return { isTaken: remote.isTaken, members: [...local.members, ...remote.members] };
  }

  /** Whether this host has the address that the router listens on. A virtual one may be on another host, or on none. */
  #hasTestedAddress(): boolean {
    const { listen } = this.startSettings;
    const host = (listen.read_write ?? listen.read_only)?.host;
    if (host === undefined || isUnspecified(host) || isLoopback(host)) return true;
    const networks = new LocalNetworks();
    networks.refresh(this.options.clock.nowMs());
    return networks.isLocal(host);
  }

  async #runSelfTest(): Promise<SelfTestFailure | null> {
    // The test passes only through the listening loop, but clients are handed to all.
    if (this.isHung) return { error: "a router thread is not responding", isFull: false };
    try {
      const request = { kind: "self_test" } as const;
      const [failure = null] = await this.#requests.send<SelfTestFailure | null>(this.#pool, request, LISTENING_LOOP);
      return failure && { ...failure, lacksAddress: !this.#hasTestedAddress() };
    } catch (error) {
      if (!(error instanceof RouterUnavailableError)) throw error;
      return { error: error.message, isFull: false };
    }
  }

  /** Connects to a member's server as for a client, but without a login. Returns null if the loops give no reply. */
  async #checkConnection(member: MemberId): Promise<ConnectResult | null> {
    const target = this.#table.servers.find((server) => server.member === member);
    if (!target) return { failure: "unresolved" };
    const replies = await this.#requests.send<ConnectResult | null>(this.#pool, { kind: "check_connection", target })
      .catch(nullIf(RouterUnavailableError));
    return replies?.find((reply) => reply !== null) ?? null;
  }

  async #checkTarget(member: MemberId): Promise<TargetCheck> {
    const check = await this.#checkConnection(member);
    return { member, result: check ? check.failure ?? "connected" : "unknown" };
  }

  async #collectStats(): Promise<RouterJson> {
    if (this.isHung) throw new RouterUnavailableError(HUNG);
    this.lastStats = mergeStats(await this.#requests.send(this.#pool, { kind: "stats" }));
    return this.lastStats;
  }
}

/** Replaces a host name by its address. */
export async function resolveListenAddress(listen: HostPort | null): Promise<HostPort | null> {
  if (listen === null || isIP(listen.host) !== 0) return listen;
  return { ...listen, host: (await lookup(listen.host)).address };
}

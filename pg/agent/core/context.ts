import { type Clock, type HostPort, messageOf, pause, Scope, Waker } from "../../../base/mod.ts";
import {
  type ClusterCommand,
  type ClusterState,
  type FailoverDeadlines,
  failoverDeadlines,
  failoverTimeoutMs,
  type MemberId,
  nameOf,
  roleName,
  starvedMs,
} from "../../cluster/mod.ts";
import type { InstanceLog, ReplicationLogin } from "../../instance/mod.ts";
import {
  type AgentReport,
  type DurableState,
  isServerUp,
  type Job,
  type LocalView,
  type ServerView,
} from "../../policy/mod.ts";
import type { AgentOptions, AgentPorts, Machine, Postgres, UpgradePort } from "./ports.ts";
import type { Store } from "./stores.ts";

/** The timeout of one query that observes PostgreSQL. */
export const OBSERVE_TIMEOUT_MS = 1000;
/** The options of such a query. */
export const BRIEFLY = { timeoutMs: OBSERVE_TIMEOUT_MS };
/** An observation makes at most two such queries. */
const MAX_OBSERVATION_MS = 2 * OBSERVE_TIMEOUT_MS;
/** How long a peak of CPU wait time is remembered. */
const REMEMBERED_MS = 10_000;

/** What all parts of an agent share. */
export class Context {
  readonly pg: Postgres;
  readonly upgrade: UpgradePort;
  readonly ports: AgentPorts;
  readonly clock: Clock;
  readonly log: InstanceLog;
  readonly waker: Waker;
  /** Owns the loops and all other background work. */
  readonly scope: Scope = new Scope();
  readonly failures: Failures;
  /** The latest observation of this node. */
  view: LocalView | null = null;
  /** Counts the changes of the data directory that an observation may overlap. */
  dataChanges = 0;
  /** The background job on the data directory. */
  job: Job | null = null;
  /** When this member was last open or streamed in an open epoch. */
  servedAtMs = -Infinity;
  readonly #running = new Set<string>();

  constructor(readonly options: AgentOptions, readonly machine: Machine, readonly store: Store) {
    this.pg = options.instance;
    this.upgrade = options.upgrade;
    this.ports = options.ports;
    this.clock = options.clock;
    this.log = options.log;
    this.waker = new Waker(options.clock);
    this.failures = new Failures(options.log);
  }

  get state(): ClusterState {
    return this.ports.state();
  }

  get deadlines(): FailoverDeadlines {
    return failoverDeadlines(this.options.electionTimeoutMs, failoverTimeoutMs(this.state));
  }

  get saved(): DurableState {
    return this.store.saved;
  }

  get nowMs(): number {
    return this.clock.nowMs();
  }

  /** PostgreSQL at the latest observation. */
  get server(): ServerView | undefined {
    return this.view?.server;
  }

  /** Whether it accepted sessions then. */
  get isUp(): boolean {
    return isServerUp(this.server);
  }

  /** Whether it answered the query (R37). */
  get isAnswering(): boolean {
    const { server } = this;
    return server !== undefined && "unanswered" in server && server.unanswered === null;
  }

  /** The login for streaming, cloning and rewinding. */
  get login(): ReplicationLogin {
    return { replicationUser: roleName(this.options.id), replicationPassword: this.store.password.password };
  }

  nameOf(id: MemberId): string {
    return nameOf(this.state, id);
  }

  /** Where a member's PostgreSQL listens. */
  addressOf(id: MemberId): HostPort {
    const member = this.state.members.get(id);
    if (!member) throw new Error(`Node ${id} is no data member`);
    return { host: member.host, port: member.port };
  }

  /** Proposes a command, and rejects if the cluster refuses it. */
  async commit(command: ClusterCommand): Promise<void> {
    const result = await this.ports.propose(command);
    if (result.kind === "refused") throw new Error(`The cluster refused "${command.type}": ${result.why}`);
  }

  /** Has a running observation repeated, and a new one made. */
  dataChanged(): void {
    this.dataChanges += 1;
    this.waker.wake();
  }

  /** Starts background work, unless work of that name still runs. A failure is logged. */
  startOnce(name: string, work: () => Promise<unknown>): void {
    if (this.#running.has(name)) return;
    this.#running.add(name);
    this.scope.spawn(() => work().catch(this.warn).then(() => void this.#running.delete(name)));
  }

  /** Logs an error that does not fail a step. */
  readonly warn = (error: unknown): void => this.log("warning", messageOf(error));

  /** Logs an error that a later step meets again if it matters. */
  readonly debug = (error: unknown): void => this.log("debug", messageOf(error));

  /** Waits for a time, or until the agent stops. */
  pause(delayMs: number): Promise<void> {
    return pause(this.clock, delayMs, this.scope.signal);
  }
}

/** Consecutive failures. */
export class Failures {
  /** The number of failed steps and jobs. */
  count = 0;
  /** The last error. */
  message = "";
  /** The errors of the last plan's chores. They are not counted, so they delay nothing. */
  ofChores: readonly string[] = [];
  /** The number of failed starts. A port in use does not count. */
  failedStarts = 0;

  constructor(private readonly log: InstanceLog) {}

  /** Counts a failure. A repeated error is logged once. */
  record(message: string, logLine = message): void {
    if (message !== this.message) this.log("warning", logLine);
    this.count += 1;
    this.message = message;
  }

  choresEnded(errors: readonly string[]): void {
    for (const message of new Set(errors)) if (!this.ofChores.includes(message)) this.log("warning", message);
    this.ofChores = errors;
  }

  stepSucceeded(): void {
    if (this.count > 0) this.message = "";
    this.count = 0;
  }

  /** The job has changed the data, so earlier starts say nothing. The last error stays, so it is not logged again. */
  jobSucceeded(): void {
    this.count = this.failedStarts = 0;
  }
}

/** Measures how long a value has been the same. */
export class Stopwatch {
  #value: unknown;
  #sinceMs = 0;

  unchangedMs(value: string | number | boolean | null, nowMs: number): number {
    if (value !== this.#value) this.#sinceMs = nowMs;
    this.#value = value;
    return nowMs - this.#sinceMs;
  }

  /** How long a condition has held; 0 if it does not. */
  trueMs(holds: boolean, nowMs: number): number {
    const ms = this.unchangedMs(holds, nowMs);
    return holds ? ms : 0;
  }
}

/** The longest of the recently recorded durations. */
export class RecentPeak {
  worstMs = 0;
  #worstAtMs = -Infinity;
  /** The peak since then, which replaces the current one when it expires. One low sample does not reset it. */
  #nextMs = 0;

  record(nowMs: number, sampleMs: number): void {
    this.#nextMs = Math.max(this.#nextMs, sampleMs);
    if (sampleMs <= this.worstMs && nowMs - this.#worstAtMs < REMEMBERED_MS) return;
    this.worstMs = this.#nextMs;
    this.#nextMs = 0;
    this.#worstAtMs = nowMs;
  }
}

/** Sends this member's reports to all members. */
export class Reports {
  /** The agent's and the postmaster's waits for a processor. */
  readonly cpuWait: RecentPeak = new RecentPeak();
  readonly #boot = crypto.randomUUID();
  #sequence = 0;
  #ownWaitMs = Infinity;
  /** The last report, when it was last sent, and when PostgreSQL was observed for it. */
  #last: { report: Report; sentAtMs: number; madeAtMs: number } | null = null;
  #isStopping = false;
  #serverStop: string | null = null;

  constructor(private readonly ctx: Context) {}

  send(report: Report, madeAtMs = this.ctx.nowMs): void {
    const cpuWaitMs = Math.floor(this.cpuWait.worstMs);
    const isServing = report.primary?.open || report.following?.streaming;
    if (isServing && this.ctx.state.phase.kind === "open") this.ctx.servedAtMs = madeAtMs;
    this.#last = { report, sentAtMs: this.ctx.nowMs, madeAtMs };
    this.ctx.ports.broadcast({
      ...report,
      boot: this.#boot,
      sequence: ++this.#sequence,
      ...cpuWaitMs > 0 && { cpuWaitMs },
      ...this.#isStopping && { isStopping: true },
      ...this.#serverStop !== null && { serverStop: this.#serverStop },
    });
  }

  /**
   * Sends the last report again if the next is overdue, so that a slow query does not look like a dead node (R37). If an
   * observation hangs for longer than its queries can take, the agent falls silent, and `failover_timeout` runs.
   */
  repeat(overdueMs: number): void {
    const { nowMs } = this.ctx;
    const last = this.#last;
    if (last === null || nowMs - last.sentAtMs < overdueMs) return;
    if (
      nowMs - last.madeAtMs > MAX_OBSERVATION_MS + starvedMs(this.cpuWait.worstMs)
    ) return;
    this.send(last.report, last.madeAtMs);
  }

  /** Tells the others that this agent shuts down, so that no primary switches over to it. */
  agentStops(): void {
    this.#isStopping = true;
    this.repeat(0);
  }

  /** Tells the routers that this standby is about to stop, or that this is over. */
  serverStops(isDue: boolean): void {
    this.#serverStop = isDue ? crypto.randomUUID() : null;
    if (isDue) this.repeat(0);
  }

  /** Records how long the agent has waited for a CPU since the last call. */
  measureCpuWait(): void {
    const { nowMs } = this.ctx;
    const ownWaitMs = this.ctx.machine.cpuWaitMs();
    this.cpuWait.record(nowMs, Math.max(0, ownWaitMs - this.#ownWaitMs));
    this.#ownWaitMs = ownWaitMs;
  }
}

type Report = Omit<AgentReport, "boot" | "sequence">;

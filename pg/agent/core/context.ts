/**
 * The context that every component of an agent receives: its dependencies, the latest observation, and the ownership of
 * the data directory.
 *
 * The getters return live values. A value that was destructured before an `await` may be outdated after it.
 *
 * @module
 */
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
} from "../../cluster/mod.ts";
import type { InstanceLog, ReplicationLogin } from "../../instance/mod.ts";
import { type DurableState, isServerUp, type Job, type LocalView, type ServerView } from "../../policy/mod.ts";
import { Failures } from "./failures.ts";
import type { AgentHost } from "./machine.ts";
import type { AgentOptions, AgentPorts, Postgres, UpgradePort } from "./ports.ts";
import type { Store } from "./stores.ts";

/** The timeout of one query that observes PostgreSQL. */
export const OBSERVE_TIMEOUT_MS = 1000;
/** The options of such a query. */
export const SHORT_QUERY = { timeoutMs: OBSERVE_TIMEOUT_MS };

/** What all parts of an agent share. */
export class Context {
  readonly pg: Postgres;
  readonly upgrade: UpgradePort;
  readonly ports: AgentPorts;
  readonly clock: Clock;
  readonly log: InstanceLog;
  /** Ends the sleep of the control loop, so that it observes again at once. */
  readonly waker: Waker;
  /** Owns the loops and all other background work. */
  readonly scope: Scope = new Scope();
  readonly failures: Failures;
  #view: LocalView | null = null;
  #dataChanges = 0;
  #job: Job | null = null;
  /** The names of the tasks that `startOnce()` is running. */
  readonly #running = new Set<string>();

  constructor(readonly options: AgentOptions, readonly machine: AgentHost, readonly store: Store) {
    this.pg = options.instance;
    this.upgrade = options.upgrade;
    this.ports = options.ports;
    this.clock = options.clock;
    this.log = options.log;
    this.waker = new Waker(options.clock);
    this.failures = new Failures(options.log);
  }

  /** The latest observation of this node; null before the first. */
  get view(): LocalView | null {
    return this.#view;
  }

  /** Publishes a new observation. Only `ViewBuilder` calls this. */
  recordView(view: LocalView): void {
    this.#view = view;
  }

  /** The background job that owns the data directory; null for none. */
  get job(): Job | null {
    return this.#job;
  }

  /** Hands the data directory to a job. The plan starts no server until the job ends. */
  beginJob(job: Job): void {
    this.#job = job;
  }

  /** Takes the data directory back from its job. Call `dataChanged()` next, or a stale view may repeat the job. */
  endJob(): void {
    this.#job = null;
  }

  /** Counts the changes of the data directory, so that an observation can tell whether it overlapped one. */
  get dataChanges(): number {
    return this.#dataChanges;
  }

  /** The replicated state, as far as this node has applied it. */
  get state(): ClusterState {
    return this.ports.state();
  }

  get deadlines(): FailoverDeadlines {
    return failoverDeadlines(this.options.electionTimeoutMs, failoverTimeoutMs(this.state));
  }

  /** This agent's state on disk. Each update replaces the object, so a comparison by identity detects it. */
  get saved(): DurableState {
    return this.store.saved;
  }

  /** The monotonic time, for durations. Timestamps use `ports.wallMs()`. */
  get nowMs(): number {
    return this.clock.nowMs();
  }

  /** PostgreSQL at the latest observation. */
  get server(): ServerView | undefined {
    return this.view?.server;
  }

  /** Whether PostgreSQL was running as a standby or primary at the latest observation. */
  get isUp(): boolean {
    return isServerUp(this.server);
  }

  /** Whether PostgreSQL responded to the latest query. A server can be up while a lock blocks all queries (R37). */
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

  /** Where a member's PostgreSQL listens. Throws for a witness or an unknown member. */
  addressOf(id: MemberId): HostPort {
    const member = this.state.members.get(id);
    if (!member) throw new Error(`Node ${id} is not a database node`);
    return { host: member.host, port: member.port };
  }

  /** Proposes a command, and rejects if the cluster refuses it. */
  async commit(command: ClusterCommand): Promise<void> {
    const result = await this.ports.propose(command);
    if (result.kind === "refused") throw new Error(`The cluster rejected "${command.type}": ${result.why}`);
  }

  /** Invalidates a running observation, and triggers a new one. */
  dataChanged(): void {
    this.#dataChanges += 1;
    this.waker.wake();
  }

  /** Starts background work, unless work of that name still runs. A failure is logged. */
  startOnce(name: string, work: () => Promise<unknown>): void {
    if (this.#running.has(name)) return;
    this.#running.add(name);
    this.scope.spawn(() =>
      work().catch(this.warn).then(() => {
        this.#running.delete(name);
      })
    );
  }

  /** Logs an error that does not fail a step. */
  readonly warn = (error: unknown): void =>
    this.log("warning", "background_task_failed", "Background task failed", { reason: messageOf(error) });

  /** Logs an error that the caller tolerates. As a rejection handler, it yields undefined. */
  readonly debug = (error: unknown): void => {
    this.log("debug", "error_ignored", "Ignoring an error", { reason: messageOf(error) });
  };

  /** Waits for a time, or until the agent stops. */
  pause(delayMs: number): Promise<void> {
    return pause(this.clock, delayMs, this.scope.signal);
  }
}

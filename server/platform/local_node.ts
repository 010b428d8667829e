import { createHash } from "node:crypto";
import { formatHostPort, messageOf, pause, Scope, systemClock, waitForChange } from "../../base/mod.ts";
import { DEFAULT_SITE, type Place } from "../../pg/cluster/mod.ts";
import {
  createRaftServer,
  type DriverObserver,
  type MemberStatus,
  type NodeId,
  type ProposeOptions,
  RaftError,
  type RaftLogStore,
  type RaftServer,
  type RaftStatus,
} from "../../raft/mod.ts";
import type { NodeConfig } from "./config/node_config.ts";
import { SettingsInForce } from "./config/applied_settings.ts";
import { browserOrigins } from "./http/access.ts";
import type { HttpListenerStats } from "./http/connection_table.ts";
import type { Credentials } from "./tls/credentials.ts";
import { Problem } from "./http/problem.ts";
import { AuditTrail } from "./http/audit.ts";
import { ActivityRecorder } from "./observe/activity.ts";
import { EventJournal } from "./observe/event_journal.ts";
import { logger, type LogLevel, LogLevelControl } from "./observe/logger.ts";
import type { RecentLogEvent } from "./observe/logging.ts";
import { NodeMetrics, PROPOSAL_OUTCOMES } from "./node_metrics.ts";
import { Peers } from "./peers/peers.ts";
import { NodeMachine, type StatePart } from "./state/machine.ts";
import { MEMBER_TABLE, type MemberInfo, namesIn } from "./state/parts.ts";
import { type Proposal, Proposer, proposerOf } from "./state/propose.ts";

/** An idle peer pings four times in this time. */
const PEER_SILENCE_MS = 1000;
const CONFIRM_RETRY_MS = 100;
const NOT_JOINED = "The node has not joined the cluster yet";
const LOG = logger("node");

/** The stage of a node's life cycle. */
export type NodeStage = "bootstrapping" | "joining" | "starting" | "running" | "removed";

/** The result of reading the configuration file again. The node's log says why it failed. */
export type ReloadOutcome =
  | { readonly kind: "failed" }
  | { readonly kind: "read"; readonly changed: readonly string[]; readonly applied: readonly string[] };

/** The controls that the process gives to its node. */
export interface NodeHost {
  /** The last events that were logged. */
  recentLogs(): readonly RecentLogEvent[];
  /** Changes the log level. */
  setLevel(level: LogLevel): void;
  /** Reads the configuration file again. */
  readonly reloadConfig: () => Promise<ReloadOutcome>;
}

/** A process without a log or a configuration file. */
export const NO_HOST: NodeHost = {
  recentLogs: () => [],
  setLevel: () => {},
  reloadConfig: () => Promise.resolve({ kind: "failed" }),
};

export interface LocalNodeOptions {
  readonly config: NodeConfig;
  readonly version: string;
  readonly credentials: Credentials;
  readonly host: NodeHost;
  readonly store: RaftLogStore;
}

/** What every feature builds on: this node's identity, its Raft server, and its metrics and logs. */
export class LocalNode {
  readonly version: string;
  readonly credentials: Credentials;
  readonly host: NodeHost;
  readonly id: NodeId;
  readonly name: string;
  readonly kind: MemberInfo["kind"];
  readonly clusterName: string;
  /** The cluster's ID in etcd's format: a 64-bit number. */
  readonly clusterNumber: string;
  readonly raftAddress: string;
  readonly apiAddress: string;
  /** The URL schemes of this node's ports, also assumed for the other nodes. */
  readonly schemes: Readonly<Record<"peers" | "api", "http" | "https">>;
  readonly clock = systemClock();
  readonly startedAtMs = this.clock.nowMs();
  /** Owns all that the node runs. Its tasks must end with the signal, because the stop begins by waiting for them. */
  readonly scope = new Scope();
  /** Aborted when the node begins to stop. */
  readonly signal = this.scope.signal;
  /** Owns the tasks that may wait for Raft or a peer. The stop waits for them once it has ended such waits. */
  readonly background = new Scope(this.signal);
  readonly machine: NodeMachine;
  readonly peers: Peers;
  readonly raft: RaftServer;
  /** Proposes on behalf of clients. It is counted, and refuses unless the node is a member. */
  readonly proposer = new Proposer((operation, options) => this.#commit(operation, options));
  /** For pgraft's own commands. */
  readonly internal: Proposer;
  readonly journal = new EventJournal();
  readonly activity = new ActivityRecorder(() => this.peers.traffic);
  readonly audit: AuditTrail;
  readonly logLevel: LogLevelControl;
  readonly metrics: NodeMetrics;
  readonly settings: SettingsInForce;
  /** Identifies the data directory. */
  incarnation = 0;
  stage: NodeStage = "starting";
  /** Why the node is not running yet. */
  waitingFor: string | null = null;
  /** What only this node holds, after another site has gone on without it (R48). */
  leftBehind: string | null = null;
  raftRuns = false;
  /** Whether a majority has confirmed the applied state at any time since this process started. */
  #hasConfirmed = false;
  isDiskFull = false;
  /** Whether a member was last measured with an expired certificate that a failover needs. */
  hasExpiredCertificate: (id: NodeId) => boolean = () => false;
  apiStats: () => HttpListenerStats | null = () => null;

  constructor({ config, version, credentials, host, store }: LocalNodeOptions, parts: readonly StatePart[]) {
    const { node: { id, name }, cluster, raft, api, log } = config;
    this.version = version;
    this.credentials = credentials;
    this.host = host;
    this.id = id;
    this.name = name;
    this.kind = config.postgresql.managed ? "data" : "witness";
    this.clusterName = cluster.name;
    this.clusterNumber = createHash("sha256").update(cluster.name).digest().readBigUInt64BE().toString();
    this.raftAddress = formatHostPort(raft.advertise);
    this.apiAddress = formatHostPort(api.advertise);
    this.schemes = { peers: raft.tlsCert === null ? "http" : "https", api: api.tlsCert === null ? "http" : "https" };
    this.machine = new NodeMachine(parts);
    this.peers = new Peers(config, this.background, () => this.raftRuns ? this.raft.status().commitIndex : 0);
    this.audit = new AuditTrail(log.audit);
    this.logLevel = new LogLevelControl(log.level, host.setLevel);
    this.settings = new SettingsInForce(config, this);
    this.metrics = new NodeMetrics({
      node: { id, name, cluster: cluster.name, version },
      status: () => this.hasJoined ? this.raft.status() : null,
      peers: () => this.hasJoined ? this.peers.http.stats() : null,
    });
    this.raft = createRaftServer({
      id,
      cluster: {
        clusterId: cluster.name,
        heartbeatIntervalMs: raft.heartbeatIntervalMs,
        electionTimeoutMs: raft.electionTimeoutMs,
        snapshotDistance: raft.snapshotDistance,
        maxEntrySizeBytes: raft.maxEntrySizeBytes,
      },
      stateMachine: this.machine,
      store,
      transport: this.peers.transport,
      observer: observerOf(this.metrics, this.journal),
      onDiskFull: (isFull) => {
        this.isDiskFull = isFull;
        if (isFull) LOG.error("The disk is full: writes wait until there is space, reads go on");
        else LOG.info("The disk has space again");
      },
    });
    this.internal = proposerOf(this.raft, this.machine);
  }

  /** The settings in force. Read a shared one at each use. */
  get config(): NodeConfig {
    return this.settings.config;
  }

  get electionTimeoutMs(): number {
    return this.config.raft.electionTimeoutMs;
  }

  /** Whether the node is past bootstrap and join, so that its Raft server can be used. */
  get hasJoined(): boolean {
    return this.stage === "running" || this.stage === "removed";
  }

  get uptimeMs(): number {
    return this.clock.nowMs() - this.startedAtMs;
  }

  /** @throws {Problem} While the node is still bootstrapping or joining. */
  requireJoined(): void {
    if (!this.hasJoined) throw new Problem("no_quorum", this.waitingFor ?? NOT_JOINED);
  }

  /** @throws {Problem} Also on a removed node, which would wait for a leader forever. */
  requireMember(): void {
    if (this.stage !== "running") throw new Problem("no_quorum", this.waitingFor ?? NOT_JOINED);
  }

  /** @throws {Problem} Until the node has joined. */
  status(): RaftStatus {
    this.requireJoined();
    return this.raft.status();
  }

  /** A part of the replicated state, as far as it is applied here. */
  state<S, C, R>(part: StatePart<S, C, R>): S {
    return this.machine.get(part);
  }

  /** Runs a query once all earlier commits are applied here. */
  read<T>(query: () => T): Promise<T> {
    return this.readAt(false, query);
  }

  /** Like `read`, but a stale read does not wait, and works without a majority. */
  async readAt<T>(isStale: boolean, query: () => T): Promise<T> {
    if (isStale) this.requireJoined();
    else this.requireMember();
    return await this.raft.read(query, { consistency: isStale ? "stale" : "linearizable" });
  }

  /** Whether the state is at least as new as this node's start. Until then it may lack a revocation. */
  get hasConfirmed(): boolean {
    return this.#hasConfirmed && this.stage === "running";
  }

  /**
   * Judges a credential that the replicated state vouches for: a token, a link, a join token, or a proof of the
   * cluster's secret. It is the only way to do so. `judge` runs once a majority has confirmed the state.
   *
   * @throws {Problem} Without a majority.
   */
  async vouch<T>(judge: () => T, timeoutMs?: number): Promise<T> {
    this.requireMember();
    await this.raft.read(() => {}, timeoutMs === undefined ? {} : { timeoutMs }).catch((cause) => {
      throw new Problem(
        "no_quorum",
        "No majority has confirmed that the credential is still valid, so nothing was done; try again, or use this node's socket",
        { cause },
      );
    });
    this.#hasConfirmed = true;
    return judge();
  }

  /** Confirms the state for the first time, so that tokens can read the status if the majority is lost later. */
  async confirmOnce(): Promise<void> {
    while (!this.#hasConfirmed && this.stage === "running" && !this.signal.aborted) {
      await this.vouch(() => {}).catch(() => pause(this.clock, CONFIRM_RETRY_MS, this.signal));
    }
  }

  /** Waits for a condition that changes only with Raft's state. Returns whether it holds. */
  async waitFor(holds: () => boolean, timeoutMs: number, signal = this.signal): Promise<boolean> {
    if (!holds()) {
      await waitForChange((listener) => this.raft.onChange(listener), holds, { clock: this.clock, timeoutMs, signal });
    }
    return holds();
  }

  /** What a member has registered, or a fallback until it has. */
  describe({ id, role }: Pick<MemberStatus, "id" | "role">): Pick<MemberInfo, "id" | "name" | "kind" | "api"> {
    const { kind = role === "witness" ? "witness" : "data", api = "" } = this.state(MEMBER_TABLE).get(id) ?? {};
    return { id, name: this.nameOf(id), kind, api };
  }

  get place(): Place {
    const { zone, site } = this.config.node;
    return { ...zone && { zone }, ...site && site !== DEFAULT_SITE && { site } };
  }

  readonly nameOf = (id: NodeId): string => namesIn(this.machine)(id);

  /** A removed member keeps its name, with a mark if its replacement has the same. */
  knownName(id: NodeId): string | undefined {
    const table = this.state(MEMBER_TABLE);
    const name = table.get(id)?.name;
    // A member that has not registered yet is called as in the tables.
    if (name === undefined) {
      return this.hasJoined && this.members().some((one) => one.id === id) ? this.nameOf(id) : name;
    }
    const isReplaced = this.raftRuns && table.values().some((one) => one.id !== id && one.name === name) &&
      !this.raft.status().members.some((one) => one.id === id);
    return isReplaced ? `${name} (former)` : name;
  }

  /** @throws {Problem} Until the node has joined. */
  members(): ReturnType<LocalNode["describe"]>[] {
    return this.status().members.map((member) => this.describe(member));
  }

  /** None until the node has joined. */
  otherMembers(): MemberStatus[] {
    return this.hasJoined ? this.raft.status().members.filter(({ id }) => id !== this.id) : [];
  }

  /** Whether data has come from a member lately. A silent member is as missing as one that refuses connections. */
  isReachable(member: MemberStatus): boolean {
    return member.id === this.id ||
      (member.active ?? (!member.gone && (this.#silentMs(member) ?? Infinity) <= PEER_SILENCE_MS));
  }

  /** The leader uses a member's last response. Other nodes use the last data received from it. */
  lastContactMs(member: MemberStatus): number | null {
    const ms = member.id === this.id ? 0 : member.lastContactMs ?? this.#silentMs(member);
    return ms === null ? null : Math.round(ms);
  }

  /** The origins of the committed members' APIs. The page calls no others, and no other page may call this node. */
  memberOrigins(): string[] {
    return browserOrigins(this.schemes.api, this.stage === "running" ? this.members().map(({ api }) => api) : []);
  }

  download(from: NodeId, name: string, signal?: AbortSignal): AsyncIterable<Uint8Array> {
    const member = this.raft.status().members.find(({ id }) => id === from);
    if (member) return this.peers.download(member, name, signal);
    throw new Error(`Node ${from} is no member`);
  }

  #silentMs({ id }: MemberStatus): number | null {
    return this.peers.http.stats().get(id)?.silentMs ?? null;
  }

  async #commit(operation: Proposal, options: ProposeOptions): Promise<Uint8Array> {
    this.requireMember();
    try {
      const result = await this.internal.commit(operation, options);
      this.metrics.proposals.applied.add();
      return result;
    } catch (error) {
      if (error instanceof RaftError) this.metrics.proposals[PROPOSAL_OUTCOMES[error.code]].add();
      throw error;
    }
  }
}

/** Feeds the Raft driver's events to metrics, and records snapshots in the journal. */
function observerOf({ observer }: NodeMetrics, journal: EventJournal): DriverObserver {
  const tell = (what: "taken" | "installed", sizeBytes: number): void =>
    journal.record({
      kind: "snapshot",
      text: what === "taken"
        ? `A snapshot of ${sizeBytes} bytes was taken`
        : `The leader's snapshot of ${sizeBytes} bytes was installed`,
      fields: { what, size_bytes: sizeBytes },
    });
  return {
    ...observer,
    snapshotTaken: (sizeBytes, tookMs) => {
      observer.snapshotTaken?.(sizeBytes, tookMs);
      tell("taken", sizeBytes);
    },
    snapshotUnreadable: (index, error) => {
      const text = `The snapshot at entry ${index} can't be read for a member that needs it: ` +
        `${messageOf(error)}; another one is taken in its place. Check this node's disk`;
      LOG.error(text);
      journal.record({ kind: "snapshot", text, fields: { what: "unreadable", index } });
    },
    snapshotInstalled: (sizeBytes) => {
      observer.snapshotInstalled?.(sizeBytes);
      tell("installed", sizeBytes);
    },
  };
}

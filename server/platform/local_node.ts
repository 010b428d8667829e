/**
 * {@linkcode LocalNode} is what every feature is given: this node's identity and settings, its Raft server and
 * replicated state, its connections to peers, and its metrics. It knows no feature; server/node.ts wires those to it.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { formatHostPort, nullIf, pause, Scope, systemClock, waitForChange } from "../../base/mod.ts";
import { DEFAULT_SITE, type Locality } from "../../pg/cluster/mod.ts";
import {
  createRaftServer,
  type MemberStatus,
  type NodeId,
  type ProposeOptions,
  RaftError,
  type RaftLogStore,
  type RaftServer,
  type RaftStatus,
} from "../../raft/mod.ts";
import { EffectiveSettings } from "./config/applied_settings.ts";
import type { NodeConfig } from "./config/node_config.ts";
import { namedPlace, toPlace } from "./config/place.ts";
import { browserOrigins } from "./http/access.ts";
import { AuditTrail } from "./http/audit.ts";
import type { HttpListenerStats } from "./http/connection_table.ts";
import { Problem } from "./http/problem.ts";
import type { WarmingJson } from "./http/schemas.ts";
import { Lifecycle, type NodeStage } from "./lifecycle.ts";
import type { NodeHost } from "./node_host.ts";
import { NodeMetrics, PROPOSAL_OUTCOMES } from "./node_metrics.ts";
import { ActivityRecorder } from "./observe/activity.ts";
import { EventJournal } from "./observe/event_journal.ts";
import { logger, LogLevelControl } from "./observe/logger.ts";
import { withSnapshotEvents } from "./observe/snapshot_events.ts";
import { Peers } from "./peers/peers.ts";
import { NodeMachine, type StatePart } from "./state/machine.ts";
import { MEMBER_TABLE, type MemberInfo, namesIn } from "./state/member_table.ts";
import { Proposer, proposerOf, type StateProposal } from "./state/propose.ts";
import type { Credentials } from "./tls/credentials.ts";

/** A peer is unreachable after this long without data. An idle peer pings four times in this period. */
const PEER_TIMEOUT_MS = 1000;
const CONFIRM_RETRY_MS = 100;
const NOT_JOINED = "The node has not joined the cluster yet";
const LOG = logger("node");

export interface LocalNodeOptions {
  readonly config: NodeConfig;
  readonly version: string;
  readonly credentials: Credentials;
  readonly host: NodeHost;
  readonly store: RaftLogStore;
}

/** Facts that one feature provides for others, which may not import it. */
interface StatusProviders {
  /** Describes the commits that only this node has, after another site was recovered without it; null if none. */
  readonly divergence: () => string | null;
  /** Whether a member has an expired certificate that a failover needs: for peers or PostgreSQL, or for the one named. */
  readonly hasExpiredCertificate: (id: NodeId) => boolean;
  /** The connection statistics of the API's port; null until it is open. */
  readonly apiStats: () => HttpListenerStats | null;
  /** How much of the primary's hot set a member holds; null if cache warming is off, or does not apply to it. */
  readonly warmingOf: (id: NodeId) => WarmingJson | null;
}

/** The shared services of one node. It is created before anything is opened, and lives until the node stops. */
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
  /** Owns the node's tasks. They must end when `signal` aborts, because shutdown begins by waiting for them. */
  readonly scope = new Scope();
  /** Aborted when the node begins to stop. */
  readonly signal = this.scope.signal;
  /** Owns the tasks that may block on Raft or a peer. Shutdown waits for them only after it has ended such calls. */
  readonly background = new Scope(this.signal);
  readonly machine: NodeMachine;
  readonly peers: Peers;
  readonly raft: RaftServer;
  /** Proposes on behalf of clients. It updates the proposal metrics, and refuses unless the node is a member. */
  readonly proposer = new Proposer((operation, options) => this.#commit(operation, options));
  /** Proposes pgraft's own commands, also before the node is running. The metrics omit them. */
  readonly internal: Proposer;
  readonly journal = new EventJournal();
  readonly activity = new ActivityRecorder(() => this.peers.traffic);
  readonly audit: AuditTrail;
  readonly logLevel: LogLevelControl;
  readonly metrics: NodeMetrics;
  readonly settings: EffectiveSettings;

  readonly lifecycle = new Lifecycle();

  #providers: StatusProviders = {
    divergence: () => null,
    hasExpiredCertificate: () => false,
    apiStats: () => null,
    warmingOf: () => null,
  };
  #isDiskFull = false;
  /** Whether a quorum has confirmed the applied state at any time since this process started. */
  #hasConfirmed = false;

  constructor({ config, version, credentials, host, store }: LocalNodeOptions, parts: readonly StatePart[]) {
    const { cluster, raft, api, log } = config;
    const { id, name } = config.node;
    this.version = version;
    this.credentials = credentials;
    this.host = host;
    this.id = id;
    this.name = name;
    this.kind = config.postgresql.managed ? "database" : "witness";
    this.clusterName = cluster.name;
    this.clusterNumber = createHash("sha256").update(cluster.name).digest().readBigUInt64BE().toString();
    this.raftAddress = formatHostPort(raft.advertise);
    this.apiAddress = formatHostPort(api.advertise);
    this.schemes = { peers: raft.tlsCert === null ? "http" : "https", api: api.tlsCert === null ? "http" : "https" };
    this.machine = new NodeMachine(parts);
    this.peers = new Peers(config, this.background, () => this.isRaftRunning ? this.raft.status().commitIndex : 0);
    this.audit = new AuditTrail(log.audit);
    this.logLevel = new LogLevelControl(log.level, host.setLevel);
    // `this.raft` is assigned below. The settings and the metrics must not use it during construction.
    this.settings = new EffectiveSettings(config, this);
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
      observer: withSnapshotEvents(this.metrics.observer, this.journal),
      onDiskFull: (isFull) => {
        this.#isDiskFull = isFull;
        if (isFull) LOG.error("raft_disk_full", "Disk is full, Raft writes are suspended");
        else LOG.info("raft_disk_recovered", "Disk space is available, Raft writes resumed");
      },
    });
    this.internal = proposerOf(this.raft, this.machine);
  }

  /** The effective settings. Do not cache them, because cluster-wide settings can change at any time. */
  get config(): NodeConfig {
    return this.settings.config;
  }

  get electionTimeoutMs(): number {
    return this.config.raft.electionTimeoutMs;
  }

  get stage(): NodeStage {
    return this.lifecycle.state.stage;
  }

  /** Why the node is not running yet, in words for the operator. */
  get waitingFor(): string | null {
    return this.lifecycle.state.waitingFor;
  }

  /** Identifies the node's data directory; 0 until the Raft log is open. */
  get incarnation(): number {
    return this.lifecycle.state.incarnation;
  }

  get isRaftRunning(): boolean {
    return this.lifecycle.state.isRaftRunning;
  }

  /** Whether Raft's writes are waiting for disk space. */
  get isDiskFull(): boolean {
    return this.#isDiskFull;
  }

  get providers(): StatusProviders {
    return this.#providers;
  }

  /** Registers the source of a fact, in place of its default. */
  provide(providers: Partial<StatusProviders>): void {
    this.#providers = { ...this.#providers, ...providers };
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

  /** @throws {Problem} Unless the node is a current member. A removed node would wait for a leader forever. */
  requireMember(): void {
    if (this.stage !== "running") throw new Problem("no_quorum", this.waitingFor ?? NOT_JOINED);
  }

  /** @throws {Problem} Until the node has joined. */
  status(): RaftStatus {
    this.requireJoined();
    return this.raft.status();
  }

  /** Returns a part of the replicated state as applied on this node, which may be stale. See `read()`. */
  state<S, C, R>(part: StatePart<S, C, R>): S {
    return this.machine.get(part);
  }

  /**
   * Runs a linearizable query: it sees every entry that was committed before the call. A `stale` query sees what this
   * node has applied, and needs no quorum.
   */
  async read<T>(query: () => T, { stale = false } = {}): Promise<T> {
    if (stale) this.requireJoined();
    else this.requireMember();
    return await this.raft.read(query, { consistency: stale ? "stale" : "linearizable" });
  }

  /** Whether the state is at least as new as this node's start. Until then it may lack a revocation. */
  get hasConfirmed(): boolean {
    return this.#hasConfirmed && this.stage === "running";
  }

  /**
   * Validates a credential against up-to-date replicated state: a token, a link, a join token, or knowledge of the
   * cluster secret. This is the only way to do so, because the local state may lack a revocation.
   *
   * @param validate Runs once a quorum has confirmed the state.
   * @throws {Problem} Without a quorum.
   */
  async verifyCredential<T>(validate: () => T, timeoutMs?: number): Promise<T> {
    this.requireMember();
    await this.raft.read(() => {}, timeoutMs === undefined ? {} : { timeoutMs }).catch((cause) => {
      throw new Problem(
        "no_quorum",
        "Could not verify the credential without a quorum, so nothing was changed; " +
          "try again, or use this node's Unix socket",
        { cause },
      );
    });
    this.#hasConfirmed = true;
    return validate();
  }

  /** Confirms the state for the first time, so that tokens can read the status if the quorum is lost later. */
  async confirmOnce(): Promise<void> {
    while (!this.#hasConfirmed && this.stage === "running" && !this.signal.aborted) {
      await this.verifyCredential(() => {}).catch(nullIf(Problem));
      if (!this.#hasConfirmed) await pause(this.clock, CONFIRM_RETRY_MS, this.signal);
    }
  }

  /** Waits for a condition that changes only with Raft's state. Returns whether it holds. */
  async waitFor(condition: () => boolean, timeoutMs: number, signal = this.signal): Promise<boolean> {
    if (!condition()) {
      await waitForChange((listener) => this.raft.onChange(listener), condition, {
        clock: this.clock,
        timeoutMs,
        signal,
      });
    }
    return condition();
  }

  /** What a member has registered, or a fallback until it has. */
  describe({ id, role }: Pick<MemberStatus, "id" | "role">): Pick<MemberInfo, "id" | "name" | "kind" | "api"> {
    const defaultKind = role === "witness" ? "witness" : "database";
    const { kind = defaultKind, api = "" } = this.state(MEMBER_TABLE).get(id) ?? {};
    return { id, name: this.nameOf(id), kind, api };
  }

  /** This node's failure domains. The default site is left out. */
  get place(): Locality {
    const named = namedPlace(this.config);
    return toPlace({ ...named, site: named.site === DEFAULT_SITE ? null : named.site });
  }

  readonly nameOf = (id: NodeId): string => namesIn(this.machine)(id);

  /** Returns the name of a current or former member. A former one is marked if another node has taken its name. */
  knownName(id: NodeId): string | undefined {
    const table = this.state(MEMBER_TABLE);
    const name = table.get(id)?.name;
    const isMember = (): boolean => this.raft.status().members.some((member) => member.id === id);
    // A member that has not registered yet has a default name.
    if (name === undefined) return this.hasJoined && isMember() ? this.nameOf(id) : undefined;

    const isNameReused = table.values().some((other) => other.id !== id && other.name === name);
    const needsMark = isNameReused && this.isRaftRunning && !isMember();
    return needsMark ? `${name} (former)` : name;
  }

  /** @throws {Problem} Until the node has joined. */
  members(): ReturnType<LocalNode["describe"]>[] {
    return this.status().members.map((member) => this.describe(member));
  }

  /** The members other than this node; empty until it has joined. */
  otherMembers(): MemberStatus[] {
    return this.hasJoined ? this.raft.status().members.filter(({ id }) => id !== this.id) : [];
  }

  /** Whether this node has heard from a member recently. */
  isReachable(member: MemberStatus): boolean {
    if (member.id === this.id) return true;
    // Only the leader tracks `active`. Other nodes go by the member's stream.
    if (member.active !== null) return member.active;
    if (member.gone) return false;
    const silentMs = this.msSinceLastData(member);
    return silentMs !== null && silentMs <= PEER_TIMEOUT_MS;
  }

  /**
   * The time since the last contact with a member; null if unknown. The leader measures from its last Raft response,
   * and other nodes from the last data received.
   */
  lastContactMs(member: MemberStatus): number | null {
    if (member.id === this.id) return 0;
    const ms = member.lastContactMs ?? this.msSinceLastData(member);
    return ms === null ? null : Math.round(ms);
  }

  /**
   * The origins of the members' APIs. The web UI calls only these, and only these may call this node from a browser.
   */
  memberOrigins(): string[] {
    return browserOrigins(this.schemes.api, this.stage === "running" ? this.members().map(({ api }) => api) : []);
  }

  /** Streams a file that another member serves. */
  download(from: NodeId, name: string, signal?: AbortSignal, { reusesBuffer = false } = {}): AsyncIterable<Uint8Array> {
    const member = this.raft.status().members.find(({ id }) => id === from);
    if (member) return this.peers.download(member, name, signal, { reusesBuffer });
    throw new Error(`Node ${from} is not a member of the cluster`);
  }

  /** The time since any data arrived from a member; null without a connection. */
  msSinceLastData({ id }: MemberStatus): number | null {
    return this.peers.http.stats().get(id)?.silentMs ?? null;
  }

  async #commit(operation: StateProposal, options: ProposeOptions): Promise<Uint8Array> {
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

import { join } from "node:path";
import {
  type Clock,
  formatHostPort,
  type HostPort,
  isLoopback,
  systemRandom,
} from "../../base/mod.ts";
import {
  type Agent,
  type AgentPorts,
  isManaged,
  type ProbeTotals,
  startAgent,
} from "../../pg/agent/mod.ts";
import { type ClusterState, currentPrimary } from "../../pg/cluster/mod.ts";
import {
  type Binaries,
  createInstance,
  endOfLifeWarning,
  type Instance,
  InstanceError,
  type InstanceLog,
  ownedReason,
  syncRaceFixedIn,
} from "../../pg/instance/mod.ts";
import {
  type AgentReport,
  areSessionsHeld,
  plannedStopOf,
  type RouterReport,
  type SourceView,
  verifierFingerprint,
} from "../../pg/policy/mod.ts";
import type { CallOptions, NodeId, RaftServer } from "../../raft/mod.ts";
import type { HttpTransport } from "../../raft/transport/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import {
  type CallDeadline,
  proposeLimitsFor,
} from "../platform/http/problem.ts";
import { logger } from "../platform/observe/logger.ts";
import { type AgentReports, createAgentReports } from "./agent_reports.ts";
import {
  checkAdoptable,
  instanceOptions,
  readBootstrapContent,
  resolveNodeBinaries,
} from "./local_postgres.ts";
import {
  createProposer,
  type PolicyLoop,
  type Proposer,
  startPolicyLoop,
} from "./policy_loop.ts";
import { createRoleHook, type RoleHook } from "./role_hook.ts";

/** PostgreSQL may run without its agent for so many election timeouts, and at least this long (R7, R8). */
const AGENT_GRACE_TIMEOUTS = 3;
const MIN_AGENT_GRACE_MS = 3000;
/** The name of the download that a node without pg_basebackup requests from a peer. */
export const BACKUP_DOWNLOAD = "backup";
/** A backup source that is silent for this long counts as frozen or dead. */
const BACKUP_IDLE_TIMEOUT_MS = 30_000;
/** The timeout of the linearizable read that confirms the state (R15). The agent then retries. */
const CONFIRM_TIMEOUT_MS = 1000;
/** The minimum free space for a new data directory. */
const MIN_FREE_BYTES = 200 * 1024 * 1024;

const LOG = logger("postgresql");
/** Each base backup costs the primary a session, a slot and a full read of its data. */
const MAX_BACKUPS = 4;

/** The high availability service of a node: all agents' reports, the leader's policy loop and the local agent. */
export interface HighAvailability {
  readonly reports: AgentReports;
  readonly proposer: Proposer;
  readonly policyLoop: PolicyLoop;
  readonly clock: Clock;
  state(): ClusterState;
  /** Resolves once all earlier commits are applied here, so that an operator's request sees no stale state. */
  confirm(options?: CallOptions): Promise<void>;
  /** Calls `listener` after changes. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  /** This node's PostgreSQL, which checks parameters and pg_hba rules; null on a witness. */
  readonly checker: Pick<Instance, "checkParameters" | "checkRules"> | null;
  /** Opens a base backup for a peer; null on a witness or at the concurrency limit. */
  backup(): Promise<BackupStream | null>;
  /** Receives the encoded report of a peer's agent. */
  receiveReport(data: Uint8Array): void;
  /** Records that a peer's process is up or gone. */
  presence(id: NodeId, present: boolean): void;
  /** What the local write probe has committed; null on a witness. */
  probeTotals(): ProbeTotals | null;
  /** Has the agent report, because the router's part has changed. */
  routerChanged(): void;
  stop(onStop: NodeConfig["postgresql"]["onStop"]): Promise<void>;
}

/** Options of {@linkcode startHa}. */
interface HaOptions {
  readonly config: NodeConfig;
  readonly raft: RaftServer;
  readonly clock: Clock;
  /** This node's PostgreSQL; null for a witness. */
  readonly local: LocalPostgres | null;
  readonly archive: Pick<
    AgentPorts,
    "copyFromArchive" | "hasArchive" | "readArchivedWal" | "keepsUnarchivedWal"
  >;
  http(): HttpTransport;
  state(): ClusterState;
  /** Whether this node was removed from the group. */
  isRemoved(): boolean;
  /** The election timeout now; it can change. */
  electionTimeoutMs(): number;
  /** PostgreSQL has read its configuration files again. */
  configurationLoaded(): void;
  /** Returns and clears a pending request to reload PostgreSQL's configuration. */
  takeReloadRequest(): boolean;
  /** The router's part of this node's reports; null without a router. */
  routerReport(): RouterReport | null;
  /** Called when an agent's report or presence changes. */
  onAgentUpdate(): void;
}

/** The local PostgreSQL, after it passed the startup checks. */
export interface LocalPostgres {
  readonly instance: Instance;
  readonly binaries: Binaries;
}

/**
 * Finds this node's PostgreSQL and runs the startup checks, before anything is changed.
 *
 * @param config The node's configuration.
 * @param makeDirectory Creates the node's directory, which holds the instance's run directory. It is called after the
 * checks that do not need it.
 * @returns The instance; null where PostgreSQL is not managed.
 * @throws {InstanceError} If PostgreSQL cannot be managed, with advice.
 */
export async function findPostgres(
  config: NodeConfig,
  makeDirectory: () => Promise<void>,
): Promise<LocalPostgres | null> {
  const { postgresql, cluster, node } = config;
  if (!postgresql.managed) {
    await makeDirectory();
    return null;
  }
  for (const name of postgresql.parameters.keys()) {
    const reason = ownedReason(name);
    if (reason === null) continue;
    throw new InstanceError(
      "bad_setting",
      `[postgresql.parameters] sets ${name}, which pgraft owns: ${reason}; remove it`,
    );
  }
  await refuseBadCommand(postgresql.onRoleChange);
  const binaries = await resolveNodeBinaries(config, makeDirectory);
  refuseSyncRace(binaries.version, cluster.synchronousMode);
  const endOfLife = endOfLifeWarning(binaries.major);
  if (endOfLife !== null) LOG.warning(endOfLife);
  await makeDirectory();
  const log: InstanceLog = (level, message, fields) =>
    LOG[level](message, fields);
  const options = instanceOptions(config, { binaries, log });
  const instance = createInstance(options);
  if (!options.tls && !isLoopback(postgresql.advertise.host)) {
    LOG.warning(
      "Replication leaves this machine without TLS: set tls_cert, tls_key and tls_ca in [postgresql]",
    );
  }
  if (!await isManaged(join(node.dataDir, "ha"))) {
    if (cluster.adopt) await checkAdoptable(options, log);
    else await refuseForeign(instance, postgresql.dataDir);
  }
  await refuseTakenPort(instance, postgresql.listen);
  await refuseBadDirectory(instance, postgresql.dataDir);
  return { instance, binaries };
}

async function refuseBadCommand(path: string | null): Promise<void> {
  if (path === null) return;
  const info = await Deno.stat(path).catch(() => null);
  if (info?.isFile && ((info.mode ?? 0) & 0o111) !== 0) return;
  throw new InstanceError(
    "bad_setting",
    `on_role_change in [postgresql] is ${path}, which is not an executable file: chmod +x it, or correct the path`,
  );
}

/** Rejects versions with a startup race that acknowledges commits that no standby has (R5, T9). */
export function refuseSyncRace(version: string, mode: string): void {
  const fixedIn = syncRaceFixedIn(version);
  if (fixedIn === null || mode === "off") return;
  throw new InstanceError(
    "bad_version",
    `PostgreSQL ${version} can lose acknowledged commits at its start: install ${fixedIn} or later, ` +
      "or set synchronous_mode = off in [cluster]",
  );
}

/** A database that pgraft did not make is never touched. */
async function refuseForeign(
  instance: Instance,
  dataDir: string,
): Promise<void> {
  const data = await instance.inspect();
  if (data.kind === "empty") return;
  if (data.kind === "unusable") {
    throw new InstanceError("unreadable_data", data.reason);
  }
  throw new InstanceError(
    "foreign_data",
    `${dataDir} holds a database that pgraft did not make (system identifier ${data.systemId}): ` +
      "choose an empty directory in [postgresql] data_dir, move that one away, or found the cluster with it: serve --adopt",
  );
}

/** Checks PostgreSQL's port before a database is created. */
async function refuseTakenPort(
  instance: Instance,
  { host, port }: HostPort,
): Promise<void> {
  if (await instance.postmaster()) return;
  try {
    Deno.listen({ hostname: host, port }).close();
  } catch (error) {
    if (!(error instanceof Deno.errors.AddrInUse)) throw error;
    throw new InstanceError(
      "port_taken",
      `Port ${
        formatHostPort({ host, port })
      } is taken by another process: stop that one, or set listen in [postgresql] to HOST:PORT`,
    );
  }
}

async function refuseBadDirectory(
  instance: Instance,
  dataDir: string,
): Promise<void> {
  const data = await instance.inspect();
  if (data.kind !== "empty") return;
  const freeBytes = await instance.diskFreeBytes();
  if (freeBytes === null || freeBytes >= MIN_FREE_BYTES) return;
  const mebibytes = Math.round(freeBytes / 1024 / 1024);
  throw new InstanceError(
    "disk_full",
    `${dataDir} has ${mebibytes} MB free, and PostgreSQL needs ${
      MIN_FREE_BYTES / 1024 / 1024
    } MB to begin with: free some, or choose another directory`,
  );
}

type PeerAgentPorts = Pick<
  AgentPorts,
  | "isAgentLost"
  | "silentMsOf"
  | "reportOf"
  | "isStreaming"
  | "awaitsCheckpoint"
  | "sourceOf"
  | "hasRoom"
  | "oldestLogOf"
  | "areSessionsHeld"
  | "logicalSlotsOf"
>;

/** Starts high availability on a node that is a cluster member. */
export async function startHa(options: HaOptions): Promise<HighAvailability> {
  const { config, raft, clock, state, electionTimeoutMs } = options;
  const proposer = createProposer(raft);
  const parts: { policyLoop: PolicyLoop | null; agent: Agent | null } = {
    policyLoop: null,
    agent: null,
  };
  const reports = createAgentReports({
    clock,
    electionTimeoutMs,
    onUpdate: () => {
      parts.policyLoop?.wake();
      options.onAgentUpdate();
    },
  });
  const policyLoop = startPolicyLoop({
    raft,
    reports,
    clock,
    proposer,
    state,
    settings: {
      get electionTimeoutMs(): number {
        return electionTimeoutMs();
      },
      get agentGraceMs(): number {
        return agentGraceMs(electionTimeoutMs());
      },
      maximumLagBytes: config.cluster.maximumLagBytes,
      adopts: config.cluster.adopt,
    },
  });
  parts.policyLoop = policyLoop;
  const onChange = whenChanged(raft, state);
  const forget = onChange(() => policyLoop.wake());
  const hook = configuredRoleHook(options);
  parts.agent = await beginAgent(options, {
    reports,
    proposer,
    onChange,
    hook,
  });
  return {
    reports,
    proposer,
    policyLoop,
    probeTotals: () => parts.agent?.probeTotals() ?? null,
    clock,
    state,
    confirm: (patience) => raft.read(() => {}, patience),
    onChange,
    checker: options.local?.instance ?? null,
    backup: createBackupSource(options.local?.instance ?? null),
    receiveReport: (data) => reports.record(decodeReport(data)),
    presence(id, present): void {
      reports.presence(id, present);
      if (!present) parts.agent?.wake();
    },
    routerChanged: () => parts.agent?.report(),
    async stop(onStop): Promise<void> {
      await parts.agent?.stop(onStop);
      await hook.stop(onStop === "stop");
      forget();
      await policyLoop.stop();
    },
  };
}

function configuredRoleHook({ config, clock }: HaOptions): RoleHook {
  return createRoleHook({
    command: config.postgresql.onRoleChange,
    timeoutMs: config.postgresql.onRoleChangeTimeoutMs,
    env: {
      PGRAFT_NODE_ID: String(config.node.id),
      PGRAFT_NODE_NAME: config.node.name,
      PGRAFT_CLUSTER: config.cluster.name,
    },
    clock,
    wallMs: () => Date.now(),
    log: (level, message, fields) => LOG[level](message, fields),
  });
}

type OnChange = (listener: () => void) => () => void;

/** Notifies only of changes to the PostgreSQL cluster state or the Raft leadership, not of key-value writes. */
function whenChanged(raft: RaftServer, state: () => ClusterState): OnChange {
  return (listener) => {
    let seen = state();
    let { term, leaderId } = raft.leadership();
    return raft.onChange(() => {
      const now = raft.leadership();
      const isSame = state() === seen && now.term === term &&
        now.leaderId === leaderId;
      if (isSame) return;
      seen = state();
      ({ term, leaderId } = now);
      listener();
    });
  };
}

async function beginAgent(
  options: HaOptions,
  { reports, proposer, onChange, hook }: {
    hook: RoleHook;
    reports: AgentReports;
    proposer: Proposer;
    onChange: OnChange;
  },
): Promise<Agent | null> {
  const { config, raft, clock, local, http, state } = options;
  if (!local) return null;
  const { id, dataDir } = config.node;
  const { advertise } = config.postgresql;
  return await startAgent({
    id,
    instance: local.instance,
    version: local.binaries.version,
    canRewind: local.binaries.hasRewind,
    address: advertise,
    mode: config.cluster.synchronousMode,
    cluster: {
      maximumLagBytes: config.cluster.maximumLagBytes,
      stallTimeoutMs: config.cluster.stallTimeoutMs,
      kvQuotaBytes: config.cluster.kvQuotaBytes,
    },
    parameters: config.postgresql.parameters,
    hba: config.postgresql.hba,
    adopt: config.cluster.adopt,
    firstContent: () => readBootstrapContent(config.postgresql),
    directory: join(dataDir, "ha"),
    get electionTimeoutMs(): number {
      return options.electionTimeoutMs();
    },
    get agentGraceMs(): number {
      return agentGraceMs(options.electionTimeoutMs());
    },
    clock,
    random: systemRandom(),
    log: (level, message, fields) => LOG[level](message, fields),
    ports: {
      state,
      onChange,
      confirm: () => raft.read(() => {}, { timeoutMs: CONFIRM_TIMEOUT_MS }),
      propose: (command) => proposer.propose(command),
      broadcast(seen): void {
        hook.observe(seen);
        const roleChange = hook.last();
        const router = options.routerReport();
        const report = {
          ...seen,
          ...roleChange && { roleChange },
          ...router && { router },
        };
        reports.record(report);
        const note = encodeReport(report);
        for (const member of raft.status().members) {
          if (member.id !== id) http().note(member.id, note);
        }
      },
      hasLeader: () => raft.status().leaderId !== 0,
      ...peerAgentPorts(reports, state),
      ...options.archive,
      isAdmitted: (verifier) =>
        reports.report(currentPrimary(state())?.id ?? 0)?.primary?.admitted
          .includes(verifierFingerprint(verifier)) === true,
      isRemoved: () => options.isRemoved(),
      openBackup: (from, signal) =>
        downloadFromMember(raft, http(), from, BACKUP_DOWNLOAD, signal),
      wallMs: () => Date.now(),
      configurationLoaded: () => options.configurationLoaded(),
      takeReloadRequest: () => options.takeReloadRequest(),
    },
  });
}

/** The agent's view of the other agents. The report of a lost agent is ignored. */
function peerAgentPorts(
  reports: AgentReports,
  state: () => ClusterState,
): PeerAgentPorts {
  const report = (id: NodeId): AgentReport | null =>
    reports.isLost(id) ? null : reports.report(id);
  return {
    isAgentLost: (id) => reports.isLost(id),
    silentMsOf: (id) => reports.observations().get(id)?.reportMs ?? Infinity,
    reportOf: report,
    isStreaming(id, epoch): boolean {
      const following = report(id)?.following;
      return following?.epoch === epoch && following.streaming;
    },
    awaitsCheckpoint: (id) => report(id)?.awaitsCheckpoint === true,
    sourceOf(id, epoch): SourceView {
      const primary = report(id)?.primary;
      if (primary?.epoch !== epoch) return "unheard";
      return primary.hasCheckpoint ? "checkpointed" : "promoted";
    },
    hasRoom: (id) =>
      report(id)?.state === "streaming" && report(id)?.hasRoom === true,
    oldestLogOf: (id) => report(id)?.oldestLsn ?? null,
    areSessionsHeld(waitedMs): boolean {
      const seen = reports.observations();
      const stop = plannedStopOf(state(), seen);
      return !stop || areSessionsHeld(seen, stop, waitedMs);
    },
    logicalSlotsOf: (id) => report(id) && (report(id)?.logicalSlots ?? []),
  };
}

/** Requests a download from a member. */
export function downloadFromMember(
  raft: RaftServer,
  http: HttpTransport,
  from: NodeId,
  name: string,
  signal: AbortSignal | undefined,
): AsyncIterable<Uint8Array> {
  const member = raft.status().members.find(({ id }) => id === from);
  if (!member) throw new Error(`Node ${from} is no member`);
  const { id, address } = member;
  return http.download({ id, address }, name, {
    idleTimeoutMs: BACKUP_IDLE_TIMEOUT_MS,
    ...signal ? { signal } : {},
  });
}

function encodeReport(report: AgentReport): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(report));
}

/** No validation: peers are authenticated and share a protocol version. */
function decodeReport(data: Uint8Array): AgentReport {
  return JSON.parse(new TextDecoder().decode(data));
}

/** An operator who makes the cluster patient with a slow machine also gives its agent more time to restart. */
function agentGraceMs(electionTimeoutMs: number): number {
  return Math.max(MIN_AGENT_GRACE_MS, AGENT_GRACE_TIMEOUTS * electionTimeoutMs);
}

/**
 * Binds `ha` to a request's deadline, after which no change starts. The steps that follow a committed command still
 * run, so that no change stays half done.
 *
 * @param ha The node's high availability service.
 * @param end The request's deadline.
 */
export function withRequestDeadline(
  ha: HighAvailability,
  end: CallDeadline,
): HighAvailability {
  return {
    ...ha,
    confirm: () => ha.confirm({ timeoutMs: proposeLimitsFor(end).timeoutMs }),
    proposer: {
      ...ha.proposer,
      propose: (command) => ha.proposer.proposeFor(command, end),
    },
  };
}

/** The bytes of a base backup that is sent to a peer. */
type BackupStream = ReadableStream<Uint8Array<ArrayBuffer>>;

/**
 * Serves base backups of an instance, with limited concurrency.
 *
 * @param instance The source; null for a witness.
 * @returns A function that opens a backup, or returns null on a witness or at the limit.
 */
function createBackupSource(
  instance: Instance | null,
): () => Promise<BackupStream | null> {
  let running = 0;
  return async () => {
    if (instance === null || running >= MAX_BACKUPS) return null;
    running += 1;
    try {
      return withEndCallback(await instance.backup(), () => running -= 1);
    } catch (error) {
      running -= 1;
      throw error;
    }
  };
}

/** Calls `onEnd` once when the stream ends, fails or is cancelled. */
function withEndCallback(feed: BackupStream, onEnd: () => void): BackupStream {
  const reader = feed.getReader();
  let hasEnded = false;
  const end = (): void => {
    if (!hasEnded) onEnd();
    hasEnded = true;
  };
  return new ReadableStream({
    pull: async (controller) => {
      try {
        const { done, value } = await reader.read();
        if (!done) return controller.enqueue(value);
        end();
        controller.close();
      } catch (error) {
        end();
        throw error;
      }
    },
    cancel: async (reason) => {
      end();
      await reader.cancel(reason);
    },
  }, { highWaterMark: 0 });
}

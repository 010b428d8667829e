/**
 * `pgraft recover`: lets one surviving node, or one site, continue after the quorum is permanently lost.
 *
 * This can lose acknowledged commits, and would create a second primary if the other nodes were only cut off. So it
 * refuses at any sign of life from them, and changes nothing until the operator confirms. This module gathers the facts
 * and commits; recovery_plan.ts decides.
 *
 * @module
 */
import { join } from "node:path";
import {
  destroy,
  type HostPort,
  type Lsn,
  type NameOf,
  nodeArgument,
  nullIfMissing,
  parseHostPort,
  pathExists,
  pause,
  type Result,
  systemClock,
} from "../../../base/mod.ts";
import {
  type ArchiveReach,
  type ClusterState,
  findInArchive,
  type MemberPosition,
  newestEpoch,
  positionOf,
} from "../../../pg/cluster/mod.ts";
import { createFileLogStore, StoreLockedError } from "../../../raft/log/mod.ts";
import { type Member, type NodeId, type SingleMemberCluster, startSingleMemberCluster } from "../../../raft/mod.ts";
import { describeArchive } from "../../ha/messages/history.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { openKeyRing } from "../../platform/peers/key_ring.ts";
import { NodeMachine, type StatePart } from "../../platform/state/machine.ts";
import { namesIn } from "../../platform/state/member_table.ts";
import { type Proposer, proposerOf } from "../../platform/state/propose.ts";
import { refuseEjectedNode } from "./ejected.ts";
import {
  describeReachableMembers,
  describeRecovery,
  findMemberIds,
  lostMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoveryFacts,
  whyNotRecover,
} from "./recovery_plan.ts";
import { lockLocalNode, queryLocalCluster } from "./commands.ts";
import { LOST_SITE } from "../lost_site.ts";
import { REMOVAL_FILE } from "../membership.ts";
import { recordDeparture } from "../credentials/secret_state.ts";
import { filterListening, openSiteInspection, readWalEnd, type SiteFacts, survivorsOf } from "../site_recovery.ts";

/** How long reading the whole state may take. */
export const APPLY_TIMEOUT_MS = 60_000;
/** How many upload intervals the archive is watched for. A primary that is only cut off uploads in each (R48). */
const WATCHED_INTERVALS = 3;
/** The minimum watch in a cluster with sites, because a failover in the other site interrupts its uploads. */
const MIN_SITE_WATCH_MS = 15_000;

const NEW_ARCHIVE_NOTICE =
  "The cluster will start a new archive with a full backup. The old archive stays until you delete it";
const STILL_ARCHIVING = "The archive grows, so a primary is still running. Restore the connection to it, and nothing " +
  "is lost. Otherwise power it off, and try again. For a rehearsal, see docs/guides/backup.md";

/** The recovery of a surviving node after quorum loss. Nothing changes before {@linkcode QuorumRecovery.commit}. */
interface QuorumRecovery extends AsyncDisposable {
  /** Describes the survivor's data and the possible loss, one sentence per line. */
  readonly lines: readonly string[];
  /** The names of the nodes that must stay off permanently. */
  readonly lost: readonly string[];
  /** Whether `named` lists exactly the lost nodes, by name or ID. Throws for one that is not a member. */
  isLost(named: readonly string[]): boolean;
  /**
   * Makes the survivor the only voter, with a new key. It takes over at its next start.
   *
   * @throws {Error} When a member has come back meanwhile.
   */
  commit(): Promise<void>;
  /** Whether the node was running. It then starts again automatically when this object is disposed of. */
  readonly wasRunning: boolean;
}

/** What a recovery needs from the backup feature, which is above this one. */
export interface RecoveryArchive {
  /** Reads how far the archived WAL extends, or why that is unknown. Null if the cluster has no archive. */
  readReach(config: NodeConfig, machine: NodeMachine): Promise<Result<ArchiveReach> | null>;
  /** Makes the next primary start a new archive (R50). */
  close(proposer: Proposer): Promise<unknown>;
}

/** How a recovery uses the archive (R43). */
interface ArchiveUse extends RecoveryArchive {
  readonly skipArchive: boolean;
  readonly onProgress: (line: string) => Promise<void>;
}

/** The site that the operator wants to recover, and the names or IDs of the nodes declared lost so far. */
interface SiteRequest {
  readonly name: string;
  readonly lost: readonly string[];
}

/** The result of a check that found nothing to forbid the recovery. */
interface Recoverable {
  readonly facts: RecoveryFacts;
  /** The end of the archive; null if it is absent, empty or unreadable. */
  readonly archivedLsn: Lsn | null;
}

/**
 * Prepares the recovery of a survivor. A running node is suspended until the result is disposed of.
 *
 * 1. Open its Raft log as the only voter, without persisting that, and apply all entries.
 * 2. Check its data directory, its site and the archive. Check again after a wait: a growing archive means that a
 *    primary is still running.
 * 3. The operator reads the result. `commit` then checks once more.
 * 4. It closes the archive, and proposes the forced failover. Only then is the new membership persisted.
 *
 * @throws {Error} When the node must not continue without the others.
 */
export async function openQuorumRecovery(
  config: NodeConfig,
  parts: readonly StatePart[],
  archiveUse: ArchiveUse,
  site: SiteRequest | null = null,
): Promise<QuorumRecovery> {
  await using resources = new AsyncDisposableStack();
  resources.use(await lockLocalNode(config));
  await refuseEjectedNode(config);
  await refuseBeforeSuspending(config, site);
  const wasRunning = await signalNode(config.node.dataDir, "suspend");

  const machine = new NodeMachine(parts);
  const singleNode = await openAsSingleMember(config, machine);
  resources.defer(() => singleNode.close());

  // The state is complete once the node has applied the first entry of its own term.
  await singleNode.raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });

  const idsOf = (named: readonly string[]): NodeId[] =>
    findMemberIds(named, singleNode.former.members, namesIn(machine));
  const inspectSite = site &&
    await openSiteInspection(config, singleNode, machine, site.name, idsOf(site.lost), resources);
  await refuseRemoved(config);

  // A site's recovery usually needs --skip-archive, and a cut link looks just like a lost site (R48).
  const hasSites = machine.get(CLUSTER).members.values().some(({ isRemote }) => isRemote);
  const isWatched = hasSites || !archiveUse.skipArchive;

  // Gathers the facts, and throws if they forbid the recovery or the archive has grown since `before`.
  const check = async (before?: Recoverable): Promise<Recoverable> => {
    const current = await checkRecoverable(config, singleNode, machine, archiveUse, await inspectSite?.());
    const hasGrown = before?.archivedLsn && current.archivedLsn && before.archivedLsn !== current.archivedLsn;
    if (hasGrown && isWatched) throw new Error(STILL_ARCHIVING);
    return current;
  };

  let checked = await check();
  if (checked.archivedLsn !== null && isWatched) {
    const waitMs = Math.max(WATCHED_INTERVALS * config.backup.uploadIntervalMs, hasSites ? MIN_SITE_WATCH_MS : 0);
    await archiveUse.onProgress(`Watching the archive for ${waitMs / 1000} s, in case a primary is still running`);
    await pause(systemClock(), waitMs);
    checked = await check(checked);
  }

  const { facts } = checked;
  // Only after the whole wait: a growing archive is also ahead, but neither remedy for that would be safe.
  refuseArchivedLoss(facts);
  const lostMembers = singleNode.former.members.filter(({ id }) => lostMemberIds(facts).includes(id));
  const lines = describeRecovery(facts);
  if (facts.archive) lines.push(NEW_ARCHIVE_NOTICE);

  async function commit(): Promise<void> {
    // A member may have come back while the operator was deciding, or have archived more.
    const { facts: latest } = await check(checked);
    refuseArchivedLoss(latest);

    const proposer = proposerOf(singleNode.raft, machine);
    await archiveUse.close(proposer);
    await proposeRecovery(config, singleNode, proposer, latest);
    if (site) {
      const epoch = newestEpoch(machine.get(CLUSTER));
      await proposer.propose(LOST_SITE, { epoch, atMs: Date.now(), members: lostMembers });
    }

    const reason = { kind: "operator", command: "pgraft recover" } as const;
    await destroy("Removing the lost nodes from the cluster", reason, () => singleNode.keep(latest.site?.kept));
  }

  const acquired = resources.move();
  return {
    wasRunning,
    lines,
    lost: lostMemberIds(facts).map((id) => nodeArgument(id, facts.nameOf(id))),
    isLost: (named) => namesAllLostMembers(facts, idsOf(named)),
    commit,
    [Symbol.asyncDispose]: () => acquired.disposeAsync(),
  };
}

/** Throws if the archive rules out continuing from the survivor's data (R43). */
function refuseArchivedLoss({ archive, nameOf }: RecoveryFacts): void {
  if (archive?.outcome === "refused") throw new Error(describeArchive(archive, nameOf));
}

/** Throws if the cluster has removed this node, which shows that it continued without it. */
async function refuseRemoved({ node }: NodeConfig): Promise<void> {
  const file = join(node.dataDir, REMOVAL_FILE);
  if (!await pathExists(file)) return;
  throw new Error(
    `The cluster has gone on without ${node.name}, so this would open a second primary. Only if all that went on is lost too, stop this node, delete ${file}, and try again`,
  );
}

/** Suspending a node could break the quorum, so a running node is first asked whether others are left. */
async function refuseBeforeSuspending(config: NodeConfig, site: SiteRequest | null): Promise<void> {
  const cluster = await queryLocalCluster(config);
  if (cluster === null) return;
  const nameOf: NameOf = (id) => cluster.members.find((member) => member.id === id)?.name ?? `node ${id}`;
  if (cluster.leader_id !== 0) {
    const leader = nameOf(cluster.leader_id);
    throw new Error(
      `The cluster has a majority: ${leader} is its leader. If that was lost only seconds ago, try again`,
    );
  }

  // The other members of a recovered site are expected to be running.
  if (site !== null) return;
  const others = cluster.members
    .filter(({ id }) => id !== config.node.id)
    .map(({ id, raft_address: address }) => ({ id, address }));
  const answering = await filterListening(others, raftAddressOf);
  if (answering.length > 0) throw new Error(describeReachableMembers(nameOf, answering));
}

/**
 * Opens a stopped node's Raft log as a cluster of one. Its membership stays unchanged on disk unless `keep()` is
 * called.
 */
export async function openAsSingleMember(
  { cluster, node, raft }: NodeConfig,
  stateMachine: NodeMachine,
): Promise<SingleMemberCluster> {
  const directory = join(node.dataDir, "raft");
  try {
    // Opening the store would create the directory.
    await Deno.stat(directory);
    return await startSingleMemberCluster({
      id: node.id,
      cluster: { clusterId: cluster.name, maxEntrySizeBytes: raft.maxEntrySizeBytes },
      stateMachine,
      store: createFileLogStore(directory),
    });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) throw new Error(`There is no node in ${node.dataDir}`, { cause: error });
    if (!(error instanceof StoreLockedError)) throw error;
    throw new Error(`${node.name} runs: stop its service first, so that nobody else decides meanwhile`, {
      cause: error,
    });
  }
}

/** Gathers the current facts, and throws if they forbid a recovery. */
async function checkRecoverable(
  config: NodeConfig,
  { former: { members } }: SingleMemberCluster,
  machine: NodeMachine,
  { readReach, skipArchive }: ArchiveUse,
  site: SiteFacts | undefined,
): Promise<Recoverable> {
  const { id } = config.node;
  const others = members.filter((member) => member.id !== id);
  const answering = await filterListening(others, raftAddressOf);
  const facts = {
    id,
    members,
    answering: answering.map((member) => member.id),
    state: machine.get(CLUSTER),
    nameOf: namesIn(machine),
    site,
  };

  const why = whyNotRecover(facts);
  if (why !== null) throw new Error(why);
  const survivors = site ? survivorsOf(facts.state, site) : await readLocalPosition(config, facts.state);
  // The state still names a data directory that is missing or half rewound.
  if (survivors.length === 0 && facts.state.members.size > 0) {
    throw new Error(
      `${facts.nameOf(id)} has no copy of the database in ${config.postgresql.dataDir} that it could go on with: ` +
        "mount its disk, or recover another node",
    );
  }

  const reach = await readReach(config, machine);
  if (reach === null) return { facts, archivedLsn: null };
  const archive = findInArchive(facts.state, reach, survivors, skipArchive);
  const end = reach.ok ? reach.value.stretches.at(-1) : null;
  return { facts: { ...facts, archive }, archivedLsn: end?.endLsn ?? null };
}

async function readLocalPosition(config: NodeConfig, state: ClusterState): Promise<MemberPosition[]> {
  const end = await nullIfMissing(readWalEnd(config));
  return end ? [{ id: config.node.id, position: positionOf(state, end.epoch, end.lsn) }] : [];
}

function raftAddressOf({ address }: Pick<Member, "address">): HostPort | null {
  return parseHostPort(address);
}

/** Commits the survivor's new key, the departure of the lost members, and the forced failover. */
async function proposeRecovery(
  { node: { id, dataDir } }: NodeConfig,
  { raft, former }: SingleMemberCluster,
  proposer: Proposer,
  facts: RecoveryFacts,
): Promise<void> {
  // The old key is kept: former members need it to verify the notice of their removal.
  const keys = await openKeyRing(dataDir);
  const registeredKey = former.members.find((member) => member.id === id)?.key;
  await raft.rekeyMember(id, await keys.next(registeredKey));
  const lost = former.members.filter((member) => lostMemberIds(facts).includes(member.id));
  for (const member of lost) await recordDeparture(proposer, member, "removal");
  for (const command of recoveryCommands(facts, Date.now())) {
    const result = await proposer.propose(CLUSTER, command);
    if (result.kind === "refused") throw new Error(result.why);
  }
}

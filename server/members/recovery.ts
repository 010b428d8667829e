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
} from "../../base/mod.ts";
import {
  type ArchiveReach,
  type ClusterState,
  findInArchive,
  type MemberPosition,
  newestEpoch,
  positionOf,
} from "../../pg/cluster/mod.ts";
import { createFileLogStore, StoreLockedError } from "../../raft/log/mod.ts";
import { type Member, type NodeId, type SingleMemberCluster, startSingleMemberCluster } from "../../raft/mod.ts";
import { describeArchive } from "../ha/messages/history.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { signalNode } from "../platform/os/node_lock.ts";
import { openKeyRing } from "../platform/peers/key_ring.ts";
import { NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { namesIn } from "../platform/state/parts.ts";
import { type Proposer, proposerOf } from "../platform/state/propose.ts";
import { refuseEjectedNode } from "./ejected.ts";
import {
  describeAnsweringMembers,
  describeRecovery,
  findMemberIds,
  lostMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoverySurvey,
  whyNotRecover,
} from "./local/recovery_plan.ts";
import { lockLocalNode, queryLocalCluster } from "./local_commands.ts";
import { LOST_SITE } from "./lost_site.ts";
import { REMOVAL_FILE } from "./membership.ts";
import { recordDeparture } from "./secret_state.ts";
import { answeringOf, openSiteSurvey, readWalEnd, type SiteSurvey, survivorsOf } from "./site_recovery.ts";

/** How long reading the whole state may take. */
export const APPLY_TIMEOUT_MS = 60_000;
/** For how many upload intervals the archive is watched. A primary that is cut off from a site uploads in each (R48). */
const WATCHED_INTERVALS = 3;
/** A failover in the other site interrupts its uploads. */
const MIN_SITE_WATCH_MS = 15_000;

/** The recovery of a surviving node after quorum loss. Nothing changes before {@linkcode QuorumRecovery.commit}. */
interface QuorumRecovery extends AsyncDisposable {
  /** Describes the survivor's data and the possible loss, one sentence per line. */
  readonly lines: readonly string[];
  /** The names of the nodes that must stay off permanently. */
  readonly lost: readonly string[];
  /** Whether `named` lists exactly the lost nodes, by name or ID. Throws for one that is no member. */
  isLost(named: readonly string[]): boolean;
  /**
   * Makes the survivor the only voter, with a new key. It takes over at its next start.
   *
   * @throws {Error} When a member has come back meanwhile.
   */
  commit(): Promise<void>;
  /** Whether the node was running. It then starts again by itself when this object is disposed of. */
  readonly wasRunning: boolean;
}

/** What a recovery needs from the backup feature, which is above this one. */
export interface RecoveryArchive {
  /** Returns why the archive can't be read, or null if there is none. */
  readReach(config: NodeConfig, machine: NodeMachine): Promise<Result<ArchiveReach> | null>;
  /** Makes the next primary start a new archive (R50). */
  close(proposer: Proposer): Promise<unknown>;
}

/** How a recovery uses the archive (R43). */
interface ArchiveUse extends RecoveryArchive {
  readonly skipArchive: boolean;
  readonly onProgress: (line: string) => Promise<void>;
}

/** The site that the operator wants to go on, and the names or IDs of the nodes that are given as lost so far. */
interface SiteRequest {
  readonly name: string;
  readonly lost: readonly string[];
}

/**
 * Examines a survivor. A running one is suspended until the result is disposed of.
 *
 * 1. Open its Raft log as the only voter, without keeping that, and apply all entries.
 * 2. Survey its copy, its site and the archive. Survey again after a wait: an archive that grows shows that a primary is
 *    still running.
 * 3. The operator reads the result. `commit` then surveys once more.
 * 4. It closes the archive, and proposes the forced failover. Only then is the new membership kept.
 *
 * @throws {Error} When the node must not continue without the others.
 */
export async function openQuorumRecovery(
  config: NodeConfig,
  parts: readonly StatePart[],
  archiveUse: ArchiveUse,
  site: SiteRequest | null = null,
): Promise<QuorumRecovery> {
  await using held = new AsyncDisposableStack();
  held.use(await lockLocalNode(config));
  await refuseEjectedNode(config);
  await refuseBeforeSuspending(config, site !== null);
  const wasRunning = await signalNode(config.node.dataDir, "suspend");
  const machine = new NodeMachine(parts);
  const group = await openGroup(config, machine);
  held.defer(() => group.close());
  // The state is complete once the node has applied the first entry of its own term.
  await group.raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });
  const idsOf = (named: readonly string[]): NodeId[] => findMemberIds(named, group.former.members, namesIn(machine));
  const surveySite = site && await openSiteSurvey(config, group, machine, site.name, idsOf(site.lost), held);
  await refuseRemoved(config);
  // A site's recovery usually needs --skip-archive, and a cut link looks just like a lost site (R48).
  const hasSites = machine.get(CLUSTER).members.values().some(({ isRemote }) => isRemote);
  const isWatched = hasSites || !archiveUse.skipArchive;
  const check = async (before?: Recoverable): Promise<Recoverable> => {
    const found = await checkRecoverable(config, group, machine, archiveUse, await surveySite?.());
    const hasGrown = before?.archivedLsn && found.archivedLsn && before.archivedLsn !== found.archivedLsn;
    if (hasGrown && isWatched) throw new Error(STILL_ARCHIVING);
    return found;
  };
  let surveyed = await check();
  if (surveyed.archivedLsn !== null && isWatched) {
    const waitMs = Math.max(WATCHED_INTERVALS * config.backup.uploadIntervalMs, hasSites ? MIN_SITE_WATCH_MS : 0);
    await archiveUse.onProgress(`Watching the archive for ${waitMs / 1000} s, in case a primary is still running`);
    await pause(systemClock(), waitMs);
    surveyed = await check(surveyed);
  }
  const { survey } = surveyed;
  // Only after the whole wait: a growing archive is also ahead, but neither remedy for that would be safe.
  refuseArchivedLoss(survey);
  const members = group.former.members.filter(({ id }) => lostMemberIds(survey).includes(id));
  const kept = held.move();
  return {
    wasRunning,
    lines: [
      ...describeRecovery(survey),
      ...survey.archive ? [NEW_ARCHIVE] : [],
    ],
    lost: lostMemberIds(survey).map((id) => nodeArgument(id, survey.nameOf(id))),
    isLost: (named) => namesAllLostMembers(survey, idsOf(named)),
    commit: async () => {
      // A member may have come back while the operator was answering, or have archived more.
      const latest = await check(surveyed);
      refuseArchivedLoss(latest.survey);
      const proposer = proposerOf(group.raft, machine);
      await archiveUse.close(proposer);
      await proposeRecovery(config, group, proposer, latest.survey);
      if (site) {
        await proposer.propose(LOST_SITE, {
          epoch: newestEpoch(machine.get(CLUSTER)),
          atMs: Date.now(),
          members,
        });
      }
      const reason = { kind: "operator", command: "pgraft recover" } as const;
      await destroy("Removing the lost nodes from the cluster", reason, () => group.keep(latest.survey.site?.kept));
    },
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  };
}

const NEW_ARCHIVE =
  "The cluster will start a new archive with a full backup. The old archive stays until you delete it";
const STILL_ARCHIVING = "The archive grows, so a primary is still running. Restore the connection to it, and nothing " +
  "is lost. Otherwise power it off, and try again. For a rehearsal, see docs/guides/backup.md";

interface Recoverable {
  readonly survey: RecoverySurvey;
  /** The end of the archive; null if it is absent, empty or unreadable. */
  readonly archivedLsn: Lsn | null;
}

function refuseArchivedLoss({ archive, nameOf }: RecoverySurvey): void {
  if (archive?.outcome === "refused") throw new Error(describeArchive(archive, nameOf));
}

async function refuseRemoved({ node }: NodeConfig): Promise<void> {
  const file = join(node.dataDir, REMOVAL_FILE);
  if (!await pathExists(file)) return;
  throw new Error(
    `The cluster has gone on without ${node.name}, so this would open a second primary. Only if all that went on is lost too, stop this node, delete ${file}, and try again`,
  );
}

/** Suspending a node could take the majority away, so a running node is first asked whether others are left. */
async function refuseBeforeSuspending(config: NodeConfig, isForSite: boolean): Promise<void> {
  const cluster = await queryLocalCluster(config);
  if (cluster === null) return;
  const nameOf: NameOf = (id) => cluster.members.find((one) => one.id === id)?.name ?? `node ${id}`;
  if (cluster.leader_id !== 0) {
    const leader = nameOf(cluster.leader_id);
    throw new Error(
      `The cluster has a majority: ${leader} is its leader. If that was lost only seconds ago, try again`,
    );
  }
  if (isForSite) return;
  const others = cluster.members.filter(({ id }) => id !== config.node.id).map(({ id, raft_address: address }) => ({
    id,
    address,
  }));
  const answering = await answeringOf(others, raftAddressOf);
  if (answering.length > 0) throw new Error(describeAnsweringMembers(nameOf, answering));
}

export async function openGroup(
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

async function checkRecoverable(
  config: NodeConfig,
  { former: { members } }: SingleMemberCluster,
  machine: NodeMachine,
  { readReach, skipArchive }: ArchiveUse,
  site: SiteSurvey | undefined,
): Promise<Recoverable> {
  const { id } = config.node;
  const others = members.filter((member) => member.id !== id);
  const survey = {
    id,
    members,
    answering: (await answeringOf(others, raftAddressOf)).map((member) => member.id),
    state: machine.get(CLUSTER),
    nameOf: namesIn(machine),
    ...site && { site },
  };
  const why = whyNotRecover(survey);
  if (why !== null) throw new Error(why);
  const survivors = site ? survivorsOf(survey.state, site) : await readLocalCopy(config, survey.state);
  // The state still names a copy whose files are gone or half rewound.
  if (survivors.length === 0 && survey.state.members.size > 0) {
    throw new Error(
      `${survey.nameOf(id)} has no copy of the database in ${config.postgresql.dataDir} that it could go on with: ` +
        "mount its disk, or recover another node",
    );
  }
  const reach = await readReach(config, machine);
  if (reach === null) return { survey, archivedLsn: null };
  const archive = findInArchive(survey.state, reach, survivors, skipArchive);
  const end = reach.ok ? reach.value.stretches.at(-1) : null;
  return { survey: { ...survey, archive }, archivedLsn: end?.endLsn ?? null };
}

async function readLocalCopy(config: NodeConfig, state: ClusterState): Promise<MemberPosition[]> {
  const end = await nullIfMissing(readWalEnd(config));
  return end ? [{ id: config.node.id, position: positionOf(state, end.epoch, end.lsn) }] : [];
}

function raftAddressOf({ address }: Pick<Member, "address">): HostPort | null {
  return parseHostPort(address);
}

async function proposeRecovery(
  { node: { id, dataDir } }: NodeConfig,
  { raft, former }: SingleMemberCluster,
  proposer: Proposer,
  survey: RecoverySurvey,
): Promise<void> {
  // The old key is kept: former members need it to verify the notice of their removal.
  const keys = await openKeyRing(dataDir);
  const listed = former.members.find((member) => member.id === id)?.key;
  await raft.rekeyMember(id, await keys.next(listed));
  const lost = former.members.filter((member) => lostMemberIds(survey).includes(member.id));
  for (const member of lost) await recordDeparture(proposer, member, "removal");
  for (const command of recoveryCommands(survey, Date.now())) {
    const result = await proposer.propose(CLUSTER, command);
    if (result.kind === "refused") throw new Error(result.why);
  }
}

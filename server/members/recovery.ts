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
  type ArchiveFinding,
  type ArchiveReach,
  type ClusterCommand,
  type ClusterState,
  comparePositions,
  copyOf,
  currentPrimary,
  findInArchive,
  type MemberPosition,
  newestEpoch,
  newestGrant,
  positionOf,
  uncoveredRules,
} from "../../pg/cluster/mod.ts";
import { createFileLogStore, StoreLockedError } from "../../raft/log/mod.ts";
import { type Member, type NodeId, type SingleMemberCluster, startSingleMemberCluster } from "../../raft/mod.ts";
import { describeArchive, describeRule, formatPosition } from "../ha/messages/history.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { signalNode } from "../platform/state/data_directory.ts";
import { openKeyRing } from "../platform/peers/key_ring.ts";
import { NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { namesIn } from "../platform/state/parts.ts";
import { type Proposer, proposerOf } from "../platform/state/propose.ts";
import { refuseEjectedNode } from "./ejected.ts";
import { lockLocalNode, queryLocalCluster } from "./local_commands.ts";
import { LOST_SITE } from "./lost_site.ts";
import { REMOVAL_FILE } from "./membership.ts";
import { recordDeparture } from "./secret_state.ts";
import {
  answeringOf,
  openSiteSurvey,
  readWalEnd,
  type SiteSurvey,
  survivorsOf,
  type SurvivorView,
  whyNotRecoverSite,
} from "./site_recovery.ts";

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

/** The facts from which a recovery after quorum loss is planned. */
export interface RecoverySurvey extends SurvivorView {
  /** Absent if the survivor knows of no archive. */
  readonly archive?: ArchiveFinding;
  /** Present if the survivor's site goes on with it. */
  readonly site?: SiteSurvey;
}

function keptMemberIds({ id, site }: RecoverySurvey): readonly NodeId[] {
  return site?.kept ?? [id];
}

function lostMemberIds(survey: RecoverySurvey): NodeId[] {
  return survey.members.map(({ id }) => id).filter((id) => !keptMemberIds(survey).includes(id));
}

/** The member that becomes the primary: the one with the best copy. */
function successorOf({ id, state, site }: RecoverySurvey): NodeId {
  if (!site) return id;
  const isBarred = (one: MemberPosition): number => {
    const member = state.members.get(one.id);
    return Number(member?.tags.nofailover || member?.maintenance);
  };
  const [best] = survivorsOf(state, site).sort((a, b) =>
    comparePositions(b.position, a.position) || isBarred(a) - isBarred(b)
  );
  return best?.id ?? id;
}

/** Returns why the survivor may not continue alone, with advice; null if only the operator's confirmation is needed. */
export function whyNotRecover(survey: RecoverySurvey): string | null {
  const { id, answering, state, site, nameOf } = survey;
  if (site) return whyNotRecoverSite(survey, site);
  const others = lostMemberIds(survey);
  if (others.length === 0) return `${nameOf(id)} is the only member already, so no majority is missing: start it`;
  if (answering.length > 0) {
    return describeAnsweringMembers(nameOf, survey.members.filter((member) => answering.includes(member.id)));
  }
  // A cluster without PostgreSQL has only its key-value store and its log.
  if (state.members.size === 0) return null;
  const { phase } = state;
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") {
    return "The cluster has no database yet: found it anew, with empty directories";
  }
  if (copyOf(state, id) === null) return `${nameOf(id)} has no copy of the database: recover a node that has one`;
  if (state.members.get(id)?.leaving) {
    return `${nameOf(id)} was being removed, so its copy may be old: recover another node`;
  }
  return null;
}

/** Resolves the operator's words. As in `pgraft ctl`, digits are an ID, and anything else is a name. */
export function findMemberIds(
  words: readonly string[],
  members: readonly Pick<Member, "id">[],
  nameOf: NameOf,
): NodeId[] {
  return words.map((word) => {
    const found = members.find(({ id }) => word === String(id) || word === nodeArgument(id, nameOf(id)));
    if (found) return found.id;
    throw new Error(`There is no ${word} among the members ${members.map(({ id }) => nameOf(id)).join(", ")}`);
  });
}

/** Returns whether the operator named exactly the nodes that must stay off permanently. */
export function namesAllLostMembers(survey: RecoverySurvey, named: readonly NodeId[]): boolean {
  const others = new Set(lostMemberIds(survey));
  return others.symmetricDifference(new Set(named)).size === 0;
}

/** Describes the survivor's data and the possible loss, one sentence per line. */
export function describeRecovery(survey: RecoverySurvey): string[] {
  const { id, members, state, archive, site, nameOf } = survey;
  if (site) return describeSiteRecovery(survey, site);
  const lost = lostMemberIds(survey).map(nameOf).join(", ");
  const voters = members.filter(({ role }) => role !== "learner");
  const lostVoters = voters.filter((member) => member.id !== id).length;
  const lines = [`${nameOf(id)} would go on without ${lost}`];
  const copy = copyOf(state, id);
  if (copy !== null) {
    const primary = currentPrimary(state) ?? newestGrant(state)?.winner;
    lines.push(`It knows epoch ${newestEpoch(state)}; the last primary was ${nameOf(primary?.id ?? 0)}`);
    const sealed = [{ ...copy, position: { epoch: 0, lsn: 0 } }];
    const missing = uncoveredRules(state, sealed).map((rule) => describeRule(rule, nameOf));
    if (missing.length > 0) lines.push(`Commits that were acknowledged may be missing here: ${missing.join("; ")}`);
    else if (!archive?.isAhead) lines.push("As far as it knows, it has every commit that was acknowledged");
  }
  if (archive) lines.push(describeArchive(archive, nameOf));
  if (lostVoters > voters.length / 2) {
    lines.push(`Any writes that ${lost} committed without ${nameOf(id)} will be discarded`);
  }
  return lines;
}

function describeSiteRecovery(survey: RecoverySurvey, site: SiteSurvey): string[] {
  const { state, archive, nameOf } = survey;
  const lost = lostMemberIds(survey);
  const running = lost.filter((id) => site.standings.get(id) && copyOf(state, id));
  return [
    `Site ${site.name} would go on with ${site.kept.map(nameOf).join(", ")}, ` +
    `and without ${lost.map(nameOf).join(", ")}`,
    ...survivorsOf(state, site).map(({ id, position }) => `${nameOf(id)} is at ${formatPosition(position)}`),
    ...state.flushed ? [`Commits were acknowledged at least up to ${formatPosition(state.flushed)}`] : [],
    archive ? describeArchive(archive, nameOf) : "There is no archive",
    `${nameOf(successorOf(survey))} would become the primary`,
    `Commits that had not reached site ${site.name} will be missing, although they were acknowledged`,
    "Warning: the lost site keeps accepting writes unless it is powered off, and those writes will be lost",
    ...running.map((id) => `${nameOf(id)} still answers and may have them, but its copy is not used`),
  ];
}

/**
 * Builds the survivor's first commands as the only voter: the successor takes over, under a sync rule that waits for
 * no lost member (R31). {@linkcode whyNotRecover} must have accepted the survey.
 */
export function recoveryCommands(survey: RecoverySurvey, atMs: number): ClusterCommand[] {
  const { state, archive, site } = survey;
  const id = successorOf(survey);
  const { phase, members } = state;
  const own = members.get(id);
  if (own === undefined || phase.kind === "unformed" || phase.kind === "bootstrapping") return [];
  const commands: ClusterCommand[] = [
    phase.kind === "sealing" && !site
      ? { type: "force", epoch: phase.epoch, target: id, ...archive && { archive }, atMs }
      : {
        type: "attempt",
        epoch: newestEpoch(state) + 1,
        expected: { kind: phase.kind, epoch: phase.epoch },
        attempt: { kind: "forced", target: id, ...archive && { archive }, ...site && { awaitsTarget: true } },
        reason: "forced",
        detail: { kind: "majority_lost", member: id, site: site?.name ?? null },
        lostAtMs: atMs,
        atMs,
      },
  ];
  for (const other of members.keys()) {
    if (!keptMemberIds(survey).includes(other)) commands.push({ type: "leave", id: other });
  }
  // The successor may be the only candidate, so it must be eligible.
  const { tags, maintenance } = own;
  if (tags.nofailover) commands.push({ type: "tags", id, tags: { ...tags, nofailover: false } });
  if (maintenance) commands.push({ type: "maintenance", id, maintenance: false });
  return commands;
}

/** Says why a recovery is refused while other members answer. */
function describeAnsweringMembers(nameOf: NameOf, members: readonly Pick<Member, "id" | "address">[]): string {
  const places = members.map(({ id, address }) => `${nameOf(id)} at ${address}`);
  return `Something still answers for ${places.join(" and ")}. ` +
    "Where a majority can be brought back, do that: nothing is lost then. " +
    "If they are in a second site with this node, add --site. " +
    "Else stop those nodes too, and recover the one with the best data";
}

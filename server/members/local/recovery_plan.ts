/**
 * The decisions of `pgraft recover`, as pure functions of the facts that recovery_checks.ts gathers: whether it may
 * proceed, what may be lost, and which commands it commits.
 *
 * @module
 */
import { type NameOf, nodeArgument } from "../../../base/mod.ts";
import {
  type ArchiveFinding,
  type ClusterCommand,
  type ClusterState,
  comparePositions,
  currentPrimary,
  dataDirIdOf,
  type MemberPosition,
  newestEpoch,
  newestGrant,
  type Position,
  promotionBlockers,
  uncoveredRules,
} from "../../../pg/cluster/mod.ts";
import type { Member, NodeId } from "../../../raft/mod.ts";
import { describeArchive, describeRule, formatPosition } from "../../ha/history_messages.ts";
import { type SiteFacts, survivorPositions, type SurvivorView, whyNotRecoverSite } from "../site_recovery.ts";

/** The facts from which a recovery after quorum loss is planned. */
export interface RecoveryFacts extends SurvivorView {
  /** Absent if the survivor knows of no archive. */
  readonly archive?: ArchiveFinding;
  /** Present if the survivor's site is recovered with it. */
  readonly site?: SiteFacts | undefined;
  /** Where the survivor's WAL ends. Absent if it has no database. */
  readonly position?: Position | undefined;
}

function survivorIdsOf({ id, site }: RecoveryFacts): readonly NodeId[] {
  return site?.survivorIds ?? [id];
}

/** Lists the members that the recovery removes: all but the survivors. */
export function lostMemberIds(facts: RecoveryFacts): NodeId[] {
  return facts.members.map(({ id }) => id).filter((id) => !survivorIdsOf(facts).includes(id));
}

/** Chooses the new primary: the survivor with the most WAL and, among equals, one that is eligible for failover. */
function successorOf({ id, state, site }: RecoveryFacts): NodeId {
  if (!site) return id;
  const penaltyOf = (survivor: MemberPosition): number => {
    const member = state.members.get(survivor.id);
    const isIneligible = member?.tags.nofailover || member?.maintenance;
    return isIneligible ? 1 : 0;
  };
  const [best] = survivorPositions(state, site).sort((a, b) =>
    comparePositions(b.position, a.position) || penaltyOf(a) - penaltyOf(b)
  );
  return best?.id ?? id;
}

/** Returns why the survivor may not continue alone, with advice; null if only the operator's confirmation is needed. */
export function whyNotRecover(facts: RecoveryFacts): string | null {
  const { id, peerPortOpen, state, site, nameOf } = facts;
  if (site) return whyNotRecoverSite(facts, site);
  const others = lostMemberIds(facts);
  if (others.length === 0) {
    return `${nameOf(id)} is already the only node in the cluster, so no recovery is ` +
      "required. Start the node";
  }
  if (peerPortOpen.length > 0) {
    return describeReachableMembers(nameOf, facts.members.filter((member) => peerPortOpen.includes(member.id)));
  }
  // A cluster without PostgreSQL has only its key-value store and its log.
  if (state.members.size === 0) return null;

  const { phase } = state;
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") {
    return "The cluster has no database yet, so it must be bootstrapped again. Keep any data that was being adopted";
  }
  if (dataDirIdOf(state, id) === null) {
    return `${nameOf(id)} has no usable data directory. ` +
      "Run pgraft recover on a database node that has one";
  }
  if (state.members.get(id)?.leaving) {
    return `${nameOf(id)} was being removed, so its data may be outdated. Run pgraft recover on another node`;
  }
  return null;
}

/** Resolves node arguments. As in `pgraft ctl`, digits are an ID, and anything else is a name. */
export function findMemberIds(
  words: readonly string[],
  members: readonly Pick<Member, "id">[],
  nameOf: NameOf,
): NodeId[] {
  return words.map((word) => {
    const member = members.find(({ id }) => word === String(id) || word === nodeArgument(id, nameOf(id)));
    if (member) return member.id;
    throw new Error(`Unknown node ${word}. The nodes are ${members.map(({ id }) => nameOf(id)).join(", ")}`);
  });
}

/** Returns whether the operator named exactly the nodes that must stay off permanently. */
export function namesAllLostMembers(facts: RecoveryFacts, named: readonly NodeId[]): boolean {
  const others = new Set(lostMemberIds(facts));
  return others.symmetricDifference(new Set(named)).size === 0;
}

/** Describes the survivor's data and the possible loss, one sentence per line. */
export function describeRecovery(facts: RecoveryFacts): string[] {
  const { id, members, archive, site, nameOf } = facts;
  if (site) return describeSiteRecovery(facts, site);
  const lost = lostMemberIds(facts).map(nameOf).join(", ");
  const voters = members.filter(({ role }) => role !== "learner");
  const lostVoters = voters.filter((member) => member.id !== id).length;
  const lines = [`${nameOf(id)} will continue without ${lost}`];
  lines.push(...describeSurvivorData(facts));
  if (archive) lines.push(describeArchive(archive, nameOf));
  // The lost voters were a quorum, so they may have continued without the survivor.
  if (lostVoters > voters.length / 2) {
    lines.push(`Any writes that ${lost} committed without ${nameOf(id)} will be discarded`);
  }
  return lines;
}

/** Says how current the survivor's database is. Returns nothing if it has none. */
function describeSurvivorData({ id, state, archive, position, nameOf }: RecoveryFacts): string[] {
  const dataDirectory = dataDirIdOf(state, id);
  if (dataDirectory === null) return [];
  const primary = currentPrimary(state) ?? newestGrant(state)?.winner;
  const lines = [
    `The last known primary was ${nameOf(primary?.id ?? 0)} (latest primary change: ${newestEpoch(state)})`,
  ];
  if (position) lines.push(`The WAL position of ${nameOf(id)} is ${formatPosition(position)}`);

  // Only the survivor can be sealed. If a sync rule could be satisfied without it, acknowledged commits may be missing.
  // Its position is not final while PostgreSQL may run, so assume the lowest one, which can only overstate the loss.
  const sealed = [{ ...dataDirectory, position: { epoch: 0, lsn: 0 } }];
  const missing = uncoveredRules(state, sealed).map((rule) => describeRule(rule, nameOf));
  if (missing.length > 0) {
    lines.push(
      "Acknowledged commits may be missing on this node. Synchronous replication: " +
        `${missing.join("; ")}`,
    );
  } else if (!archive?.isAhead) {
    lines.push("According to its last known cluster state, this node has all acknowledged commits");
  }
  return lines;
}

function describeSiteRecovery(facts: RecoveryFacts, site: SiteFacts): string[] {
  const { state, archive, nameOf } = facts;
  const lost = lostMemberIds(facts);
  const running = lost.filter((id) => site.reports.get(id) && dataDirIdOf(state, id));
  const lines = [
    `Site ${site.name} will continue with ${site.survivorIds.map(nameOf).join(", ")}, and without ` +
    `${lost.map(nameOf).join(", ")}`,
    ...survivorPositions(state, site).map(({ id, position }) =>
      `The WAL position of ${nameOf(id)} is ${formatPosition(position)}`
    ),
  ];
  if (state.flushed) lines.push(`Commits were acknowledged at least up to ${formatPosition(state.flushed)}`);
  lines.push(
    archive ? describeArchive(archive, nameOf) : "The cluster has no WAL archive",
    `${nameOf(successorOf(facts))} will become the primary`,
    `Acknowledged commits that were not replicated to site ${site.name} will be lost`,
    "Warning: the lost site keeps accepting writes unless it is powered off, and those writes will be lost",
    ...running.map((id) =>
      `${nameOf(id)} is still reachable and may have the missing commits, but its data will not be used`
    ),
  );
  return lines;
}

/**
 * Builds the survivor's first commands as the only voter: the successor takes over, under a sync rule that waits for
 * no lost member (R31). {@linkcode whyNotRecover} must have accepted the facts.
 */
export function recoveryCommands(facts: RecoveryFacts, atMs: number): ClusterCommand[] {
  const { state } = facts;
  const id = successorOf(facts);
  const { phase, members } = state;
  const successor = members.get(id);
  // Without a database there is nothing to fail over, and only the Raft membership changes.
  if (successor === undefined || phase.kind === "unformed" || phase.kind === "bootstrapping") return [];

  const commands = [forcedFailoverCommand(facts, { phase, target: id, atMs })];
  for (const other of members.keys()) {
    if (!survivorIdsOf(facts).includes(other)) commands.push({ type: "leave", id: other });
  }

  // The successor may be the only candidate, so it must be eligible.
  const blockers = promotionBlockers(successor);
  if (blockers.includes("read_replica")) commands.push({ type: "promote", id });
  if (blockers.includes("nofailover")) commands.push({ type: "tags", id, tags: { nofailover: false } });
  if (blockers.includes("maintenance")) commands.push({ type: "maintenance", id, maintenance: false });
  return commands;
}

interface ForcedFailover {
  /** The current phase of a cluster that has a database. */
  readonly phase: Exclude<ClusterState["phase"], { kind: "unformed" | "bootstrapping" }>;
  readonly target: NodeId;
  readonly atMs: number;
}

/** Builds the command that makes the target the primary, even if acknowledged commits are lost. */
function forcedFailoverCommand(facts: RecoveryFacts, { phase, target, atMs }: ForcedFailover): ClusterCommand {
  const { state, archive, site } = facts;
  const takeover = archive ? { target, archive } : { target };
  if (phase.kind === "sealing" && !site) {
    // A failover is already waiting for the lost members. Force it to finish.
    return { type: "force", epoch: phase.epoch, ...takeover, atMs };
  }

  // Otherwise begin a new failover. That of a site must wait until the target is sealed, or a leader that has just
  // started would choose itself, although it may have less WAL (R48).
  const attempt = { kind: "forced", ...takeover } as const;
  return {
    type: "attempt",
    epoch: newestEpoch(state) + 1,
    expected: { kind: phase.kind, epoch: phase.epoch },
    attempt: site ? { ...attempt, awaitsTarget: true } : attempt,
    reason: "forced",
    detail: { kind: "majority_lost", member: target, site: site?.name ?? null },
    lostAtMs: atMs,
    atMs,
  };
}

/** Says why a recovery is refused while other members answer. */
export function describeReachableMembers(nameOf: NameOf, members: readonly Pick<Member, "id" | "address">[]): string {
  const locations = members.map(({ id, address }) => `${nameOf(id)} at ${address}`);
  return `Other nodes are still reachable: ${locations.join(" and ")}. If possible, restart enough nodes to restore ` +
    "the quorum, which loses no data. If they are in a secondary site with this node, add --site. " +
    "Otherwise stop them too, and run pgraft recover on the node with the most recent data";
}

import { type NameOf, nodeArgument } from "../../../base/mod.ts";
import {
  type ArchiveFinding,
  type ClusterCommand,
  comparePositions,
  copyOf,
  currentPrimary,
  type MemberPosition,
  newestEpoch,
  newestGrant,
  uncoveredRules,
} from "../../../pg/cluster/mod.ts";
import type { Member, NodeId } from "../../../raft/mod.ts";
import { describeArchive, describeRule, formatPosition } from "../../ha/messages/history.ts";
import { type SiteSurvey, survivorsOf, type SurvivorView, whyNotRecoverSite } from "../site_recovery.ts";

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

export function lostMemberIds(survey: RecoverySurvey): NodeId[] {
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
export function describeAnsweringMembers(nameOf: NameOf, members: readonly Pick<Member, "id" | "address">[]): string {
  const places = members.map(({ id, address }) => `${nameOf(id)} at ${address}`);
  return `Something still answers for ${places.join(" and ")}. ` +
    "Where a majority can be brought back, do that: nothing is lost then. " +
    "If they are in a second site with this node, add --site. " +
    "Else stop those nodes too, and recover the one with the best data";
}

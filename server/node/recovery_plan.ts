import {
  type ClusterCommand,
  type ClusterState,
  copyOf,
  currentPrimary,
  describeRule,
  newestEpoch,
  newestGrant,
  uncoveredRules,
} from "../../pg/cluster/mod.ts";
import { nameNodes } from "../../pg/policy/mod.ts";
import type { Member, NodeId } from "../../raft/mod.ts";

/** The facts from which a recovery after quorum loss is planned. */
export interface RecoverySurvey {
  /** The survivor. */
  readonly id: NodeId;
  /** All members, the survivor among them. */
  readonly members: readonly Pick<Member, "id" | "address" | "role">[];
  /** Members at whose address something listens. */
  readonly answering: readonly NodeId[];
  /** The state that the survivor has. */
  readonly state: ClusterState;
}

/** Returns all members except the survivor. */
export function lostMemberIds({ id, members }: RecoverySurvey): NodeId[] {
  return members.map((member) => member.id).filter((one) => one !== id);
}

/**
 * Checks whether the survivor may continue without the other members.
 *
 * @param survey The facts about the cluster.
 * @returns The reason against it, with advice; null if only the operator's confirmation is needed.
 */
export function whyNotRecover(survey: RecoverySurvey): string | null {
  const { id, answering, state } = survey;
  const others = lostMemberIds(survey);
  if (others.length === 0) {
    return `Node ${id} is the only member already, so no majority is missing: start it`;
  }
  if (answering.length > 0) {
    return describeAnsweringMembers(
      survey.members.filter((member) => answering.includes(member.id)),
    );
  }
  // A cluster without PostgreSQL has only its key-value store and its log.
  if (state.members.size === 0) return null;
  const { phase } = state;
  if (phase.kind === "unformed" || phase.kind === "founding") {
    return "The cluster has no database yet: found it anew, with empty directories";
  }
  if (copyOf(state, id) === null) {
    return `Node ${id} has no copy of the database: recover a node that has one`;
  }
  if (state.members.get(id)?.leaving) {
    return `Node ${id} was being removed, so its copy may be old: recover another node`;
  }
  return null;
}

/**
 * Returns whether the operator named exactly the nodes that must stay off permanently.
 *
 * @param survey The facts about the cluster.
 * @param named The nodes.
 */
export function namesAllLostMembers(
  survey: RecoverySurvey,
  named: readonly NodeId[],
): boolean {
  const others = new Set(lostMemberIds(survey));
  return others.symmetricDifference(new Set(named)).size === 0;
}

/** Describes the survivor's data and the possible loss, one sentence per line. */
export function describeRecovery(survey: RecoverySurvey): string[] {
  const { id, members, state } = survey;
  const lost = nameNodes(lostMemberIds(survey));
  const voters = members.filter(({ role }) => role !== "learner");
  const lostVoters = voters.filter((member) => member.id !== id).length;
  const lines = [`Node ${id} would go on without ${lost}`];
  const copy = copyOf(state, id);
  if (copy !== null) {
    const primary = currentPrimary(state) ?? newestGrant(state)?.winner;
    lines.push(
      `It knows epoch ${newestEpoch(state)}; the last primary was node ${
        primary?.id ?? 0
      }`,
    );
    const sealed = [{ ...copy, position: { epoch: 0, lsn: 0 } }];
    const missing = uncoveredRules(state, sealed).map(describeRule);
    lines.push(
      missing.length === 0
        ? "As far as it knows, it has every commit that was acknowledged"
        : `Commits that were acknowledged may be missing here: ${
          missing.join("; ")
        }`,
    );
  }
  if (lostVoters > voters.length / 2) {
    lines.push(
      `Any writes that ${lost} committed without node ${id} will be discarded`,
    );
  }
  return lines;
}

/**
 * Builds the survivor's first commands as the only voter: it takes over with its own data, under a sync rule that
 * waits for no standby (R31).
 *
 * @param survey The facts about the cluster, accepted by {@linkcode whyNotRecover}.
 * @param atMs The date and time.
 */
export function recoveryCommands(
  { id, state }: RecoverySurvey,
  atMs: number,
): ClusterCommand[] {
  const { phase, members } = state;
  const own = members.get(id);
  if (own === undefined || phase.kind === "unformed") return [];
  if (phase.kind === "founding") return [];
  const commands: ClusterCommand[] = [
    phase.kind === "sealing"
      ? { type: "force", epoch: phase.epoch, target: id, atMs }
      : {
        type: "attempt",
        epoch: newestEpoch(state) + 1,
        expected: { kind: phase.kind, epoch: phase.epoch },
        attempt: { kind: "forced", target: id },
        reason: "forced",
        detail: `The majority was lost, and node ${id} goes on without it`,
        lostAtMs: atMs,
        atMs,
      },
  ];
  for (const other of members.keys()) {
    if (other !== id) commands.push({ type: "leave", id: other });
  }
  // The survivor is the only candidate, so it must be eligible.
  const { tags, maintenance } = own;
  if (tags.nofailover) {
    commands.push({ type: "tags", id, tags: { ...tags, nofailover: false } });
  }
  if (maintenance) {
    commands.push({ type: "maintenance", id, maintenance: false });
  }
  return commands;
}

/** Says why a recovery is refused while other members answer. */
export function describeAnsweringMembers(
  members: readonly { readonly id: number; readonly address: string }[],
): string {
  const places = members.map(({ id, address }) => `node ${id} at ${address}`);
  return `Something still answers for ${places.join(" and ")}. ` +
    "Where a majority can be brought back, do that: nothing is lost then. " +
    "Else stop those nodes too, and recover the one with the best data";
}

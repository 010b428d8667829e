/**
 * The per-node lines of `pgraft ctl failover status`: whether each node is the primary and, if not, whether it could be
 * promoted. They only describe the state; the policy makes its choice independently.
 *
 * @module
 */
import {
  argumentFor,
  type ClusterState,
  comparePositions,
  currentPrimary,
  type DatabaseNode,
  dataDirIdOf,
  isSameDataDir,
  type MemberId,
  nameOf,
  newestRule,
} from "../../../pg/cluster/mod.ts";
import type { Observation, PolicyInput } from "../../../pg/policy/mod.ts";
import { formatPosition } from "../messages/history.ts";
import type { Explanation } from "../messages/policy.ts";
import { troubleTextOf } from "../messages/trouble.ts";

/** Answers for each member: is it the primary, and if not, why not? */
export function explainMembers(state: ClusterState, input: PolicyInput): Explanation[] {
  return [...state.members.values()].toSorted((a, b) => a.id - b.id).map((member) =>
    explainMember(state, member, input)
  );
}

function explainMember(state: ClusterState, member: DatabaseNode, input: PolicyInput): Explanation {
  const { id } = member;
  const observation = input.observations.get(id) ?? null;
  const primary = currentPrimary(state);
  if (isSameDataDir(primary, dataDirIdOf(state, id))) {
    if (state.phase.kind === "open" && observation?.agent !== "alive") {
      return explanation(id, "primary", `${nameOf(state, id)} is the last known primary; pgraft on it is unreachable`);
    }
    return state.phase.kind === "open"
      ? explanation(id, "primary", `${nameOf(state, id)} is the primary`)
      : explanation(id, "taking_over", `${nameOf(state, id)} is being promoted and is not accepting connections yet`);
  }
  return explainIneligible(state, member, observation) ?? explainStandby(state, id, observation, input);
}

/**
 * Returns the reason why a member cannot be promoted now; null if it can. Only the first reason is shown. An
 * unreachable agent must be checked before its report, which is stale in that case.
 */
function explainIneligible(
  state: ClusterState,
  { id, tags, leaving, maintenance, stopped, incarnation, isRemote }: DatabaseNode,
  observation: Observation | null,
): Explanation | null {
  const name = nameOf(state, id);
  if (observation === null || observation.agent !== "alive") {
    const agentStatus = observation?.agent === "gone" ? "is down" : "is unreachable";
    return explanation(id, "agent_lost", `${name} cannot be promoted: pgraft ${agentStatus}`);
  }

  // The member is reachable, but an operation or its configuration may exclude it.
  if (state.upgrade?.kept?.id === id) {
    return explanation(
      id,
      "no_data",
      `${name} cannot be promoted: kept on the old PostgreSQL version until pgraft ctl upgrade finish`,
    );
  }
  if (leaving) return explanation(id, "leaving", `${name} cannot be promoted: removal in progress`);
  if (stopped) {
    return explanation(
      id,
      "maintenance",
      `${name} was stopped by an operator and may be needed for a failover: ` +
        `run pgraft ctl node start ${argumentFor(state, id)}`,
    );
  }
  if (maintenance) return explanation(id, "maintenance", `${name} cannot be promoted: in maintenance`);
  if (isRemote) return explanation(id, "remote", `${name} cannot be promoted: not in the primary's site`);
  if (tags.nofailover) return explanation(id, "nofailover", `${name} cannot be promoted: tagged nofailover`);

  // The member is allowed to take over. It also needs a usable data directory.
  const { report } = observation;
  if (!report) return explanation(id, "no_report", `${name} has not reported its status yet`);
  if (report.incarnation === null || report.position === null) {
    const why = troubleTextOf(state, report) ?? `its state is ${report.state}`;
    return explanation(id, "no_data", `${name} cannot be promoted: no valid data (${why})`);
  }
  // The incarnation identifies a data directory. A fresh clone counts only once the replicated state records it.
  if (incarnation !== report.incarnation) {
    return explanation(id, "not_entered", `${name} cannot be promoted: its data directory is not registered yet`);
  }
  // During a change of primary, a member must first "seal": stop streaming, and report where its WAL ends.
  if (state.phase.kind === "sealing" && report.sealed !== state.phase.epoch) {
    const why = troubleTextOf(state, report) ?? `its state is ${report.state}`;
    return explanation(id, "not_sealed", `${name} has not reported its final WAL position yet: ${why}`);
  }
  return null;
}

/** Describes a node that could be promoted. Without a primary, it says whether another node has more WAL. */
function explainStandby(
  state: ClusterState,
  id: MemberId,
  observation: Observation | null,
  { observations }: PolicyInput,
): Explanation {
  const position = observation?.report?.position;
  if (!position) return explanation(id, "no_data", `${nameOf(state, id)} has no valid data`);

  const where = formatPosition(position);
  const primary = currentPrimary(state);
  if (primary) {
    const isSynchronous = newestRule(state)?.standbys.some((standby) => standby.id === id);
    const syncStatus = isSynchronous ? "synchronous standby" : "asynchronous standby";
    const trouble = observation?.report && troubleTextOf(state, observation.report);
    const detail = trouble ?? `${nameOf(state, primary.id)} is the primary`;
    return explanation(
      id,
      "standby",
      `${nameOf(state, id)}: ${syncStatus}, ${where}. ${detail}`,
    );
  }

  const ahead = observations.keys().find((other) => {
    if (other === id || !state.members.has(other)) return false;
    const otherPosition = observations.get(other)?.report?.position;
    return otherPosition && comparePositions(otherPosition, position) > 0;
  });
  return ahead !== undefined
    ? explanation(id, "behind", `${nameOf(state, id)} is at ${where}, behind ${nameOf(state, ahead)}`)
    : explanation(id, "candidate", `${nameOf(state, id)} is at ${where}; no node has more recent WAL`);
}

function explanation(member: MemberId, code: string, text: string): Explanation {
  return { member, code, text };
}

import {
  argumentFor,
  type ClusterState,
  comparePositions,
  copyOf,
  currentPrimary,
  type DataMember,
  isSameCopy,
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

function explainMember(state: ClusterState, member: DataMember, input: PolicyInput): Explanation {
  const { id } = member;
  const seen = input.observations.get(id) ?? null;
  const primary = currentPrimary(state);
  if (isSameCopy(primary, copyOf(state, id))) {
    return state.phase.kind === "open"
      ? say(id, "primary", `${nameOf(state, id)} is the primary`)
      : say(id, "taking_over", `${nameOf(state, id)} takes over and is not open yet`);
  }
  return explainIneligible(state, member, seen) ?? explainStandby(state, id, seen, input);
}

/** Returns the reason why a member cannot be chosen in its current state; null if it can. */
function explainIneligible(
  state: ClusterState,
  { id, tags, leaving, maintenance, stopped, incarnation, isRemote }: DataMember,
  seen: Observation | null,
): Explanation | null {
  const name = nameOf(state, id);
  if (seen === null || seen.agent !== "alive") {
    const what = seen?.agent === "gone" ? "is gone" : "is silent";
    return say(id, "agent_lost", `${name} can't: its agent ${what}`);
  }
  if (state.upgrade?.kept?.id === id) {
    return say(id, "no_data", `${name} can't: it keeps the old version until pgraft ctl upgrade finish`);
  }
  if (leaving) return say(id, "leaving", `${name} can't: it is leaving`);
  if (stopped) {
    return say(
      id,
      "maintenance",
      `${name} is kept stopped, and a failover may need it: pgraft ctl nodes start ${argumentFor(state, id)}`,
    );
  }
  if (maintenance) return say(id, "maintenance", `${name} must not: it is in maintenance`);
  if (isRemote) return say(id, "remote", `${name} must not: it is in another site than the primary`);
  if (tags.nofailover) return say(id, "nofailover", `${name} must not: it has the tag nofailover`);
  const { report } = seen;
  if (!report) return say(id, "no_report", `${name} has not reported yet`);
  if (report.incarnation === null || report.position === null) {
    const why = troubleTextOf(state, report) ?? `it is ${report.state}`;
    return say(id, "no_data", `${name} can't: it has no valid data (${why})`);
  }
  if (incarnation !== report.incarnation) return say(id, "not_entered", `${name} can't: its copy is not known yet`);
  return state.phase.kind === "sealing" && report.sealed !== state.phase.epoch
    ? say(id, "not_sealed", `${name} has not sealed yet: ${troubleTextOf(state, report)}`)
    : null;
}

function explainStandby(
  state: ClusterState,
  id: MemberId,
  seen: Observation | null,
  { observations }: PolicyInput,
): Explanation {
  const position = seen?.report?.position;
  if (!position) return say(id, "no_data", `${nameOf(state, id)} has no valid data`);
  const ahead = [...observations].find(([other, { report }]) =>
    other !== id && report?.position && state.members.has(other) && comparePositions(report.position, position) > 0
  );
  const where = formatPosition(position);
  const primary = currentPrimary(state);
  const holds = newestRule(state)?.standbys.some((copy) => copy.id === id)
    ? "it holds commits"
    : "it does not hold commits";
  if (primary) {
    const trouble = seen?.report && troubleTextOf(state, seen.report);
    const detail = trouble ?? `${nameOf(state, primary.id)} is the primary`;
    return say(
      id,
      "standby",
      `${nameOf(state, id)} stands by at ${where}, ${holds}: ${detail}`,
    );
  }
  return ahead
    ? say(id, "behind", `${nameOf(state, id)} is at ${where}, and ${nameOf(state, ahead[0])} has more`)
    : say(id, "candidate", `${nameOf(state, id)} is at ${where}; nobody has more`);
}

function say(member: MemberId, code: string, text: string): Explanation {
  return { member, code, text };
}

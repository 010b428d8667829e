import type { NodeId } from "../core/mod.ts";
import { validateMemberIds } from "./member_ids.ts";
import type { NewMember } from "./types.ts";

/** Validates a new member. Returns an error message, or null. */
export function validateNewMember(
  { id, incarnation }: Pick<NewMember, "id" | "incarnation">,
): string | null {
  const problem = validateMemberIds([id]);
  if (problem) return problem;
  if (Number.isSafeInteger(incarnation) && incarnation > 0) return null;
  return `Incarnation ${incarnation} of member ${id} is invalid; ` +
    "use the one that its initialize() returns";
}

/** Validates the initial members of a cluster. Returns an error message, or null. */
export function validateInitialMembers(
  members: readonly NewMember[],
  own: NodeId,
): string | null {
  for (const member of members) {
    const problem = validateNewMember(member);
    if (problem) return problem;
  }
  const problem = validateMemberIds(members.map(({ id }) => id));
  if (problem) return problem;
  if (!members.some(({ id }) => id === own)) {
    return `Node ${own} is not among the founding members; add it`;
  }
  const votes = members.some(({ role }) => role !== "learner");
  return votes ? null : "No founding member votes; make one a voter";
}

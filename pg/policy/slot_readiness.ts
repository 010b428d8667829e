import {
  type ClusterState,
  currentPrimary,
  type MemberId,
} from "../cluster/mod.ts";
import type { Observations, PolicyFinding, PolicyInput } from "./report.ts";

/** How long a switchover waits for copies of slots. PostgreSQL's worker pauses for ten seconds after an error. */
export const SLOT_WAIT_MS = 20_000;

/** The primary's failover slots that a member could not serve. */
export function lackedSlots(
  state: ClusterState,
  observations: Observations,
  id: MemberId,
): string[] {
  const slotsOf = (member: MemberId): readonly string[] =>
    observations.get(member)?.report?.logicalSlots ?? [];
  return slotsOf(currentPrimary(state)?.id ?? 0)
    .filter((name) => !slotsOf(id).includes(name));
}

/** The live standbys that may become the primary. */
function successors(
  state: ClusterState,
  { observations }: PolicyInput,
): MemberId[] {
  return [...state.members.values()]
    .filter(({ id, tags, maintenance, leaving }) =>
      id !== currentPrimary(state)?.id && !tags.nofailover && !maintenance &&
      !leaving && observations.get(id)?.agent === "alive"
    )
    .map(({ id }) => id);
}

/** Names the slots that would be lost if a standby took over now. */
export function findLackedSlots(
  state: ClusterState,
  input: PolicyInput,
): PolicyFinding[] {
  return successors(state, input).flatMap((member) => {
    const names = lackedSlots(state, input.observations, member).join(", ");
    const text =
      `If node ${member} took over now, these logical slots would be lost: ${names}`;
    return names === "" ? [] : [{ member, code: "lacks_slots", text }];
  });
}

import type { ClusterState, DataMember, MemberId } from "./types.ts";

/** Returns the state with a member's record replaced. */
export function patchMember(
  state: ClusterState,
  id: MemberId,
  member: DataMember,
): ClusterState {
  const members = new Map(state.members);
  members.set(id, member);
  return { ...state, members };
}

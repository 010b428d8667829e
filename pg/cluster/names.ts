import { nodeArgument } from "../../base/mod.ts";
import type { ClusterState, MemberId } from "./state.ts";

/** What a sentence calls a data member. */
export function nameOf({ members }: Pick<ClusterState, "members">, id: MemberId): string {
  return members.get(id)?.name ?? `node ${id}`;
}

/** A data member as the argument of a `ctl` command. */
export function argumentFor({ members }: ClusterState, id: MemberId): string {
  return nodeArgument(id, members.get(id)?.name);
}

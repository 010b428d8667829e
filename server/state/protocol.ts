import type { Member } from "../../raft/mod.ts";
import type { MemberTable } from "./members.ts";

/**
 * The version of the peer messages and of the replicated state.
 *
 * Version 1 is pgraft 0.1.0, which reports no version. Version 2 adds member keys, tokens and the version field.
 * Version 3 adds join tokens, the schedule, stopped members and major upgrades of PostgreSQL. Version 4 adds the
 * archive.
 */
export const CLUSTER_PROTOCOL = 4;

/** The version of a member that has not reported one. */
const FIRST_PROTOCOL = 1;

/**
 * Returns the version that all members understand. A command of a newer one would stop the older members, so
 * none may be proposed before the last member has been upgraded.
 *
 * @param table The information that the members registered.
 * @param members The members of the group.
 */
export function commonProtocol(
  table: MemberTable,
  members: readonly Pick<Member, "id">[],
): number {
  if (members.length === 0) return FIRST_PROTOCOL;
  const versions = members.map(({ id }) =>
    table.get(id)?.protocol ?? FIRST_PROTOCOL
  );
  return Math.min(...versions);
}

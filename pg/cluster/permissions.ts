/**
 * What each member may do. Other code asks for the permission that it needs, and not whether a member is a read
 * replica, in another site or tagged.
 *
 * | permission               | ordinary member | in another site (R46) | read replica (R52) |
 * | ------------------------ | --------------- | --------------------- | ------------------ |
 * | `mayBePromoted()`        | yes             | on request            | no                 |
 * | `mayConfirmCommits()`    | yes             | no                    | no                 |
 * | `isCoreMember()`         | yes             | no                    | no                 |
 * | `mayVote()`              | yes             | once it is active     | no                 |
 * | `takesPartInFailover()`  | yes             | yes                   | no                 |
 * | `representsSite()`       | yes             | yes                   | no                 |
 * | `isEntryPoint()`         | yes             | yes                   | no                 |
 *
 * @module
 */
import type { DatabaseNode, Locality } from "./members.ts";

/** A reason that a member may not become primary, whatever its WAL and its health. */
export type PromotionBlocker = "leaving" | "maintenance" | "read_replica" | "remote" | "nofailover";

/** Why a member may not become primary; empty if it may. */
export function promotionBlockers(member: DatabaseNode): PromotionBlocker[] {
  const blockers: PromotionBlocker[] = [];
  if (member.leaving) blockers.push("leaving");
  if (member.maintenance) blockers.push("maintenance");
  if (member.isReplica) blockers.push("read_replica");
  if (member.isRemote) blockers.push("remote");
  if (member.tags.nofailover) blockers.push("nofailover");
  return blockers;
}

/** Whether a member may become primary in an automatic failover. */
export function mayBePromoted(member: DatabaseNode): boolean {
  return promotionBlockers(member).length === 0;
}

/** Whether a member could become primary if some blockers were lifted, as a switchover to its site lifts `remote`. */
export function mayBePromotedDespite(member: DatabaseNode, lifted: readonly PromotionBlocker[]): boolean {
  return promotionBlockers(member).every((blocker) => lifted.includes(blocker));
}

/** Whether a member may be a synchronous standby. A cascading standby confirms nothing to the primary (R6). */
export function mayConfirmCommits(member: DatabaseNode): boolean {
  const { tags, leaving } = member;
  return !tags.nosync && tags.cascadeFrom === null && !leaving && isCoreMember(member);
}

/** Whether the cluster's availability may depend on a member: it is in the primary's site, and is no read replica. */
export function isCoreMember({ isRemote, isReplica }: Pick<DatabaseNode, "isRemote" | "isReplica">): boolean {
  return !isRemote && !isReplica;
}

// The following also take a node that has no record, such as a witness. It has all of these permissions.

/** Whether a node is a Raft voter while its site has the primary. */
export function mayVote(node: Locality | undefined): boolean {
  return !node?.isReplica;
}

/** Whether a failover considers what a node reports about its links, and waits for the node. */
export function takesPartInFailover(node: Locality | undefined): boolean {
  return !node?.isReplica;
}

/** Whether a node acts for its site: it relays WAL to it, and is needed when the primary moves there. */
export function representsSite(node: Locality | undefined): boolean {
  return !node?.isReplica;
}

/** Whether clients and standalone routers rely on a node to reach the cluster. */
export function isEntryPoint(node: Locality | undefined): boolean {
  return !node?.isReplica;
}

/** Returns a member's record with the permissions that a read replica lacks. */
export function asOrdinaryMember({ isReplica: _, ...member }: DatabaseNode): DatabaseNode {
  return member;
}

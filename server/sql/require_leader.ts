import type { ProposeOptions } from "../../raft/mod.ts";
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
} from "../request/mod.ts";
import type { BridgeContext } from "./context.ts";

/** Returns the options for proposing a write within the deadline. Throws on a follower, unless writes are forwarded. */
export function proposeOptions(
  context: BridgeContext,
  end: CallDeadline,
): ProposeOptions {
  requireLeader(context);
  return { ...proposeLimitsFor(end), forward: context.forwardsWrites() };
}

/**
 * Requires this node to be the leader, unless pgraft.forward_writes is on.
 *
 * @throws {Problem} If this node is not the leader. The problem names the leader.
 */
export function requireLeader(context: BridgeContext): void {
  const { node } = context;
  if (context.forwardsWrites()) return;
  const { leaderId } = node.raft.leadership();
  if (leaderId === node.id) return;
  throw new Problem("not_leader", `Node ${node.id} is not the leader`, {
    leader: leaderId === 0 ? null : { id: leaderId, address: "" },
  });
}

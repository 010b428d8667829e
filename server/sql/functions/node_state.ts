/**
 * Reads the node's Raft state for the status functions. Those must also work before the node has joined a cluster, so
 * the getters then return zero or `unknown` instead of throwing.
 *
 * @module
 */
import type { RaftStatus } from "../../../raft/mod.ts";
import type { BridgeContext } from "./context.ts";

/** Returns the Raft status; null while the node bootstraps or joins. */
export function raftStatusOrNull({ node }: BridgeContext): RaftStatus | null {
  return node.hasJoined ? node.raft.status() : null;
}

/** This node's Raft role, as the SQL functions name it. */
export function raftStateName(context: BridgeContext): string {
  const role = raftStatusOrNull(context)?.role;
  if (role === undefined || context.node.stage !== "running") return "unknown";
  return role === "pre_candidate" ? "candidate" : role;
}

/** The leader that this node knows; 0 for none. */
export function knownLeaderId(context: BridgeContext): number {
  return raftStatusOrNull(context)?.leaderId ?? 0;
}

export function termOf(context: BridgeContext): number {
  return raftStatusOrNull(context)?.term ?? 0;
}

export function isRaftLeader(context: BridgeContext): boolean {
  return raftStateName(context) === "leader" && knownLeaderId(context) === context.node.id;
}

/** Seconds since the agent's start. */
export function uptimeSeconds({ node }: BridgeContext): number {
  return Math.round(node.uptimeMs / 1000);
}

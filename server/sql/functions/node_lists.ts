/**
 * The functions that list the Raft members. They differ only in format, because each keeps the result that it had in a
 * version of the original extension.
 *
 * @module
 */
import { parseHostPort } from "../../../base/mod.ts";
import type { MemberStatus } from "../../../raft/mod.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { knownLeaderId } from "./node_state.ts";

/** Splits a member's Raft address. One that can't be parsed is shown whole, with port 0. */
function endpointOf(member: MemberStatus): { address: string; port: number } {
  const parsed = parseHostPort(member.address);
  if (!parsed) return { address: member.address, port: 0 };
  return { address: parsed.host, port: parsed.port };
}

function nodeRow(member: MemberStatus, leaderId: number): Record<string, unknown> {
  return { node_id: member.id, ...endpointOf(member), is_leader: member.id === leaderId };
}

function memberState(context: BridgeContext, member: MemberStatus): string {
  if (member.id === knownLeaderId(context)) return "leader";
  if (!context.node.isReachable(member)) return "unavailable";
  return member.role === "learner" ? "learner" : "follower";
}

export const NODE_LISTS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_get_nodes: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => nodeRow(member, leaderId));
  },
  pgraft_nodes: (context) => {
    const { members, leaderId, term } = context.node.status();
    return members.map((member) => ({
      ...nodeRow(member, leaderId),
      current_term: term,
      state: memberState(context, member),
    }));
  },
  pgraft_get_nodes_json: ({ node }) => {
    const nodes = node.status().members.map((member) => ({ id: member.id, ...endpointOf(member) }));
    return JSON.stringify({ nodes });
  },
  pgraft_get_nodes_from_raft: ({ node }) => {
    const nodes = node.status().members.map((member) => ({
      id: member.id,
      name: node.nameOf(member.id),
      address: member.address,
      active: node.isReachable(member),
    }));
    return JSON.stringify(nodes);
  },
};

/**
 * The functions that add and remove members, and those with which the original extension started and stopped its
 * worker. A node now starts by `pgraft serve`, so `pgraft_init` and `pgraft_start` only validate.
 *
 * @module
 */
import { formatHostPort, type HostPort, parseHostPort } from "../../../base/mod.ts";
import { ADD_NODE_HINT } from "../../members/members.ts";
import type { BootstrapPeer } from "../../members/bootstrap.ts";
import { MEMBER_ID_RANGE } from "../../platform/config/sections/value_types.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { type BridgeArgument, requireNumberArgument, requireTextArgument } from "./call.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { SqlProblem } from "./errors.ts";

const PORT_RANGE = { min: 1, max: 65_535 };

// SQLSTATE codes.
const INVALID_PARAMETER_VALUE = "22023";
const DUPLICATE_OBJECT = "42710";

/** Throws unless the arguments `(node_id, address, port)` describe this node. */
function requireLocalNode(context: BridgeContext, args: readonly BridgeArgument[]): void {
  const { node } = context;
  const id = requireNumberArgument(args, 0, "node_id", MEMBER_ID_RANGE);
  const requested = addressArguments(args);
  if (id === node.id && isAddressOf(context, { id, address: node.raftAddress }, requested)) return;
  throw new SqlProblem(
    "55000", // object_not_in_prerequisite_state
    `This is node ${node.id} at ${node.raftAddress}, not node ${id} at ${formatHostPort(requested)}`,
    "A node's id and address are set by pgraft init. Run that on each host to create a cluster.",
  );
}

/** Whether an address is a member's. The original extension accepted Raft's port or PostgreSQL's. */
function isAddressOf({ ha }: BridgeContext, { id, address }: BootstrapPeer, requested: HostPort): boolean {
  const raftAddress = parseHostPort(address);
  const postgresAddress = ha.state().members.get(id);
  return [raftAddress, postgresAddress].some((known) => known && isSameAddress(known, requested));
}

function isSameAddress(a: HostPort, b: HostPort): boolean {
  const normalize = (host: string): string => host === "localhost" ? "127.0.0.1" : host;
  return a.port === b.port && normalize(a.host) === normalize(b.host);
}

/** Reads the address from the arguments `(node_id, address, port)`. */
function addressArguments(args: readonly BridgeArgument[]): HostPort {
  const host = requireTextArgument(args, 1, "address").trim();
  if (host === "") throw new SqlProblem(INVALID_PARAMETER_VALUE, "invalid address: must not be empty");
  return { host, port: requireNumberArgument(args, 2, "port", PORT_RANGE) };
}

/** Reads the address from the arguments `(peer, node_id)`. */
function peerArgument(args: readonly BridgeArgument[]): HostPort {
  const peer = requireTextArgument(args, 0, "peer").trim();
  const address = parseHostPort(peer);
  if (address) return address;
  throw new SqlProblem(INVALID_PARAMETER_VALUE, `invalid address: "${peer}" is not in host:port format`);
}

/** Whether a member has this ID and this address. Throws if one has only the ID or only the address. */
async function isMemberAt(context: BridgeContext, id: number, address: HostPort): Promise<boolean> {
  const { node } = context;
  const { members } = await node.read(() => node.status());
  const existing = members.find((member) => member.id === id) ??
    members.find((member) => isAddressOf(context, member, address));
  if (!existing) return false;
  if (existing.id === id && isAddressOf(context, existing, address)) return true;
  throw new SqlProblem(DUPLICATE_OBJECT, `Node ${existing.id} at ${existing.address} is already a member`);
}

function unreachable(why: string): SqlProblem {
  return new SqlProblem(
    "08001", // sqlclient_unable_to_establish_sqlconnection
    why,
    `${ADD_NODE_HINT}.`,
  );
}

export const MEMBER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_init: (context, args) => {
    if (args.length > 0) requireLocalNode(context, args);
    context.node.requireMember();
    return true;
  },
  pgraft_start: ({ node }) => {
    node.requireMember();
    return true;
  },
  pgraft_stop: (context) => {
    context.stopNode();
    return true;
  },
  pgraft_add_node: async (context, args, deadline) => {
    context.node.requireMember();
    // The overloads are (peer, node_id) and (node_id, address, port).
    const isPeerForm = args.length === 2;
    const id = requireNumberArgument(args, isPeerForm ? 1 : 0, "node_id", MEMBER_ID_RANGE);
    const address = isPeerForm ? peerArgument(args) : addressArguments(args);
    // Adding an existing member succeeds, so that the call is safe to repeat.
    if (await isMemberAt(context, id, address)) return true;
    try {
      await context.members.add({ id, address: formatHostPort(address) }, deadline, unreachable);
    } catch (error) {
      // The node may have joined automatically meanwhile. If that can't be checked, report the first error.
      const hasJoined = await isMemberAt(context, id, address).catch(
        logAtDebug("Could not check whether the node has joined"),
      );
      if (!hasJoined) throw error;
    }
    return true;
  },
  pgraft_remove_node: async (context, args, deadline) => {
    context.node.requireMember();
    const id = requireNumberArgument(args, 0, "node_id", MEMBER_ID_RANGE);
    await context.members.remove(id, deadline);
    return true;
  },
};

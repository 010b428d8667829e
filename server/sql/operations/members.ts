import {
  formatHostPort,
  type HostPort,
  isLoopback,
  messageOf,
  parseHostPort,
} from "../../../base/mod.ts";
import {
  type LeaderOperation,
  raftStatus,
  removeMember,
  requireMember,
} from "../../api/mod.ts";
import { type CallDeadline, Problem } from "../../request/mod.ts";
import { requireNumberArgument, requireTextArgument } from "../arguments.ts";
import type {
  BridgeContext,
  BridgeOperation,
  JoinerIdentity,
} from "../context.ts";
import { requireLeader } from "../require_leader.ts";
import { SqlProblem } from "../sql_errors.ts";
import type { BridgeArgument } from "../statement.ts";

const IDS = { min: 1, max: 1000 };
const PORTS = { min: 1, max: 65_535 };

/** The values of `command_type` in the queue status. */
const COMMAND_TYPES: ReadonlyMap<string, number> = new Map([
  ["pgraft_add_node", 1],
  ["pgraft_remove_node", 2],
  ["pgraft_append_log", 3],
  ["pgraft_log_append", 3],
  ["pgraft_kv_put", 4],
  ["pgraft_kv_delete", 5],
]);
const OTHER_COMMAND = 6;

/** Throws unless this node is a running member. */
function requireRunning({ node }: BridgeContext): true {
  requireMember(node);
  return true;
}

function init(context: BridgeContext, args: readonly BridgeArgument[]): true {
  if (args.length > 0) requireOwn(context, args);
  return requireRunning(context);
}

function requireOwn(
  { node }: BridgeContext,
  args: readonly BridgeArgument[],
): void {
  const id = requireNumberArgument(args, 0, "node_id", IDS);
  const given = addressAt(args, 1, 2);
  const member = node.ha()?.state().members.get(node.id);
  const own = [
    parseHostPort(node.raftAddress),
    member ? { host: member.host, port: member.port } : null,
  ];
  if (id === node.id && own.some((one) => one && isSameAddress(one, given))) {
    return;
  }
  throw new SqlProblem(
    "55000",
    `This is node ${node.id} at ${node.raftAddress}, not node ${id} at ${
      formatHostPort(given)
    }`,
    "A node's id and address are set in its pgraft.conf; restart pgraft serve after a change.",
  );
}

function isSameAddress(a: HostPort, b: HostPort): boolean {
  return a.port === b.port &&
    (a.host === b.host || isLoopback(a.host) && isLoopback(b.host));
}

function addressAt(
  args: readonly BridgeArgument[],
  hostAt: number,
  portAt: number,
): HostPort {
  const host = requireTextArgument(args, hostAt, "address").trim();
  if (host === "") {
    throw new SqlProblem("22023", "invalid address: it is empty");
  }
  return { host, port: requireNumberArgument(args, portAt, "port", PORTS) };
}

async function add(
  context: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
): Promise<true> {
  requireRunning(context);
  requireLeader(context);
  const { node } = context;
  const isShort = args.length === 2;
  const id = requireNumberArgument(args, isShort ? 1 : 0, "node_id", IDS);
  const address = isShort
    ? peerAt(args)
    : formatHostPort(addressAt(args, 1, 2));
  refuseDouble(context, id, address);
  const { incarnation, key } = await identityOf(context, id, address);
  const order: LeaderOperation = {
    kind: "add",
    id,
    incarnation,
    key,
    address,
    role: "voter",
    expectedIndex: null,
  };
  await node.order(order, end);
  return true;
}

function peerAt(args: readonly BridgeArgument[]): string {
  const peer = requireTextArgument(args, 0, "peer").trim();
  const at = parseHostPort(peer);
  if (at) return formatHostPort(at);
  throw new SqlProblem("22023", `invalid address: "${peer}" is no host:port`);
}

function refuseDouble(
  { node }: BridgeContext,
  id: number,
  address: string,
): void {
  const { members } = raftStatus(node);
  const same = members.find((member) =>
    member.id === id || member.address === address
  );
  if (!same) return;
  throw new SqlProblem(
    "42710",
    `Node ${same.id} at ${same.address} is a member already`,
  );
}

async function identityOf(
  context: BridgeContext,
  id: number,
  address: string,
): Promise<JoinerIdentity> {
  try {
    return await context.identityAt(id, address);
  } catch (error) {
    throw new SqlProblem(
      "08001",
      `No node ${id} answers at ${address}: ${messageOf(error)}`,
      "Start pgraft serve there first, with join naming a member of this cluster; the node then joins automatically.",
    );
  }
}

async function remove(
  context: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
): Promise<true> {
  requireRunning(context);
  const id = requireNumberArgument(args, 0, "node_id", IDS);
  requireLeader(context);
  const { node } = context;
  if (!raftStatus(node).members.some((member) => member.id === id)) {
    throw new Problem("not_found", `Node ${id} is no member of the cluster`);
  }
  await removeMember(node, id, { force: false, keepsSecret: false, end });
  return true;
}

function queue({ pending }: BridgeContext): unknown {
  return [...pending].map((change, i) => {
    const type = COMMAND_TYPES.get(change.operation) ?? OTHER_COMMAND;
    const values = change.arguments;
    const isMember = type <= 2;
    const id = isMember ? values.find((one) => typeof one === "number") : null;
    return {
      cmd_position: i + 1,
      command_type: type,
      node_id: id ?? null,
      address: isMember
        ? values.find((one) => typeof one === "string") ?? null
        : null,
      port: isMember && values.length === 3 ? values[2] : null,
      log_data: isMember ? null : values.map(String).join(", "),
    };
  });
}

/** The operations on the membership. */
export const MEMBER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_init: init,
  pgraft_start: requireRunning,
  pgraft_stop: (context) => {
    context.stopNode();
    return true;
  },
  pgraft_add_node: add,
  pgraft_remove_node: remove,
  pgraft_get_queue_status: queue,
};

import { isBlockedPort, parseHostPort } from "../../base/mod.ts";
import type { MemberStatus, RaftServer, RaftStatus } from "../../raft/mod.ts";
import type { LeaderOrder } from "../api/mod.ts";
import { type CallEnd, Problem, requireTime } from "../request/mod.ts";

/** How long a change of members or leadership may take. */
export const ORDER_TIMEOUT_MS = 10_000;

/** A node's request to join the cluster. */
export interface JoinOrder {
  readonly kind: "join";
  readonly id: number;
  readonly incarnation: number;
  readonly address: string;
  /** Its public key; a node of version 0.1.0 has none. */
  readonly key?: string;
}

/** A member's request to replace its public key. */
export interface RekeyOrder {
  readonly kind: "rekey";
  readonly id: number;
  readonly key: string;
}

/** A request that only the leader executes. */
export type Order = LeaderOrder | JoinOrder | RekeyOrder;

/**
 * Executes a request on the leader.
 *
 * @param raft This node, which must be the leader.
 * @param order The request.
 * @param end The deadline for starting the change and for learning its outcome.
 * @throws {RaftError} If this node is not the leader, or the change is refused.
 */
export async function executeOrder(
  raft: RaftServer,
  order: Order,
  end: CallEnd,
): Promise<void> {
  requireTime(end);
  const timeoutMs = Math.min(ORDER_TIMEOUT_MS, end.leftMs());
  checkOrder(raft, order);
  switch (order.kind) {
    case "transfer":
      // Use the full timeout. The leader aborts a transfer sooner, and only then is it certain to stay leader.
      return await raft.transferLeadership(order.target, {
        timeoutMs: ORDER_TIMEOUT_MS,
      });
    case "remove": {
      const { id, force } = order;
      return await raft.removeMember(id, { force, timeoutMs });
    }
    case "promote":
      return await raft.promoteMember(order.id, "voter", { timeoutMs });
    case "add": {
      const { kind: _, expectedIndex, ...member } = order;
      return await raft.addMember(member, {
        timeoutMs,
        ...(expectedIndex === null ? {} : { expectedIndex }),
      });
    }
    case "join":
      return await admit(raft, order);
    case "rekey":
      return await raft.rekeyMember(order.id, order.key, { timeoutMs });
  }
}

/**
 * Validates a request. A committed invalid address would stop every member when it opens a stream to it.
 */
function checkOrder(raft: RaftServer, order: Order): void {
  const { members, role } = raft.status();
  switch (order.kind) {
    case "add":
    case "join": {
      const address = parseHostPort(order.address);
      if (address !== null && !isBlockedPort(address.port)) return;
      const why = address === null
        ? "is no host:port"
        : "has a port that clients of HTTP refuse; give the node another";
      throw new Problem(
        "bad_request",
        `raft_address: "${order.address}" ${why}`,
      );
    }
    case "remove":
    case "promote":
      // A follower may not know the member yet.
      if (role !== "leader" || members.some(({ id }) => id === order.id)) {
        return;
      }
      throw new Problem(
        "not_found",
        `Node ${order.id} is no member of the cluster`,
      );
    case "transfer":
    case "rekey":
      return;
  }
}

/** Adds a joining node. A node that lost its disk replaces its former incarnation, unless that is still alive. */
async function admit(raft: RaftServer, order: JoinOrder): Promise<void> {
  const timeoutMs = ORDER_TIMEOUT_MS;
  const status = raft.status();
  const former = status.members.find(({ id }) => id === order.id);
  if (former?.incarnation === order.incarnation) {
    if (former.address === order.address) return;
    return await raft.moveMember(order.id, order.address, { timeoutMs });
  }
  refuseKeyless(status, order);
  const { kind: _, ...member } = order;
  if (former) {
    refuseDouble(status, former, order);
    await raft.removeMember(order.id, { timeoutMs });
  }
  await raft.addMember(member, { timeoutMs });
}

/** Once all members have keys, no member may authenticate with the secret. */
function refuseKeyless(
  { configuration }: RaftStatus,
  { id, key }: JoinOrder,
): void {
  const haveKeys = configuration.members.every((member) => member.key);
  if (key !== undefined || !haveKeys) return;
  throw new Problem(
    "conflict",
    `Node ${id} runs pgraft 0.1.0, which has no key of its own, as all members have: upgrade node ${id} first`,
  );
}

function refuseDouble(
  status: RaftStatus,
  former: MemberStatus,
  order: JoinOrder,
): void {
  if (status.role !== "leader" || former.active !== true) return;
  throw new Problem(
    "conflict",
    `Node ${order.id} at ${former.address} is alive with another data directory; ` +
      `stop it, or give the node at ${order.address} another id`,
  );
}

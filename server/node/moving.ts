import { formatHostPort, messageOf } from "../../base/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  executeOnLeader,
  queryBootstrapState,
  requestJoin,
} from "../peers/mod.ts";
import { NO_CALL_DEADLINE } from "../request/mod.ts";
import { advertisedRaftAddress, type Node } from "./node.ts";
import { ownPublicKey } from "./peer_access.ts";

const LOG = logger("node");

/**
 * Looks for members at their addresses in `cluster.members`. If a majority has moved, there is no leader to record
 * the new addresses. The setting may be outdated, so an address counts only if that very member answers there.
 */
export async function findMovedMembers(node: Node): Promise<void> {
  const { config, raft, relay, access, stopping } = node;
  if (raft.leadership().leaderId !== 0) return;
  await Promise.all(config.cluster.members.map(async (listed) => {
    const { id } = listed;
    const address = formatHostPort(listed.address);
    const member = access.membership.memberOf(id);
    if (!member || id === config.node.id) return;
    if (address === (relay.movedTo(id) ?? member.address)) return;
    try {
      const found = await queryBootstrapState(
        relay.http(),
        { id, address },
        stopping.signal,
      );
      if (found.incarnation !== member.incarnation) return;
      relay.learnMove(member, address);
      LOG.info("Found a member at a new address", { peer: id, address });
    } catch (error) {
      LOG.debug("A member is not at its address in cluster.members", {
        peer: id,
        reason: messageOf(error),
      });
    }
  }));
}

/** After an address change the leader cannot reach this node, so the node reports its new address. */
export async function announceAddress(node: Node): Promise<void> {
  const { config, raft, identity: { incarnation }, relay, stopping } = node;
  const { id } = config.node;
  const address = formatHostPort(advertisedRaftAddress(config));
  const own = raft.status().members.find((member) => member.id === id);
  if (!own || own.address === address) return;
  const key = ownPublicKey(node.access);
  const request = { kind: "join", id, incarnation, address, key } as const;
  const movedLeader = relay.movedTo(raft.leadership().leaderId);
  if (movedLeader === null) {
    await executeOnLeader(relay.http(), raft, id, request, NO_CALL_DEADLINE);
  } else await requestJoin(relay.http(), movedLeader, request, stopping.signal);
  LOG.info("Published this node's new address", { address });
}

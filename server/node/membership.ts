import { messageOf } from "../../base/mod.ts";
import {
  type LogIdentity,
  RaftError,
  type RaftServer,
} from "../../raft/mod.ts";
import type { LeaderOperation, NodeStage } from "../api/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { nameObjection } from "../join/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  executeOnLeader,
  type PeerRelay,
  requestKeyRotation,
} from "../peers/mod.ts";
import {
  type CallDeadline,
  NO_CALL_DEADLINE,
  Problem,
} from "../request/mod.ts";
import {
  beginCall,
  createPartProposer,
  encodeSecret,
  type NodeMachine,
  proposeStep,
} from "../state/mod.ts";
import type { PeerAccess } from "./peer_access.ts";
import { NODE_REMOVED_MESSAGE, writeRemoval } from "./removal.ts";
import { generateNextSecret } from "./secret.ts";

const LOG = logger("node");

/** The fields of a node that membership changes need. */
export interface MemberNode {
  readonly config: NodeConfig;
  readonly identity: Pick<LogIdentity, "incarnation">;
  readonly raft: RaftServer;
  readonly machine: NodeMachine;
  readonly relay: PeerRelay;
  readonly access: PeerAccess;
  readonly stopping: AbortController;
  stage: NodeStage;
  waitingFor: string | null;
}

/** Records that this node was removed from the cluster. The mark survives a restart. */
export function markRemoved(node: MemberNode): void {
  if (node.stage === "removed") return;
  node.stage = "removed";
  node.waitingFor = NODE_REMOVED_MESSAGE;
  LOG.warning(NODE_REMOVED_MESSAGE);
  writeRemoval(node.config.node.dataDir, node.identity.incarnation).catch((
    error,
  ) =>
    LOG.warning("Could not save this node's removal to disk", {
      reason: messageOf(error),
    })
  );
}

/** Returns the configured name unless another member has it. A member must keep serving, so it only warns. */
export function nameToPublish({ config, raft, machine }: MemberNode): string {
  const { id, name } = config.node;
  const table = machine.members();
  const others = raft.status().members.flatMap((member) =>
    member.id === id ? [] : table.get(member.id) ?? []
  );
  const objection = nameObjection(name, others);
  if (objection === null) return name;
  const listedAs = table.get(id)?.name ?? `node${id}`;
  LOG.warning(objection, { listedAs });
  return listedAs;
}

/**
 * Requests a membership change or a leadership transfer from the leader.
 *
 * @param node This node, a member.
 * @param order The request.
 * @param end The deadline for starting the change.
 * @throws {Problem} If the request times out or is refused.
 */
export async function changeMembers(
  node: MemberNode,
  order: LeaderOperation,
  end: CallDeadline,
): Promise<void> {
  await beginCall(createPartProposer(node.raft), end);
  const { relay, raft, config } = node;
  await executeOnLeader(relay.http(), raft, config.node.id, order, end);
}

/**
 * Rotates the key of a member. Established streams stay open.
 *
 * @param node This node, a member.
 * @param id The member.
 * @param end The deadline for starting the change.
 * @throws {Problem} If the member is unreachable.
 */
export async function rotateMemberKey(
  node: MemberNode,
  id: number,
  end: CallDeadline,
): Promise<void> {
  await beginCall(createPartProposer(node.raft), end);
  if (id === node.config.node.id) return await rotateOwnKey(node, end);
  const member = node.raft.status().members.find((one) => one.id === id);
  if (member) return await requestKeyRotation(node.relay.http(), member, end);
  throw new Problem("not_found", `Node ${id} is no member of the cluster`);
}

async function rotateOwnKey(
  node: MemberNode,
  end: CallDeadline,
): Promise<void> {
  const { id } = node.config.node;
  const key = await node.access.keyRing().next(listedKey(node));
  const order = { kind: "rekey", id, key } as const;
  await executeOnLeader(node.relay.http(), node.raft, id, order, end);
  LOG.info("This node's member key was rotated");
}

/**
 * Blocks joins while `run` runs, then rotates the cluster secret. A removed member must not rejoin with the old
 * secret, nor learn the new one before its removal.
 *
 * @param node This node, a member.
 * @param run The work to do while joins are blocked.
 * @param end The deadline for starting the change.
 * @returns What `run` returns.
 */
export async function withJoinsBlocked<T>(
  node: MemberNode,
  run: () => Promise<T>,
  end: CallDeadline,
): Promise<T> {
  try {
    await proposeSecret(node, "", end);
  } catch (error) {
    // The block may still be committed. Lift it in the background.
    const isOpen = error instanceof RaftError &&
      error.code === "outcome_unknown";
    if (isOpen) void unblockJoins(node);
    throw error;
  }
  try {
    return await run();
  } finally {
    await unblockJoins(node);
  }
}

/** Allows joins again. There is no deadline: joins must not stay blocked because the client is gone. */
async function unblockJoins(node: MemberNode): Promise<void> {
  try {
    await rotateClusterSecret(node, NO_CALL_DEADLINE);
  } catch (error) {
    // This node may be the removed member.
    LOG.warning(
      "Joins to the cluster are still blocked: run pgraft ctl secret rotate on a member",
      { reason: messageOf(error) },
    );
  }
}

/**
 * Rotates the cluster secret, so that no node can join with the old one. Members do not need the secret.
 *
 * @param node This node, a member.
 * @param end The deadline for starting the change.
 */
export async function rotateClusterSecret(
  node: MemberNode,
  end: CallDeadline,
): Promise<void> {
  await proposeSecret(node, await generateNextSecret(node.config), end);
  LOG.info("The cluster has a new secret: pgraft ctl secret show prints it");
}

async function proposeSecret(
  { raft }: MemberNode,
  secret: string,
  end: CallDeadline,
): Promise<void> {
  const step = { part: "settings", data: encodeSecret(secret) } as const;
  await proposeStep(createPartProposer(raft), step, end);
}

function listedKey({ raft, config }: MemberNode): string | undefined {
  const { members } = raft.status().configuration;
  return members.find(({ id }) => id === config.node.id)?.key;
}

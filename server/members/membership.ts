import { join } from "node:path";
import {
  formatHostPort,
  messageOf,
  pause,
  readTextFileIfExists,
  removeIfThere,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  type LogIdentity,
  RaftError,
  type RaftServer,
} from "../../raft/mod.ts";
import type { LeaderOperation, NodeStage } from "../context.ts";
import { advertisedRaftAddress, type Node } from "../node.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import {
  type CallDeadline,
  NO_CALL_DEADLINE,
  Problem,
} from "../platform/http/problem.ts";
import { logger } from "../platform/observe/logger.ts";
import { ownPublicKey, type PeerAccess } from "../platform/peers/access.ts";
import type { PeerRelay } from "../platform/peers/relay.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import {
  beginCall,
  createPartProposer,
  proposeStep,
} from "../platform/state/propose.ts";
import { clockObjection, nameObjection } from "./join_token.ts";
import {
  executeOnLeader,
  queryBootstrapState,
  requestJoin,
  requestKeyRotation,
} from "./peer_calls.ts";
import {
  encodeSecret,
  generateNextSecret,
  makeOwnCertificate,
} from "./secret.ts";

const LOG = logger("node");
/** This file exists once the node knows that it was removed. */
export const REMOVAL_FILE = "removed.json";
/** The interval doubles from the first to the longest: peers may be out of reach just after a start. */
const FIRST_INTERVAL_MS = 1000;
const LONGEST_INTERVAL_MS = 60_000;

/** The fields of a node that membership changes need. */
interface MemberNode {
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

interface Removal {
  readonly incarnation: number;
}

/** The status message of a removed node. */
const NODE_REMOVED_MESSAGE =
  "The node was removed: on its machine, pgraft rejoin makes it a new member and pgraft wipe deletes its data";

/**
 * Returns a node's initial stage. A removed node logs its removal and contacts no peer.
 *
 * @param directory The node's directory.
 * @param log The identity of the Raft log. An empty log belongs to no cluster yet.
 * @param relay The peer transport, which is silenced for a removed node.
 */
export async function stageAtStart(
  directory: string,
  log: {
    readonly identity: Pick<LogIdentity, "incarnation">;
    readonly isEmpty: boolean;
  },
  relay: Pick<PeerRelay, "silence">,
): Promise<{ stage: NodeStage; waitingFor: string | null }> {
  if (log.isEmpty) {
    // The node was emptied by hand. A stale record would let `pgraft wipe` delete the member that it becomes.
    await removeIfThere(join(directory, REMOVAL_FILE));
    return { stage: "founding", waitingFor: "The node has just started" };
  }
  const text = await readTextFileIfExists(join(directory, REMOVAL_FILE));
  const removal: Removal | null = text === null ? null : JSON.parse(text);
  if (removal?.incarnation === log.identity.incarnation) {
    LOG.warning(NODE_REMOVED_MESSAGE);
    relay.silence();
    return { stage: "removed", waitingFor: NODE_REMOVED_MESSAGE };
  }
  // Raft has no status until it has read its log.
  return { stage: "starting", waitingFor: "The node is reading its Raft log" };
}

/**
 * Persists the node's removal. Otherwise removed members could meet later and form a majority of an old
 * configuration.
 *
 * @param directory The node's directory.
 * @param incarnation The incarnation that was removed.
 */
async function writeRemoval(
  directory: string,
  incarnation: number,
): Promise<void> {
  const removal: Removal = { incarnation };
  await writePrivateFile(
    join(directory, REMOVAL_FILE),
    `${JSON.stringify(removal)}\n`,
  );
}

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

/** Returns why a due certificate could not be issued, or null. The one that is there may still do. */
export async function tryToRenewCertificate(
  config: NodeConfig,
): Promise<string | null> {
  if (config.raft.tlsCaKey === null) return null;
  try {
    await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
    await makeOwnCertificate(config);
    return null;
  } catch (error) {
    return `This node cannot issue its certificate with tls_ca_key: ${
      messageOf(error)
    }`;
  }
}

async function compareClocks(
  { config, access, relay, stopping, stage }: Node,
): Promise<(string | null)[]> {
  if (stage !== "running") return [];
  const peers = access.membership.roster().members.filter(({ id }) =>
    id !== config.node.id
  );
  return await Promise.all(peers.map(async ({ id, address }) => {
    const answer = await queryBootstrapState(
      relay.http(),
      { id, address },
      stopping.signal,
    ).catch(() => null);
    return answer?.nowMs === undefined
      ? null
      : clockObjection(Date.now() - answer.nowMs, id);
  }));
}

/** Renews the node's certificate and compares its clock with its peers', until it stops. A problem is only logged, once. */
export async function runUpkeep(node: Node): Promise<void> {
  const { signal } = node.stopping;
  let logged: (string | null)[] = [];
  for (
    let ms = FIRST_INTERVAL_MS;;
    ms = Math.min(2 * ms, LONGEST_INTERVAL_MS)
  ) {
    await pause(systemClock(), ms, signal);
    if (signal.aborted) return;
    const problems = [
      await tryToRenewCertificate(node.config),
      ...await compareClocks(node),
    ];
    for (const problem of problems) {
      if (problem !== null && !logged.includes(problem)) LOG.warning(problem);
    }
    logged = problems;
  }
}

import { messageOf, pause, systemClock } from "../../base/mod.ts";
import {
  type LogIdentity,
  RaftError,
  type RaftServer,
} from "../../raft/mod.ts";
import type { LeaderOrder, NodeStage } from "../api/mod.ts";
import { type CallEnd, NO_END, Problem } from "../http/mod.ts";
import { logger } from "../logging/mod.ts";
import {
  beginCall,
  commonProtocol,
  encodeSecret,
  type NodeMachine,
  proposeStep,
  proposeTo,
} from "../machine/mod.ts";
import { askForNewKey, giveOrder, type PeerRelay } from "../peers/mod.ts";
import type { PeerAccess } from "./peer_access.ts";
import { REMOVED, writeRemoval } from "./removal.ts";
import { drawSecret } from "./secret.ts";

/** The first protocol whose members have keys. */
const KEYS_PROTOCOL = 2;
/** How often a node looks whether all others know keys. */
const REGISTER_INTERVAL_MS = 1000;

const LOG = logger("node");

/** A node, as far as its own place among the members is concerned. */
export interface MemberNode {
  readonly config: {
    readonly node: { readonly id: number; readonly dataDir: string };
  };
  readonly identity: Pick<LogIdentity, "incarnation">;
  readonly raft: RaftServer;
  readonly machine: NodeMachine;
  readonly relay: PeerRelay;
  readonly access: PeerAccess;
  readonly stopping: AbortController;
  stage: NodeStage;
  waitingFor: string | null;
}

/** Takes that the members have removed this node; it stays so when it is started again. */
export function markRemoved(node: MemberNode): void {
  if (node.stage === "removed") return;
  node.stage = "removed";
  node.waitingFor = REMOVED;
  LOG.warning(REMOVED);
  writeRemoval(node.config.node.dataDir, node.identity.incarnation).catch((
    error,
  ) =>
    LOG.warning("Could not save this node's removal to disk", {
      reason: messageOf(error),
    })
  );
}

/**
 * Has the members list this node's key, where it came in without one: it was founded with version 0.1.0, or with a
 * node of that. Then a key opens nothing before all of them have been upgraded.
 *
 * @param node The node.
 */
export async function registerKey(node: MemberNode): Promise<void> {
  const { signal } = node.stopping;
  while (!signal.aborted && node.stage === "running") {
    if (listedKey(node) !== undefined) return;
    try {
      if (knowsKeys(node)) await renewOwnKey(node, NO_END);
    } catch (error) {
      LOG.debug("Could not register this node's key yet", {
        reason: messageOf(error),
      });
    }
    await pause(systemClock(), REGISTER_INTERVAL_MS, signal);
  }
}

/**
 * Has the leader change who the members are, or who leads.
 *
 * @param node This node, a member.
 * @param order What to do.
 * @param end Until when it may begin.
 * @throws {Problem} When no leader does it in time, or it is refused.
 */
export async function changeMembers(
  node: MemberNode,
  order: LeaderOrder,
  end: CallEnd,
): Promise<void> {
  await beginCall(proposeTo(node.raft), end);
  const { relay, raft, config } = node;
  await giveOrder(relay.http(), raft, config.node.id, order, end);
}

/**
 * Has a member prove itself by a new key. Streams that stand go on.
 *
 * @param node This node, a member.
 * @param id The member.
 * @param end Until when it may begin.
 * @throws {Problem} When a member does not know keys yet, or this one is not reached.
 */
export async function renewKey(
  node: MemberNode,
  id: number,
  end: CallEnd,
): Promise<void> {
  await beginCall(proposeTo(node.raft), end);
  if (id === node.config.node.id) return await renewOwnKey(node, end);
  const member = node.raft.status().members.find((one) => one.id === id);
  if (member) return await askForNewKey(node.relay.http(), member, end);
  throw new Problem("not_found", `Node ${id} is no member of the cluster`);
}

async function renewOwnKey(node: MemberNode, end: CallEnd): Promise<void> {
  if (!knowsKeys(node)) {
    throw new Problem(
      "conflict",
      "Members of version 0.1.0 know each other by the cluster's secret: upgrade all nodes first",
    );
  }
  const { id } = node.config.node;
  const key = await node.access.keyRing().next(listedKey(node));
  const order = { kind: "rekey", id, key } as const;
  await giveOrder(node.relay.http(), node.raft, id, order, end);
  LOG.info("This node's member key was rotated");
}

/**
 * Does something while nobody is let into the cluster, and gives it another secret then: a member that is removed
 * must not come back as a newcomer by the secret that it knows, nor learn the new one before it is out.
 *
 * @param node This node, a member.
 * @param run What to do.
 * @param end Until when it may begin.
 * @returns What `run` returns.
 */
export async function withoutNewcomers<T>(
  node: MemberNode,
  run: () => Promise<T>,
  end: CallEnd,
): Promise<T> {
  // Until all have keys, members know each other by the secret.
  if (!haveKeys(node)) return await run();
  try {
    await proposeSecret(node, "", end);
  } catch (error) {
    // It may be committed yet; its caller need not wait for the way back.
    const isOpen = error instanceof RaftError &&
      error.code === "outcome_unknown";
    if (isOpen) void letNewcomersIn(node);
    throw error;
  }
  try {
    return await run();
  } finally {
    await letNewcomersIn(node);
  }
}

/** Whoever asked for what went before may be gone: a cluster must not stay closed for that. */
async function letNewcomersIn(node: MemberNode): Promise<void> {
  try {
    await changeSecret(node, NO_END);
  } catch (error) {
    // This node may be the one that is out.
    LOG.warning(
      "Joins to the cluster are still blocked: run pgraft ctl secret rotate on a member",
      { reason: messageOf(error) },
    );
  }
}

/**
 * Gives the cluster another secret: the old one lets nobody in any more. Members do not need it.
 *
 * @param node This node, a member.
 * @param end Until when it may begin.
 * @throws {Problem} When some members know each other by the secret.
 */
export async function changeSecret(
  node: MemberNode,
  end: CallEnd,
): Promise<void> {
  if (!haveKeys(node)) {
    throw new Problem(
      "conflict",
      "Members of version 0.1.0 know each other by the secret: upgrade all nodes first",
    );
  }
  await proposeSecret(node, drawSecret(), end);
  LOG.info("The cluster has a new secret: pgraft ctl secret show prints it");
}

async function proposeSecret(
  { raft }: MemberNode,
  secret: string,
  end: CallEnd,
): Promise<void> {
  const step = { part: "settings", data: encodeSecret(secret) } as const;
  await proposeStep(proposeTo(raft), step, end);
}

function haveKeys({ raft }: MemberNode): boolean {
  const { members } = raft.status().configuration;
  return members.every(({ key }) => key !== undefined);
}

/** Whether all members know keys: who has one does, also before it has said what it speaks. */
function knowsKeys({ machine, raft }: MemberNode): boolean {
  const { members } = raft.status().configuration;
  const others = members.filter(({ key }) => key === undefined);
  return others.length === 0 ||
    commonProtocol(machine.members(), others) >= KEYS_PROTOCOL;
}

function listedKey({ raft, config }: MemberNode): string | undefined {
  const { members } = raft.status().configuration;
  return members.find(({ id }) => id === config.node.id)?.key;
}

/**
 * Runs the bootstrap protocol of bootstrap.ts: polls the other initial members, and publishes this node's own view for
 * them to poll.
 *
 * @module
 */
import { formatHostPort, pause } from "../../base/mod.ts";
import type { NodeId } from "../../raft/mod.ts";
import { HandshakeRefusedError } from "../../raft/transport/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { LEVELS } from "../platform/state/level.ts";
import { checkClockSkew, checkNameConflict } from "./admission_checks.ts";
import {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapPeer,
  type BootstrapResponse,
  decideRaftBootstrap,
  initialMembersOf,
  loadInitialMembers,
  saveInitialMembers,
} from "./bootstrap.ts";
import type { Members } from "./members.ts";

/** How often an empty node polls the other initial members. */
const POLL_INTERVAL_MS = 150;
/** Matches no real ID, so that no peer bootstraps before this node has proposed one. */
const NO_BOOTSTRAP_ID = "";

/** `must_join`: the cluster exists without this directory. `stopped`: the node stopped before a decision. */
type BootstrapOutcome = "bootstrapped" | "must_join" | "stopped";

/** The result of polling the other initial members once. */
interface PollResult {
  /** Null for a member that is unreachable or incompatible. */
  readonly responses: ReadonlyMap<NodeId, BootstrapResponse | null>;
  /** Why members are incompatible, or refuse this node. */
  readonly refusals: ReadonlyMap<NodeId, string>;
}

/** This node's side of the bootstrap. It is the only writer of `Members.bootstrapState`. */
export class Bootstrapper {
  /** Part of the bootstrap ID, so that nodes that disagree on the cluster's name or on adoption do not bootstrap. */
  #clusterKey = "";

  constructor(private readonly members: Members, private readonly onWait: (reason: string) => void) {}

  /** Publishes whether this node already belongs to a cluster. Call it before the peer port opens. */
  async open({ clusterId, isEmpty }: { readonly clusterId: string; readonly isEmpty: boolean }): Promise<void> {
    const { cluster, node } = this.members.node.config;
    this.#clusterKey = cluster.adopt ? `${clusterId}, adopting` : clusterId;
    if (isEmpty) return this.#publish({ bootstrapId: NO_BOOTSTRAP_ID, bootstrapped: null });

    // A node that joined later has no list. An empty one still tells peers that the cluster exists, and peers ignore
    // the bootstrap ID of any response that has a list.
    const initialMembers = await loadInitialMembers(node.dataDir) ?? [];
    this.#publish({ bootstrapId: bootstrapIdOf(clusterId, initialMembers), bootstrapped: initialMembers });
  }

  /** Polls until all initial members agree, or one of them reports an existing cluster. The Raft log must be empty. */
  async run(): Promise<BootstrapOutcome> {
    const { config, raft, clock, signal } = this.members.node;
    if (config.cluster.members.length === 0) return "must_join";
    const { id, incarnation, address, key } = this.members.joinRequest();
    const self = { id, incarnation, address, key };
    const others = otherInitialMembers(config);

    while (!signal.aborted) {
      const { responses, refusals } = await this.#poll(others);
      const decision = decideRaftBootstrap(this.#clusterKey, self, [self, ...others], responses);
      if (decision.kind === "wiped") return "must_join";
      if (decision.kind === "bootstrap") {
        const { initialMembers } = decision;
        // Save the list before the first log entry, because slower members will ask for it, even after a restart.
        await saveInitialMembers(config.node.dataDir, initialMembers);
        await raft.bootstrap(initialMembers);
        this.#publish({ bootstrapId: bootstrapIdOf(this.#clusterKey, initialMembers), bootstrapped: initialMembers });
        return "bootstrapped";
      }

      // This node can propose a bootstrap ID only when it knows every member's incarnation.
      const known = initialMembersOf(self, others, responses);
      const knowsAll = known.length === others.length + 1;
      const bootstrapId = knowsAll ? bootstrapIdOf(this.#clusterKey, known) : NO_BOOTSTRAP_ID;
      this.#publish({ bootstrapId, bootstrapped: null });
      this.onWait(describeWait(decision, refusals));
      await pause(clock, POLL_INTERVAL_MS, signal);
    }
    return "stopped";
  }

  /** Sets the response that peers get when they poll this node. */
  #publish({ bootstrapId, bootstrapped }: Pick<BootstrapResponse, "bootstrapId" | "bootstrapped">): void {
    const { incarnation, peers } = this.members.node;
    this.members.bootstrapState = { incarnation, key: peers.publicKey, bootstrapId, bootstrapped };
  }

  async #poll(peers: readonly BootstrapPeer[]): Promise<PollResult> {
    const responses = new Map<NodeId, BootstrapResponse | null>(peers.map(({ id }) => [id, null]));
    const refusals = new Map<NodeId, string>();
    await Promise.all(peers.map(async (peer) => {
      try {
        const response = await this.members.queryBootstrap(peer);
        const incompatibility = whyIncompatible(peer.id, response, this.members.node.name);
        if (incompatibility === null) responses.set(peer.id, response);
        else refusals.set(peer.id, incompatibility);
      } catch (error) {
        // Any other error means that the peer is not up yet, which the status reports.
        if (error instanceof HandshakeRefusedError) refusals.set(peer.id, error.message);
      }
    }));
    return { responses, refusals };
  }
}

/** The members in `cluster.members` other than this node. */
export function otherInitialMembers({ cluster, node }: NodeConfig): BootstrapPeer[] {
  return cluster.members
    .filter(({ id }) => id !== node.id)
    .map(({ id, address }) => ({ id, address: formatHostPort(address) }));
}

/** Returns why this node must not bootstrap with a peer, or null. A peer that has bootstrapped always passes. */
function whyIncompatible(
  id: NodeId,
  { bootstrapped, name, nowMs, levels }: BootstrapResponse,
  ownName: string,
): string | null {
  if (bootstrapped !== null || nowMs === undefined) return null;
  if (levels?.max !== LEVELS.max) {
    return `Node ${id} is running a different pgraft version. ` +
      "Bootstrap requires the same version on all nodes";
  }
  return checkNameConflict(ownName, [{ id, name }]) ?? checkClockSkew(Date.now() - nowMs, id);
}

function describeWait(
  { unreachable, disagreeing }: Extract<BootstrapDecision, { kind: "wait" }>,
  refusals: ReadonlyMap<NodeId, string>,
): string {
  if (unreachable.length > 0) {
    const reasons = [...refusals.values()].map((refusal) => `; ${refusal}`);
    const ids = unreachable.join(", ");
    return `Waiting for node ${ids} to bootstrap the cluster${reasons.join("")}`;
  }
  const ids = disagreeing.join(", ");
  return `Waiting for node ${ids} to confirm the bootstrap: ` +
    "either not all nodes are reachable from there yet, or cluster.members or cluster.adopt differs between nodes";
}

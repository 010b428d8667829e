/**
 * This node's own membership, from its first start to its removal. `Node` calls `open`, `startRaft` and `join` in that
 * order. They move the node through these stages:
 *
 *     empty Raft log:     bootstrapping --+--> (joining) --> running --> removed
 *     existing Raft log:  starting -------+
 *
 * A node is `joining` only if its log lists no members. One that has recorded its removal starts as `removed`.
 *
 * @module
 */
import { join } from "node:path";
import {
  formatHostPort,
  messageOf,
  pause,
  readTextFileIfExists,
  removeIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { introduce } from "./admission_checks.ts";
import { removeBootstrapFile } from "./bootstrap.ts";
import { Bootstrapper, otherInitialMembers } from "./bootstrapper.ts";
import { confirmCa } from "./credentials/auto_tls.ts";
import type { Members } from "./members.ts";

/** How often a joining node repeats its request. */
const JOIN_INTERVAL_MS = 500;

/** This file exists once the node knows that it was removed. */
export const REMOVAL_FILE = "removed.json";
/**
 * Caches the webhook's settings and messages, because the replicated state is unknown after a restart without a quorum.
 */
export const WEBHOOK_FILE = "webhook.json";

/** The content of `REMOVAL_FILE`. */
interface Removal {
  /** Identifies the Raft log of the removed member. The record does not apply to a node with a new log. */
  readonly incarnation: number;
}

/** The status message of a removed node. */
const NODE_REMOVED_MESSAGE = "The node was removed from the cluster. " +
  "On its host, run pgraft rejoin to add it back, or pgraft wipe to delete its data";

/** How many progress messages are remembered, to avoid logging them twice. */
const MAX_LOGGED_MESSAGES = 64;
const LOG = logger("node");

/** This node's membership life cycle: bootstrap or join, and removal. */
export class LocalMembership {
  readonly #members: Members;
  readonly #node: LocalNode;
  readonly #bootstrapper: Bootstrapper;
  readonly #logged = new Set<string>();
  #startedEmpty = false;

  constructor(members: Members) {
    this.#members = members;
    const { node } = members;
    this.#node = node;
    this.#bootstrapper = new Bootstrapper(members, (reason) => this.#reportProgress(reason));
    node.peers.on.removed = () => {
      node.peers.isolate();
      this.markRemoved();
    };
  }

  /** Opens the Raft log and the peer port. A node that knows of its removal contacts no peer. */
  async open(): Promise<void> {
    const node = this.#node;
    const { dataDir } = node.config.node;
    const { identity, isEmpty } = await node.raft.initialize();
    const { clusterId, incarnation } = identity;
    node.lifecycle.logOpened(incarnation);
    this.#startedEmpty = isEmpty;
    await node.peers.loadKeys();
    await this.#bootstrapper.open({ clusterId, isEmpty });

    const path = join(dataDir, REMOVAL_FILE);
    if (isEmpty) {
      // After the node was emptied by hand, a stale record would let `pgraft wipe` delete the member that it becomes.
      await removeIfExists(path);
      // A cluster that is restored here must not write to the former one's webhook.
      await removeIfExists(join(dataDir, WEBHOOK_FILE));
    }

    const removal = await readRemoval(path);
    if (removal?.incarnation === incarnation) {
      node.peers.isolate();
      this.#enterRemoved();
    } else if (isEmpty) {
      node.lifecycle.enter("bootstrapping", "The node has just started");
    } else {
      node.lifecycle.enter("starting", "The node is reading its Raft log");
    }
    await this.#members.listen();
  }

  /** Bootstraps the cluster if there is none, and starts the Raft server, unless the node stops first. */
  async startRaft(): Promise<void> {
    const node = this.#node;
    if (this.#startedEmpty) {
      const outcome = await this.#bootstrapper.run();
      if (outcome === "stopped") return;
      if (outcome === "bootstrapped") node.lifecycle.setWaitingFor(null);
    }
    await removeBootstrapFile(node.config);
    await node.raft.start();
    node.lifecycle.raftStarted();
  }

  /** Asks to join until this node is a member. Returns false if it stops first. */
  async join(): Promise<boolean> {
    const node = this.#node;
    const { config, raft, signal } = node;
    if (!node.isRaftRunning) return false;

    // The list is also empty on a node that stopped after it was added, but before it received the membership.
    if (raft.status().members.length === 0) await this.#requestJoinUntilListed();
    // Once the node is a member, a later change of `secret_file` must not replace its certificate authority.
    if (this.#isListed()) await confirmCa(config);
    if (signal.aborted) return false;
    // The node may already know that it was removed.
    if (node.stage === "removed") return true;

    node.lifecycle.enter("running");
    return true;
  }

  /**
   * Enters the stage `removed`, and records that on disk. Otherwise removed members could restart, and form a quorum of
   * an old configuration.
   */
  markRemoved(): void {
    const { stage, incarnation, config } = this.#node;
    if (stage === "removed") return;
    this.#enterRemoved();
    const path = join(config.node.dataDir, REMOVAL_FILE);
    const removal: Removal = { incarnation };
    this.#node.background.spawn(() =>
      writePrivateFile(path, `${JSON.stringify(removal)}\n`)
        .catch((error) =>
          LOG.warning("removal_save_failed", "Could not save this node's removal to disk", { reason: messageOf(error) })
        )
    );
  }

  #enterRemoved(): void {
    this.#node.lifecycle.enter("removed", NODE_REMOVED_MESSAGE);
    LOG.warning("node_removed", "This node is no longer part of the cluster", { detail: NODE_REMOVED_MESSAGE });
  }

  #isListed(): boolean {
    const { id, incarnation, raft } = this.#node;
    return raft.status().members.some((member) => member.id === id && member.incarnation === incarnation);
  }

  /** Sends join requests to the configured peers in turn, until this node appears in its own Raft configuration. */
  async #requestJoinUntilListed(): Promise<void> {
    const node = this.#node;
    const { config, clock, signal } = node;
    node.lifecycle.enter("joining", node.waitingFor);
    LOG.info("join_started", "Joining the cluster", { cluster: node.clusterName });
    const addresses = [
      ...config.cluster.join.map(formatHostPort),
      ...otherInitialMembers(config).map(({ address }) => address),
    ];

    for (let attempt = 0; !signal.aborted && !this.#isListed(); attempt++) {
      const address = addresses[attempt % addresses.length];
      // With no peer configured there is nobody to ask. An operator can still add this node from a member.
      if (!address) return;
      try {
        node.peers.learnMembers(await this.#members.requestJoin(address, introduce(node.name)));
        this.#reportProgress(`Join accepted by ${address}; waiting for the Raft leader`);
      } catch (error) {
        if (!signal.aborted) this.#reportProgress(`Requesting to join through ${address}: ${messageOf(error)}`);
      }
      await pause(clock, JOIN_INTERVAL_MS, signal);
    }
  }

  /** Reports what the node is waiting for. Peers are tried in turn, so each distinct message is logged only once. */
  #reportProgress(waitingFor: string): void {
    this.#node.lifecycle.setWaitingFor(waitingFor);
    if (this.#logged.has(waitingFor)) return;
    if (this.#logged.size === MAX_LOGGED_MESSAGES) this.#logged.clear();
    this.#logged.add(waitingFor);
    LOG.info("membership_pending", "Waiting for cluster membership", { detail: waitingFor });
  }
}

async function readRemoval(path: string): Promise<Removal | null> {
  const text = await readTextFileIfExists(path);
  return text === null ? null : JSON.parse(text);
}

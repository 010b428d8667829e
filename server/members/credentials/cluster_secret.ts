/**
 * The cluster secret as a running node uses it. A secret that pgraft generated becomes invalid when a member that knows
 * it leaves (see secret_state.ts). It is then rotated the next time that somebody needs it.
 *
 * @module
 */
import { type CallDeadline, NO_CALL_DEADLINE, proposeLimitsFor } from "../../platform/http/call_deadline.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { generateClusterSecret, isOperatorSupplied, readLocalSecret } from "./secret.ts";
import { generateNextSecret } from "./secret_rotation.ts";
import { CLUSTER_SECRET, formerHolders, hasCompletedDeparture } from "./secret_state.ts";

const LOG = logger("node");

/** Provides the current secret, and rotates it. */
export class ClusterSecret {
  /** No node knows this secret, so no node can join with it. */
  readonly #unmatchableSecret = generateClusterSecret();
  /** Null until it is loaded. */
  #fileSecret: string | null = null;

  constructor(private readonly node: LocalNode) {}

  /** Reads the node's secret file, which applies until the first rotation. */
  async load(): Promise<void> {
    this.#fileSecret = await readLocalSecret(this.node.config);
  }

  /** The secret against which credentials are verified. Nothing matches it while the stored one is invalid. */
  accepted(): string {
    return this.#isInvalid() ? this.#unmatchableSecret : this.stored();
  }

  /** The most recent secret, even if it is invalid. Verify credentials against `accepted()` instead. */
  stored(): string {
    const latest = this.node.state(CLUSTER_SECRET).secret ?? this.#fileSecret;
    // An empty secret must not admit anybody.
    return latest || this.#unmatchableSecret;
  }

  /** The secret to show or to sign with. An invalid one is rotated first. */
  async issue(): Promise<string> {
    // Check again after a linearizable read: another node may have rotated the secret already.
    const isInvalid = this.#isInvalid() && await this.node.read(() => this.#isInvalid());
    if (isInvalid) await this.#commitNextSecret(NO_CALL_DEADLINE);
    return this.stored();
  }

  /** Whether a former member knows a secret that is still valid. */
  isExposed(): boolean {
    const { machine, peers } = this.node;
    return !this.#isInvalid() && formerHolders(machine, peers.membership.current().members).length > 0;
  }

  /** Whether a member's departure has invalidated the stored secret. An operator's secret stays valid until rotated. */
  #isInvalid(): boolean {
    const { machine, peers } = this.node;
    return !isOperatorSupplied(this.stored()) &&
      hasCompletedDeparture(machine, peers.membership.current().members);
  }

  /**
   * Replaces the secret, so that no node can join with the old one. Members authenticate by key, and are unaffected.
   */
  async rotate(deadline: CallDeadline): Promise<void> {
    // Catch up with the leader, so that the rotation sees the current secret and all recorded departures.
    await this.node.raft.read(() => {}, proposeLimitsFor(deadline));
    await this.#commitNextSecret(deadline);
  }

  async #commitNextSecret(deadline: CallDeadline): Promise<void> {
    const { machine, peers, config, internal } = this.node;
    // Members that have already left will not replicate the new secret, so the rotation clears their departures.
    const departures = formerHolders(machine, peers.membership.current().members);
    const unknownTo = departures.map(({ incarnation }) => incarnation);
    const secret = await generateNextSecret(config, this.stored());
    await internal.proposeStep(CLUSTER_SECRET, { type: "rotate", secret, unknownTo }, deadline);
    LOG.info("cluster_secret_rotated", "Rotated the cluster secret");
  }
}

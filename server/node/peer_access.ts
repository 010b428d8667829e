import { type Clock, messageOf, pause, present } from "../../base/mod.ts";
import type { HttpTransport } from "../../raft/http/mod.ts";
import type { RaftServer } from "../../raft/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { logger } from "../logging/mod.ts";
import {
  askMembers,
  createMembership,
  createPeerRelay,
  type Membership,
  type PeerRelay,
} from "../peers/mod.ts";
import { type KeyRing, openKeyRing } from "./key_ring.ts";
import { currentSecret, readOwnSecret } from "./secret.ts";

/** How long a node that has asked who the members are does not ask again. */
const SEARCH_INTERVAL_MS = 1000;

const LOG = logger("node");

/** By what a node and its peers know each other. */
export interface PeerAccess {
  readonly membership: Membership;
  readonly relay: PeerRelay;
  /** By what members know this node; there once it was opened. */
  keyRing(): KeyRing;
  /** By what newcomers are known; there once it was opened. */
  secret(): Uint8Array;
  /**
   * Reads keys and secret, and makes what is missing at the node's first start.
   *
   * @throws {Error} When they can't be used.
   */
  open(): Promise<void>;
  /** Begins to serve peers. */
  attach(http: HttpTransport): Promise<void>;
}

/** What {@linkcode createPeerAccess} needs of the node. */
export interface PeerAccessOptions {
  readonly config: NodeConfig;
  readonly clock: Clock;
  /** Its Raft part; null while that does not run. */
  readonly raft: () => RaftServer | null;
  /** The secret that the members have agreed on, as {@linkcode ClusterSettings} has it. */
  readonly clusterSecret: () => string | null;
  /** Aborted when the node stops. */
  readonly signal: AbortSignal;
}

/**
 * Makes that by which a node and its peers know each other.
 *
 * @param options The node.
 */
export function createPeerAccess(options: PeerAccessOptions): PeerAccess {
  const { config, raft, clusterSecret } = options;
  const opened: { keyRing: KeyRing | null; secret: (() => Uint8Array) | null } =
    {
      keyRing: null,
      secret: null,
    };
  const membership = createMembership({
    id: config.node.id,
    pairs: () => opened.keyRing?.pairs() ?? [],
    commitIndex: () => raft()?.status().commitIndex ?? 0,
    onStranger: createMemberSearch(options, () => access),
  });
  const access: PeerAccess = {
    membership,
    relay: createPeerRelay(config.node.id, membership),
    keyRing: () => present(opened.keyRing, "the node's keys"),
    secret: () => present(opened.secret, "the cluster's secret")(),
    async open(): Promise<void> {
      opened.keyRing = await openKeyRing(config.node.dataDir);
      const own = await readOwnSecret(config);
      opened.secret = currentSecret(own, clusterSecret);
    },
    attach: (http) => access.relay.attach(http),
  };
  return access;
}

/** The key by which a node that is no member yet asks to be known. */
export function ownKey(access: PeerAccess): string {
  return present(access.keyRing().pairs()[0], "a key pair").publicKey;
}

/**
 * Makes what asks the members that a node knows who the members are now: somebody spoke to it of whom it has not
 * heard. It was away, or is behind, and may be waiting for a leader that it does not know.
 */
function createMemberSearch(
  options: PeerAccessOptions,
  access: () => PeerAccess,
): () => void {
  let isBusy = false;
  return () => {
    if (isBusy || options.signal.aborted) return;
    isBusy = true;
    void search(options, access()).finally(() => isBusy = false);
  };
}

async function search(
  { config, clock, signal }: PeerAccessOptions,
  { membership, relay }: PeerAccess,
): Promise<void> {
  const { index, members } = membership.roster();
  for (const member of members) {
    if (member.id === config.node.id || signal.aborted) continue;
    try {
      const roster = await askMembers(relay.http(), member, signal);
      if (roster.index <= index) continue;
      LOG.info("A peer reported a newer member list", {
        peer: member.id,
        members: roster.members.map(({ id }) => id).join(", "),
      });
      relay.hear(roster);
      break;
    } catch (error) {
      const reason = messageOf(error);
      LOG.debug("Could not fetch the member list from a peer", {
        peer: member.id,
        reason,
      });
    }
  }
  await pause(clock, SEARCH_INTERVAL_MS, signal);
}

import { join } from "node:path";
import {
  type Clock,
  messageOf,
  pause,
  present,
  readTextFileIfExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import type { RaftServer } from "../../../raft/mod.ts";
import {
  createKeyPair,
  type HttpTransport,
  type KeyPair,
  MAX_KEY_PAIRS,
} from "../../../raft/transport/mod.ts";
import { queryMemberList } from "../../members/peer_calls.ts";
import { currentSecret, readOwnSecret } from "../../members/secret.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { logger } from "../observe/logger.ts";
import {
  createMembership,
  createPeerRelay,
  type Membership,
  type PeerRelay,
} from "./relay.ts";

/** The minimum interval between two queries for the member list. */
const SEARCH_INTERVAL_MS = 1000;

const LOG = logger("node");
/** The file in the node's directory with the key pairs that authenticate it as a member. */
const FILE = "member_keys.json";

/** The credentials and membership by which a node and its peers authenticate each other. */
export interface PeerAccess {
  readonly membership: Membership;
  readonly relay: PeerRelay;
  /** This node's member keys. Available after `open()`. */
  keyRing(): KeyRing;
  /** The secret that authenticates joining nodes. Available after `open()`. */
  secret(): Uint8Array;
  /**
   * Loads the keys and the secret. Generates missing ones at the node's first start.
   *
   * @throws {Error} When they can't be used.
   */
  open(): Promise<void>;
  /** Begins to serve peers. */
  attach(http: HttpTransport): Promise<void>;
}

/** What {@linkcode createPeerAccess} needs of the node. */
interface PeerAccessOptions {
  readonly config: NodeConfig;
  readonly clock: Clock;
  /** The Raft server; null while it is not running. */
  readonly raft: () => RaftServer | null;
  /** The replicated cluster secret. */
  readonly clusterSecret: () => string | null;
  /** Aborted when the node stops. */
  readonly signal: AbortSignal;
}

/**
 * Sets up peer authentication for a node.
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
    onUnknownPeer: createMemberSearch(options, () => access),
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

/** The public key that a node presents when it bootstraps or joins. */
export function ownPublicKey(access: PeerAccess): string {
  return present(access.keyRing().pairs()[0], "a key pair").publicKey;
}

/**
 * Returns a function that queries the known members for the current member list. It is called when an unknown node
 * connects: this node may have missed a membership change and not know the current leader.
 */
function createMemberSearch(
  options: PeerAccessOptions,
  access: () => PeerAccess,
): () => void {
  let isBusy = false;
  return () => {
    if (isBusy || options.signal.aborted) return;
    isBusy = true;
    void refreshMembers(options, access()).finally(() => isBusy = false);
  };
}

async function refreshMembers(
  { config, clock, signal }: PeerAccessOptions,
  { membership, relay }: PeerAccess,
): Promise<void> {
  const { index, members } = membership.roster();
  for (const member of members) {
    if (member.id === config.node.id || signal.aborted) continue;
    try {
      const roster = await queryMemberList(relay.http(), member, signal);
      if (roster.index <= index) continue;
      LOG.info("A peer reported a newer member list", {
        peer: member.id,
        members: roster.members.map(({ id }) => id).join(", "),
      });
      relay.learnMembers(roster);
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

/** The key pairs of a node. */
interface KeyRing {
  /** Newest first. Older pairs serve members that were down during a key rotation. */
  pairs(): readonly KeyPair[];
  /**
   * Returns the public key to register next: the newest if it is not registered yet, else a new one.
   *
   * @param listed The key that is registered now.
   */
  next(listed: string | undefined): Promise<string>;
}

interface KeyFile {
  readonly pairs: readonly KeyPair[];
}

/**
 * Loads a node's key pairs. Generates one if there is none.
 *
 * @param directory The node's directory.
 */
export async function openKeyRing(directory: string): Promise<KeyRing> {
  const path = join(directory, FILE);
  const keep = async (pairs: readonly KeyPair[]): Promise<void> => {
    const file: KeyFile = { pairs };
    await writePrivateFile(path, `${JSON.stringify(file)}\n`);
  };
  let pairs = await readPairs(path);
  if (pairs.length === 0) {
    pairs = [createKeyPair()];
    await keep(pairs);
  }
  return {
    pairs: () => pairs,
    next: async (listed) => {
      const [newest] = pairs;
      if (newest !== undefined && newest.publicKey !== listed) {
        return newest.publicKey;
      }
      const pair = createKeyPair();
      const all = [pair, ...pairs].slice(0, MAX_KEY_PAIRS);
      await keep(all);
      pairs = all;
      return pair.publicKey;
    },
  };
}

async function readPairs(path: string): Promise<readonly KeyPair[]> {
  const text = await readTextFileIfExists(path);
  if (text === null) return [];
  const { pairs }: KeyFile = JSON.parse(text);
  return pairs;
}

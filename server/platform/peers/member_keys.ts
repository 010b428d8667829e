import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import type { ConfigurationAt, Index, NodeId } from "../../../raft/mod.ts";
import {
  createKeyPair,
  type KeyPair,
  type ListedMember,
  MAX_KEY_PAIRS,
  type MemberKeys,
  signWith,
} from "../../../raft/transport/mod.ts";

/** The file in the node's directory with the key pairs that authenticate it as a member. */
const FILE = "member_keys.json";
const NO_MEMBERS: MemberList = { index: 0, members: [] };

/** The key pairs of a node. */
export interface KeyRing {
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

/** A member as its peers know it. */
export interface KnownMember extends ListedMember {
  readonly id: NodeId;
  readonly address: string;
}

/** The members as of one configuration. */
export interface MemberList {
  /** The configuration's log index. */
  readonly index: Index;
  readonly members: readonly KnownMember[];
}

/** The cluster membership as this node knows it. */
export interface Membership extends MemberKeys {
  memberOf(id: NodeId): KnownMember | null;
  /** Records this node's current Raft configuration. */
  follow(at: ConfigurationAt): void;
  /**
   * Records a peer's member list, which is used until the local log catches up. A joining node knows no members yet,
   * and a node that was down may not know the current leader.
   */
  learn(roster: MemberList): void;
  roster(): MemberList;
}

interface MembershipOptions {
  readonly id: NodeId;
  /** The key pairs of this node. */
  readonly pairs: () => readonly KeyPair[];
  /** This node's commit index. */
  readonly commitIndex: () => Index;
  /** Called when a node connects that is not a known member. */
  readonly onUnknownPeer: () => void;
}

/**
 * Creates an empty membership.
 *
 * @param options The node.
 */
export function createMembership({ id: ownId, pairs, commitIndex, onUnknownPeer }: MembershipOptions): Membership {
  let own = NO_MEMBERS;
  let heard = NO_MEMBERS;
  const isOwn = (): boolean => own.members.length > 0 && own.index >= heard.index;
  const roster = (): MemberList => isOwn() ? own : heard;
  const find = (id: NodeId): KnownMember | null => roster().members.find((member) => member.id === id) ?? null;
  return {
    follow: ({ index, configuration }) => {
      // Raft does not require keys. No signature fits an empty one.
      const members = configuration.members.map(({ id, incarnation, address, key = "" }) => ({
        id,
        incarnation,
        address,
        key,
      }));
      own = { index, members };
    },
    learn: (told) => {
      if (told.index >= heard.index) heard = told;
    },
    roster,
    memberOf: find,
    index: () => roster().index,
    ownIndex: () => find(ownId) === null ? 0 : roster().index,
    // Peers send only committed configurations.
    isCommitted: () => !isOwn() || own.index <= commitIndex(),
    sign: (data) => signWith(pairs(), data),
    onUnknownPeer,
  };
}

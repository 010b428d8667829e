import {
  type KeyPair,
  type ListedMember,
  type MemberKeys,
  signWith,
} from "../../raft/http/mod.ts";
import type { ConfigurationAt, Index, NodeId } from "../../raft/mod.ts";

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

/** Options of {@linkcode createMembership}. */
export interface MembershipOptions {
  readonly id: NodeId;
  /** The key pairs of this node. */
  readonly pairs: () => readonly KeyPair[];
  /** This node's commit index. */
  readonly commitIndex: () => Index;
  /** Called when a node connects that is not a known member. */
  readonly onUnknownPeer: () => void;
}

const NO_MEMBERS: MemberList = { index: 0, members: [] };

/**
 * Creates an empty membership.
 *
 * @param options The node.
 */
export function createMembership(
  { id: ownId, pairs, commitIndex, onUnknownPeer }: MembershipOptions,
): Membership {
  let own = NO_MEMBERS;
  let heard = NO_MEMBERS;
  const isOwn = (): boolean =>
    own.members.length > 0 && own.index >= heard.index;
  const roster = (): MemberList => isOwn() ? own : heard;
  const find = (id: NodeId): KnownMember | null =>
    roster().members.find((member) => member.id === id) ?? null;
  return {
    follow: ({ index, configuration }) => {
      // Raft does not require keys. No signature fits an empty one.
      const members = configuration.members.map((
        { id, incarnation, address, key = "" },
      ) => ({ id, incarnation, address, key }));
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

/**
 * The member list against which the transport authenticates peers. A node must authenticate the leader before it can
 * receive the log entries that name that leader, so it also accepts a newer list from a peer.
 *
 * @module
 */
import type { ConfigurationAt, Index, NodeId } from "../../../raft/mod.ts";
import { type KeyPair, type ListedMember, type MemberKeys, signWith } from "../../../raft/transport/mod.ts";

const NO_MEMBERS: MemberList = { index: 0, members: [] };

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

interface KnownMembersOptions {
  readonly id: NodeId;
  /** The key pairs of this node. */
  readonly pairs: () => readonly KeyPair[];
  /** This node's commit index. */
  readonly commitIndex: () => Index;
  /** Called when a node connects that is not a known member. */
  readonly onUnknownPeer: () => void;
}

/** The cluster's members as this node knows them: from its own log, or from a peer whose list is newer. */
export class KnownMembers implements MemberKeys {
  readonly #options: KnownMembersOptions;
  #fromLog = NO_MEMBERS;
  #fromPeer = NO_MEMBERS;

  constructor(options: KnownMembersOptions) {
    this.#options = options;
  }

  /** Records this node's current Raft configuration. */
  follow({ index, configuration }: ConfigurationAt): void {
    const { members } = configuration;
    // Raft does not require keys. An empty key matches no signature.
    const known = members.map(({ id, incarnation, address, key = "" }) => ({ id, incarnation, address, key }));
    this.#fromLog = { index, members: known };
  }

  /**
   * Records a peer's member list, which is used until the local log catches up. A joining node knows no members yet,
   * and a node that was down may not know the current leader.
   */
  learn(list: MemberList): void {
    if (list.index >= this.#fromPeer.index) this.#fromPeer = list;
  }

  /** The newer of the two lists. */
  current(): MemberList {
    return this.#isLogCurrent() ? this.#fromLog : this.#fromPeer;
  }

  memberOf(id: NodeId): KnownMember | null {
    return this.current().members.find((member) => member.id === id) ?? null;
  }

  /** The log index of the current list. */
  index(): Index {
    return this.current().index;
  }

  /** The index of the list if it includes this node, else 0. */
  ownIndex(): Index {
    return this.memberOf(this.#options.id) === null ? 0 : this.index();
  }

  /** Whether the list is committed. One from a peer always is, because peers send no others. */
  isCommitted(): boolean {
    if (!this.#isLogCurrent()) return true;
    return this.#fromLog.index <= this.#options.commitIndex();
  }

  /** Signs data with this node's member keys. */
  sign(data: Uint8Array): string {
    return signWith(this.#options.pairs(), data);
  }

  onUnknownPeer(): void {
    this.#options.onUnknownPeer();
  }

  /** Whether the local log's list is the one to use. It wins a tie, unless it is still empty, as on a joining node. */
  #isLogCurrent(): boolean {
    return this.#fromLog.members.length > 0 && this.#fromLog.index >= this.#fromPeer.index;
  }
}

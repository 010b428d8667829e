import {
  type ConfigurationAt,
  type Index,
  type Message,
  type NodeId,
  RaftError,
  type RaftTransport,
  type TransportEvents,
} from "../../../raft/mod.ts";
import {
  type HttpTransport,
  type KeyPair,
  type ListedMember,
  type MemberKeys,
  signWith,
} from "../../../raft/transport/mod.ts";

const NO_MEMBERS: MemberList = { index: 0, members: [] };

/** Counts of Raft's messages, which only grow. */
interface RaftMessageCounts {
  messagesReceived: number;
  heartbeatsSent: number;
  /** The number of terms in which this node started a vote or pre-vote. */
  electionsStarted: number;
  /** The last of these terms. */
  electionTerm: number;
}

const NO_TRAFFIC: Readonly<RaftMessageCounts> = {
  messagesReceived: 0,
  heartbeatsSent: 0,
  electionsStarted: 0,
  electionTerm: 0,
};

function countSent(traffic: RaftMessageCounts, { kind, term }: Message): void {
  if (kind === "heartbeat") traffic.heartbeatsSent += 1;
  const asks = kind === "pre_vote" || kind === "vote";
  if (!asks || traffic.electionTerm === term) return;
  traffic.electionTerm = term;
  traffic.electionsStarted += 1;
}

/** A transport that exists before the Raft node that uses it, and answers calls meanwhile. */
export interface PeerRelay {
  readonly transport: RaftTransport;
  /** Calls `listener` when a peer's process is found up or gone. */
  onPresence(listener: (peer: NodeId, present: boolean) => void): void;
  /** Attaches the HTTP transport, once the identity of the data directory is known. */
  attach(http: HttpTransport): Promise<void>;
  /** The attached HTTP transport. */
  http(): HttpTransport;
  /** Counts of Raft messages since the start. */
  readonly traffic: RaftMessageCounts;
  /**
   * Adopts a peer's member list. A node receives only over streams that it opens, so a node that just joined or was
   * down must know the leader before it can receive from it.
   */
  learnMembers(roster: MemberList): void;
  /** Calls a member at another address, until its address in the member list changes. */
  learnMove(member: KnownMember, address: string): void;
  /** Returns a member's new address while the member list still has the old one, otherwise null. */
  movedTo(id: NodeId): string | null;
  /**
   * Stops all Raft traffic permanently. A removed node must not vote for another former member that is unaware of its
   * own removal.
   */
  silence(): void;
}

/** The members that were found at another address than the member list has. */
type Moves = Map<NodeId, { readonly from: KnownMember; readonly to: string }>;

function dropOutdatedMoves(moves: Moves, { memberOf }: Membership): void {
  for (const [id, { from }] of moves) {
    const now = memberOf(id);
    if (now?.address !== from.address || now.incarnation !== from.incarnation) {
      moves.delete(id);
    }
  }
}

function addressesOf(
  { roster }: Membership,
  ownId: NodeId,
  moves: Moves,
): ReadonlyMap<NodeId, string> {
  const others = roster().members.filter(({ id }) => id !== ownId);
  return new Map(
    others.map(({ id, address }) => [id, moves.get(id)?.to ?? address]),
  );
}

interface RelayState {
  http: HttpTransport | null;
  events: TransportEvents | null;
  listener: (peer: NodeId, present: boolean) => void;
  isSilent: boolean;
}

function deliveryTo(
  state: RelayState,
  traffic: RaftMessageCounts,
): TransportEvents {
  return {
    message: (message) => {
      traffic.messagesReceived += 1;
      if (!state.isSilent) state.events?.message(message);
    },
    gone: (peer) => {
      state.events?.gone(peer);
      state.listener(peer, false);
    },
    present: (peer) => {
      state.events?.present(peer);
      state.listener(peer, true);
    },
  };
}

/**
 * Makes a relay without a transport.
 *
 * @param ownId This node's id.
 * @param membership The cluster membership.
 */
export function createPeerRelay(
  ownId: NodeId,
  membership: Membership,
): PeerRelay {
  const state: RelayState = {
    http: null,
    events: null,
    listener: () => {},
    isSilent: false,
  };
  const traffic = { ...NO_TRAFFIC };
  const moves: Moves = new Map();
  const callMembers = (): void => {
    dropOutdatedMoves(moves, membership);
    if (!state.isSilent) http().setPeers(addressesOf(membership, ownId, moves));
  };
  const http = (): HttpTransport => {
    if (state.http) return state.http;
    throw new RaftError("bad_call", "The transport is not attached yet");
  };
  return {
    http,
    traffic,
    onPresence(listener): void {
      state.listener = listener;
    },
    learnMembers(roster): void {
      membership.learn(roster);
      callMembers();
    },
    learnMove(from, to): void {
      moves.set(from.id, { from, to });
      callMembers();
    },
    movedTo: (id) => moves.get(id)?.to ?? null,
    silence(): void {
      state.isSilent = true;
      state.http?.setPeers(new Map());
    },
    async attach(real): Promise<void> {
      state.http = real;
      await real.start(deliveryTo(state, traffic));
    },
    transport: {
      start(events): Promise<void> {
        state.events = events;
        return Promise.resolve();
      },
      send: (message) => {
        if (state.isSilent) return;
        countSent(traffic, message);
        http().send(message);
      },
      setPeers(_peers, at): void {
        if (at !== undefined) membership.follow(at);
        callMembers();
      },
      probe: (peer) => http().probe(peer),
      async stop(): Promise<void> {
        state.events = null;
        await http().stop();
      },
    },
  };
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

/** Options of {@linkcode createMembership}. */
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

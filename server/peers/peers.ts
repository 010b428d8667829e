import { messageOf } from "../../base/mod.ts";
import type {
  CallHandler,
  CallingNode,
  HttpTransport,
} from "../../raft/http/mod.ts";
import {
  type Message,
  type NodeId,
  RaftError,
  type RaftServer,
  type RaftTransport,
  type TransportEvents,
} from "../../raft/mod.ts";
import {
  type CallEnd,
  createCallEnd,
  NO_END,
  Problem,
  requireTime,
} from "../request/mod.ts";
import type { FoundingAnswer, FoundingMember } from "./bootstrap_decision.ts";
import type { KnownMember, Membership, Roster } from "./membership.ts";
import {
  executeOrder,
  type JoinOrder,
  type Order,
} from "./membership_requests.ts";
import {
  answerRpc,
  decodeJson,
  encodeJson,
  type RpcAnswer,
  valueOf,
} from "./rpc.ts";

/** How long one call to a peer may take. */
const CALL_TIMEOUT_MS = 12_000;
/** The timeout of bootstrap and member list queries. */
const QUESTION_TIMEOUT_MS = 1000;
/** How long a request waits for a leader before it fails. */
const LEADER_WAIT_MS = 5000;

/** Counts of Raft's messages, which only grow. */
export interface Traffic {
  messagesReceived: number;
  heartbeatsSent: number;
  /** The number of terms in which this node started a vote or pre-vote. */
  electionsStarted: number;
  /** The last of these terms. */
  electionTerm: number;
}

function countSent(traffic: Traffic, { kind, term }: Message): void {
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
  readonly traffic: Traffic;
  /**
   * Adopts a peer's member list. A node receives only over streams that it opens, so a node that just joined or was
   * down must know the leader before it can receive from it.
   */
  hear(roster: Roster): void;
  /**
   * Stops all Raft traffic permanently. A removed node must not vote for another former member that is unaware of its
   * own removal.
   */
  silence(): void;
}

function addressesOf(
  { roster }: Membership,
  ownId: NodeId,
): ReadonlyMap<NodeId, string> {
  const others = roster().members.filter(({ id }) => id !== ownId);
  return new Map(others.map(({ id, address }) => [id, address]));
}

interface RelayState {
  http: HttpTransport | null;
  events: TransportEvents | null;
  listener: (peer: NodeId, present: boolean) => void;
  isSilent: boolean;
}

function deliveryTo(state: RelayState, traffic: Traffic): TransportEvents {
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
  const traffic: Traffic = {
    messagesReceived: 0,
    heartbeatsSent: 0,
    electionsStarted: 0,
    electionTerm: 0,
  };
  const callMembers = (): void => {
    if (!state.isSilent) http().setPeers(addressesOf(membership, ownId));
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
    hear(roster): void {
      membership.hear(roster);
      callMembers();
    },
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

/** The call that returns the member list. */
const MEMBERS = "members";
/** The call that rotates a member's key. */
const RENEW_KEY = "renew_key";
/** The call that lists the backends that wait for standbys. pgraft 0.1.0 has only `sync_wait`, for a single pid. */
const SYNC_WAITERS = "sync_waiters";
const SYNC_WAIT = "sync_wait";
const SYNC_WAIT_TIMEOUT_MS = 1000;
/** The maximum number of single-pid calls per query. The remaining pids count as waiting until the next query. */
const MAX_SYNC_WAIT_CALLS = 20;

/** The node's functions that serve calls from peers. */
export interface PeerService {
  readonly id: NodeId;
  http(): HttpTransport;
  founding(): FoundingAnswer;
  readonly membership: Membership;
  /** Null until the node runs as a member. */
  raft(): RaftServer | null;
  /** Rotates this node's key. */
  renewKey(end: CallEnd): Promise<void>;
  /** The local backends that wait for synchronous replication. */
  syncWaiters(): Promise<ReadonlySet<number>>;
}

/** A request for the leader on the wire. It is forwarded at most once. */
interface OrderCall extends Limited {
  readonly order: Order;
  readonly mayForward: boolean;
}

/** A call that may carry the client's deadline. Version 0.1.0 neither sends nor reads it. */
interface Limited {
  /** The time left to start the change. Clocks differ between nodes, so this is a duration. */
  readonly leftMs?: number;
}

function limitOf(end: CallEnd): Limited {
  const leftMs = end.leftMs();
  return leftMs === Infinity ? {} : { leftMs };
}

/** Times out by the client's deadline, so that the client learns in time that the outcome is unknown. */
function callTimeoutMs({ leftMs = Infinity }: Limited): number {
  return Math.min(CALL_TIMEOUT_MS, leftMs);
}

function endOf({ leftMs }: Limited): CallEnd {
  if (leftMs === undefined) return NO_END;
  const nowMs = (): number => performance.now();
  return createCallEnd({
    nowMs,
    endMs: nowMs() + leftMs,
    signal: null,
    id: null,
  });
}

/**
 * Creates the handler for calls from peers.
 *
 * @param service The node.
 */
export function createCallHandler(
  service: PeerService,
): CallHandler {
  return async (name, body, caller) =>
    encodeJson(await answerRpc(() => serve(service, name, body, caller)));
}

async function serve(
  service: PeerService,
  name: string,
  body: Uint8Array,
  caller: CallingNode,
): Promise<unknown> {
  if (name === "founding") return service.founding();
  // No validation: peers share a protocol version.
  if (name === "order") {
    return await takeOrder(service, decodeJson(body) as OrderCall, caller);
  }
  if (!caller.isMember) {
    const detail = `Node ${caller.id} is not a member: it may only ask to join`;
    throw new Problem("forbidden", detail);
  }
  switch (name) {
    case MEMBERS:
      return tellMembers(service.membership);
    case RENEW_KEY:
      return await service.renewKey(endOf(decodeJson(body) as Limited));
    case SYNC_WAITERS:
      return [...await service.syncWaiters()];
    case SYNC_WAIT:
      return (await service.syncWaiters()).has(Number(decodeJson(body)));
    default: {
      const detail = `There is no call "${name}"; run one version on all nodes`;
      throw new Problem("not_found", detail);
    }
  }
}

/** Returns only a committed member list: a returning member must not rely on one that may be rolled back. */
function tellMembers(membership: Membership): Roster {
  if (membership.isCommitted()) return membership.roster();
  throw new Problem("busy", "The members are being changed; ask again");
}

async function takeOrder(
  service: PeerService,
  call: OrderCall,
  caller: CallingNode,
): Promise<unknown> {
  const { order, mayForward } = call;
  const end = endOf(call);
  refuseForOthers(order, caller);
  const raft = service.raft();
  if (!raft) throw new Problem("no_quorum", "The node has not joined yet");
  const leads = raft.status().leaderId === service.id;
  if (leads || !mayForward) await executeOrder(raft, order, end);
  else await giveOrder(service.http(), raft, service.id, order, end);
  const { members } = raft.status().configuration;
  // Version 0.1.0 reads pairs of id and address.
  const isOld = order.kind !== "join" || order.key === undefined;
  if (isOld) return members.map(({ id, address }) => [id, address]);
  return tellMembers(service.membership);
}

/** A node that authenticated with the secret may request only its own join. A member may rotate only its own key. */
function refuseForOthers(order: Order, caller: CallingNode): void {
  const isOwn = order.kind === "join"
    ? order.id === caller.id && order.incarnation === caller.incarnation
    : order.kind === "rekey" && order.id === caller.id;
  const isAllowed = caller.isMember
    ? order.kind !== "rekey" || isOwn
    : order.kind === "join" && isOwn;
  if (isAllowed) return;
  const detail = `Node ${caller.id} may not ask for that: ${order.kind}`;
  throw new Problem("forbidden", detail);
}

/**
 * Queries a member's bootstrap state.
 *
 * @param http The peer transport.
 * @param peer The member.
 * @param signal Aborts the query.
 * @throws {OpeningRefusedError} If the member refuses the handshake.
 * @throws {Error} If there is no response.
 */
export async function askFounding(
  http: HttpTransport,
  peer: FoundingMember,
  signal: AbortSignal,
): Promise<FoundingAnswer> {
  const patience = { timeoutMs: QUESTION_TIMEOUT_MS, signal };
  const bytes = await http.call(peer, "founding", encodeJson({}), patience);
  return valueOf(decodeJson(bytes) as RpcAnswer) as FoundingAnswer;
}

/**
 * Executes a request on the leader, locally or by a call.
 *
 * @param http The peer transport.
 * @param raft This node.
 * @param ownId This node's id.
 * @param order The request.
 * @param end The deadline for starting the change.
 * @throws {Problem} If the request times out or is refused.
 */
export async function giveOrder(
  http: HttpTransport,
  raft: RaftServer,
  ownId: NodeId,
  order: Order,
  end: CallEnd,
): Promise<void> {
  let leaderId = await awaitLeader(raft, end);
  if (order.kind === "remove" && order.id === leaderId) {
    // Transfer leadership first: the others accept no message from a removed member.
    await giveOrder(http, raft, ownId, { kind: "transfer", target: 0 }, end);
    leaderId = await awaitLeader(raft, end, leaderId);
  }
  if (leaderId === ownId) return await executeOrder(raft, order, end);
  const member = raft.status().members.find(({ id }) => id === leaderId);
  if (!member) throw new Problem("no_quorum", "The leader is no member yet");
  const peer = { id: leaderId, address: member.address };
  await orderLeader(http, peer, { order, mayForward: false, ...limitOf(end) });
}

/** If the leader does not respond, it may or may not have executed the request. */
async function orderLeader(
  http: HttpTransport,
  peer: { readonly id: NodeId; readonly address: string },
  call: OrderCall,
): Promise<void> {
  try {
    await orderAt(http, peer, call);
  } catch (error) {
    if (error instanceof Problem) throw error;
    throw new Problem(
      "outcome_unknown",
      `Node ${peer.id}, the leader, did not answer: ${messageOf(error)}; ` +
        "look at /v1/nodes whether it happened",
      { cause: error },
    );
  }
}

/** Sends a join request to any member, which forwards it to the leader. Returns the member list. */
export async function askToJoin(
  http: HttpTransport,
  address: string,
  order: JoinOrder,
  signal: AbortSignal,
): Promise<Roster> {
  const call = { order, mayForward: true };
  const told = await orderAt(http, { id: null, address }, call, signal);
  if (!Array.isArray(told)) return told as Roster;
  // Version 0.1.0 returns pairs without keys. Each member's first message reveals its incarnation.
  const members = (told as [NodeId, string][]).map(([id, address]) => ({
    id,
    address,
    incarnation: 0,
  }));
  return { index: 0, members };
}

/** Fetches the member list from a member. */
export async function askMembers(
  http: HttpTransport,
  { id, address }: KnownMember,
  signal: AbortSignal,
): Promise<Roster> {
  const patience = { timeoutMs: QUESTION_TIMEOUT_MS, signal };
  const peer = { id, address };
  const bytes = await http.call(peer, MEMBERS, encodeJson({}), patience);
  return valueOf(decodeJson(bytes) as RpcAnswer) as Roster;
}

/** Queries which of these backends of a member wait for synchronous replication. */
export async function askSyncWaiters(
  http: HttpTransport,
  { id, address }: { readonly id: NodeId; readonly address: string },
  pids: readonly number[],
): Promise<ReadonlySet<number>> {
  const call = async (name: string, body: unknown): Promise<unknown> => {
    const bytes = await http.call({ id, address }, name, encodeJson(body), {
      timeoutMs: SYNC_WAIT_TIMEOUT_MS,
    });
    return valueOf(decodeJson(bytes) as RpcAnswer);
  };
  try {
    return new Set(await call(SYNC_WAITERS, {}) as number[]);
  } catch (error) {
    if (!(error instanceof Problem && error.code === "not_found")) throw error;
  }
  // Call sequentially, so that the old peer gets no burst of concurrent calls.
  const waiters = new Set(pids);
  for (const pid of pids.slice(0, MAX_SYNC_WAIT_CALLS)) {
    if (await call(SYNC_WAIT, pid) !== true) waiters.delete(pid);
  }
  return waiters;
}

/** Requests a key rotation from a member, within the deadline. */
export async function askForNewKey(
  http: HttpTransport,
  { id, address }: { readonly id: NodeId; readonly address: string },
  end: CallEnd,
): Promise<void> {
  const limit = limitOf(end);
  const bytes = await http.call(
    { id, address },
    RENEW_KEY,
    encodeJson(limit),
    { timeoutMs: callTimeoutMs(limit) },
  );
  valueOf(decodeJson(bytes) as RpcAnswer);
}

async function orderAt(
  http: HttpTransport,
  peer: { readonly id: NodeId | null; readonly address: string },
  call: OrderCall,
  signal?: AbortSignal,
): Promise<unknown> {
  const body = encodeJson(call);
  const bytes = await http.call(peer, "order", body, {
    timeoutMs: callTimeoutMs(call),
    ...(signal ? { signal } : {}),
  });
  return valueOf(decodeJson(bytes) as RpcAnswer);
}

/** Waits until this node knows a leader other than `formerId`, until the deadline at most. */
async function awaitLeader(
  raft: RaftServer,
  end: CallEnd,
  formerId = 0,
): Promise<NodeId> {
  const isKnown = (): boolean =>
    ![0, formerId].includes(raft.status().leaderId);
  requireTime(end);
  if (isKnown()) return raft.status().leaderId;
  const { promise, resolve } = Promise.withResolvers<void>();
  const timer = setTimeout(resolve, Math.min(LEADER_WAIT_MS, end.leftMs()));
  const forget = raft.onChange(() => {
    if (isKnown()) resolve();
  });
  await promise;
  clearTimeout(timer);
  forget();
  requireTime(end);
  if (isKnown()) return raft.status().leaderId;
  throw new Problem("no_quorum", "No leader is known; try again when there is");
}

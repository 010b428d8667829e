import { messageOf } from "../../base/mod.ts";
import type {
  CallHandler,
  CallingNode,
  HttpTransport,
} from "../../raft/http/mod.ts";
import type {
  Message,
  NodeId,
  RaftServer,
  RaftTransport,
  TransportEvents,
} from "../../raft/mod.ts";
import { RaftError } from "../../raft/mod.ts";
import {
  type CallEnd,
  createCallEnd,
  NO_END,
  Problem,
  requireTime,
} from "../http/mod.ts";
import type { FoundingAnswer, FoundingMember } from "./decision.ts";
import type { KnownMember, Membership, Roster } from "./membership.ts";
import { executeOrder, type JoinOrder, type Order } from "./orders.ts";
import {
  answerRpc,
  decodeJson,
  encodeJson,
  type RpcAnswer,
  valueOf,
} from "./rpc.ts";

/** How long one call to a peer may take. */
const CALL_TIMEOUT_MS = 12_000;
/** How long a question about the founding may take. */
const QUESTION_TIMEOUT_MS = 1000;
/** How long a leader is waited for before an order fails. */
const LEADER_WAIT_MS = 5000;

/** Counts of Raft's messages, which only grow. */
export interface Traffic {
  messagesReceived: number;
  heartbeatsSent: number;
  /** Terms in which this node has asked for votes, or asked whether it would get them. */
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
  /** Calls `listener` when a peer's process is found gone, or there. */
  onPresence(listener: (peer: NodeId, present: boolean) => void): void;
  /** Takes the real one, once the identity of the data directory is known. */
  attach(http: HttpTransport): Promise<void>;
  /** The real one. */
  http(): HttpTransport;
  /** What Raft's messages through here came to, since the start. */
  readonly traffic: Traffic;
  /**
   * Takes what a member has told of the others: a node receives only what it opens streams for, so one that was let
   * in, or that was away, must know the leader before it can hear from it.
   */
  hear(roster: Roster): void;
  /**
   * Ends Raft's exchange with the others for good: a removed node must give no vote to a former member that does not
   * know of its own removal.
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
 * @param membership Who the members are.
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

/** The call that asks who the members are. */
const MEMBERS = "members";
/** The call that has a member take a new key. */
const RENEW_KEY = "renew_key";
/** The call that asks which processes wait for standbys; pgraft 0.1.0 asks, and knows, only about one of them. */
const SYNC_WAITERS = "sync_waiters";
const SYNC_WAIT = "sync_wait";
const SYNC_WAIT_TIMEOUT_MS = 1000;
/** So many processes are asked about at once where each takes a call; the others count as waiting until later. */
const MAX_SYNC_WAIT_CALLS = 20;

/** What a node answers its peers beside messages. */
export interface PeerService {
  readonly id: NodeId;
  http(): HttpTransport;
  founding(): FoundingAnswer;
  readonly membership: Membership;
  /** Null before the node takes part. */
  raft(): RaftServer | null;
  /** Has the members know this node by a new key. */
  renewKey(end: CallEnd): Promise<void>;
  /** Which processes of this node's PostgreSQL wait for standbys to hold their commits. */
  syncWaiters(): Promise<ReadonlySet<number>>;
}

/** An order on its way; it is handed on once at most. */
interface OrderCall extends Limited {
  readonly order: Order;
  readonly mayForward: boolean;
}

/** What a caller outside may have given an end; a node of version 0.1.0 neither says nor reads it. */
interface Limited {
  /** How long it may take until it begins: clocks differ, so it is no time of day. */
  readonly leftMs?: number;
}

function limitOf(end: CallEnd): Limited {
  const leftMs = end.leftMs();
  return leftMs === Infinity ? {} : { leftMs };
}

/** Whoever waits is told in time that nobody knows. */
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
 * Makes what answers peers' calls.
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
  // Peers share a version: what they send by that name is an order.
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

/** A member that was away must never go by a configuration that may not last. */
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

/** Who is let in by the secret asks for itself and for nothing else; a key is changed by whom it belongs to. */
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
 * Asks a member about the founding.
 *
 * @param http How peers are called.
 * @param peer Whom.
 * @param signal Ends the question.
 * @throws {OpeningRefusedError} When it would not talk to this node.
 * @throws {Error} When nothing comes.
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
 * Has the leader carry out an order: here, or by a call to it.
 *
 * @param http How peers are called.
 * @param raft This node.
 * @param ownId Its id.
 * @param order What to do.
 * @param end Until when it may begin.
 * @throws {Problem} When no leader does it in time, or it is refused.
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
    // The others hear nothing from a former member, so it could not hand over afterwards.
    await giveOrder(http, raft, ownId, { kind: "transfer", target: 0 }, end);
    leaderId = await awaitLeader(raft, end, leaderId);
  }
  if (leaderId === ownId) return await executeOrder(raft, order, end);
  const member = raft.status().members.find(({ id }) => id === leaderId);
  if (!member) throw new Problem("no_quorum", "The leader is no member yet");
  const peer = { id: leaderId, address: member.address };
  await orderLeader(http, peer, { order, mayForward: false, ...limitOf(end) });
}

/** The leader may be gone; whether it has carried the order out before, nobody knows. */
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

/** Asks any member for a place in the cluster; it hands that on to the leader. Returns who the members are. */
export async function askToJoin(
  http: HttpTransport,
  address: string,
  order: JoinOrder,
  signal: AbortSignal,
): Promise<Roster> {
  const call = { order, mayForward: true };
  const told = await orderAt(http, { id: null, address }, call, signal);
  if (!Array.isArray(told)) return told as Roster;
  // So does version 0.1.0, whose members have no keys; their incarnations are known by the first message.
  const members = (told as [NodeId, string][]).map(([id, address]) => ({
    id,
    address,
    incarnation: 0,
  }));
  return { index: 0, members };
}

/** Asks a member who the members are. */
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

/** Asks a member which of these processes of its PostgreSQL wait for standbys to hold their commits. */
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
  // One after the other, so that it answers no more of them at once than of anything else.
  const waiters = new Set(pids);
  for (const pid of pids.slice(0, MAX_SYNC_WAIT_CALLS)) {
    if (await call(SYNC_WAIT, pid) !== true) waiters.delete(pid);
  }
  return waiters;
}

/** Has a member take a new key, if the call has not ended by then. */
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

/** Waits until this node knows a leader, and another than the former one; not beyond the call's end. */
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

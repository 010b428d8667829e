import { messageOf, systemClock, waitForChange } from "../../base/mod.ts";
import type {
  MemberStatus,
  NodeId,
  RaftServer,
  RaftStatus,
} from "../../raft/mod.ts";
import {
  type CallHandler,
  type CallingNode,
  type HttpTransport,
  isPublicKey,
} from "../../raft/transport/mod.ts";
import type { LeaderOperation } from "../context.ts";
import type { MemberAnswers } from "../health/questions.ts";
import {
  type CallDeadline,
  createCallDeadline,
  NO_CALL_DEADLINE,
  Problem,
  requireTimeLeft,
} from "../platform/http/problem.ts";
import {
  answerPeer,
  decodeJson,
  encodeJson,
  INSPECT_CALL,
  type PeerQuestion,
  type RpcResponse,
  runRpcHandler,
  unwrapRpcResponse,
} from "../platform/peers/calls.ts";
import type {
  KnownMember,
  MemberList,
  Membership,
} from "../platform/peers/relay.ts";
import type { MemberTable } from "../platform/state/members.ts";
import type { BootstrapPeer, BootstrapResponse } from "./bootstrap_decision.ts";
import {
  addressObjection,
  newcomerObjection,
  type NodeIntroduction,
} from "./join_token.ts";

/** How long one call to a peer may take. */
const CALL_TIMEOUT_MS = 12_000;
/** The timeout of bootstrap and member list queries. */
const QUERY_TIMEOUT_MS = 1000;
/** How long a request waits for a leader before it fails. */
const LEADER_WAIT_MS = 5000;

/** The call that returns the member list. */
const MEMBERS = "members";
/** The call that rotates a member's key. */
const RENEW_KEY = "renew_key";
/** The call that lists the backends that wait for standbys. */
const SYNC_WAITERS = "sync_waiters";
const SYNC_WAIT_TIMEOUT_MS = 1000;
/** How long a change of members or leadership may take. */
const MEMBERSHIP_TIMEOUT_MS = 10_000;

/** The node's functions that serve calls from peers. */
interface PeerService {
  readonly id: NodeId;
  http(): HttpTransport;
  founding(): BootstrapResponse;
  memberTable(): MemberTable;
  readonly membership: Membership;
  /** Null until the node runs as a member. */
  raft(): RaftServer | null;
  /** Rotates this node's key. */
  renewKey(end: CallDeadline): Promise<void>;
  /** The local backends that wait for synchronous replication. */
  syncWaiters(): Promise<ReadonlySet<number>>;
  /** Answers operators' questions; null while the node starts. */
  answers(): MemberAnswers | null;
}

/** A request for the leader on the wire. It is forwarded at most once. */
interface MembershipCall extends WithDeadline, NodeIntroduction {
  readonly order: MembershipRequest;
  readonly mayForward: boolean;
}

/** A call that may carry the client's deadline. */
interface WithDeadline {
  /** The time left to start the change. Clocks differ between nodes, so this is a duration. */
  readonly leftMs?: number;
}

function limitOf(end: CallDeadline): WithDeadline {
  const leftMs = end.remainingMs();
  return leftMs === Infinity ? {} : { leftMs };
}

/** Times out by the client's deadline, so that the client learns in time that the outcome is unknown. */
function callTimeoutMs({ leftMs = Infinity }: WithDeadline): number {
  return Math.min(CALL_TIMEOUT_MS, leftMs);
}

function endOf({ leftMs }: WithDeadline): CallDeadline {
  if (leftMs === undefined) return NO_CALL_DEADLINE;
  const nowMs = (): number => performance.now();
  return createCallDeadline({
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
    encodeJson(await runRpcHandler(() => serve(service, name, body, caller)));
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
    return await handleMembershipCall(
      service,
      decodeJson(body) as MembershipCall,
      caller,
    );
  }
  if (!caller.isMember) {
    const detail = `Node ${caller.id} is not a member: it may only ask to join`;
    throw new Problem("forbidden", detail);
  }
  switch (name) {
    case MEMBERS:
      return committedMembers(service.membership);
    case RENEW_KEY:
      return await service.renewKey(endOf(decodeJson(body) as WithDeadline));
    case INSPECT_CALL:
      return await answerPeer(
        service.answers(),
        decodeJson(body) as PeerQuestion,
      );
    case SYNC_WAITERS:
      return [...await service.syncWaiters()];
    default: {
      const detail = `There is no call "${name}"`;
      throw new Problem("not_found", detail);
    }
  }
}

/** Returns only a committed member list: a returning member must not rely on one that may be rolled back. */
function committedMembers(membership: Membership): MemberList {
  if (membership.isCommitted()) return membership.roster();
  throw new Problem("busy", "The members are being changed; ask again");
}

async function handleMembershipCall(
  service: PeerService,
  call: MembershipCall,
  caller: CallingNode,
): Promise<unknown> {
  const { order, mayForward } = call;
  const end = endOf(call);
  authorizeRequest(order, caller);
  const raft = service.raft();
  if (!raft) throw new Problem("no_quorum", "The node has not joined yet");
  refuseNewcomer(service, raft, call);
  const leads = raft.status().leaderId === service.id;
  if (leads || !mayForward) await executeMembershipRequest(raft, order, end);
  else await executeOnLeader(service.http(), raft, service.id, order, end);
  return order.kind === "join" ? committedMembers(service.membership) : null;
}

function refuseNewcomer(
  service: PeerService,
  raft: RaftServer,
  call: MembershipCall,
): void {
  const { order } = call;
  if (order.kind !== "join") return;
  const { members } = raft.status();
  const former = members.find(({ id }) => id === order.id);
  if (former?.incarnation === order.incarnation) return;
  const objection = newcomerObjection(call, {
    id: service.id,
    table: service.memberTable(),
    others: members.filter((member) => member !== former),
  });
  if (objection !== null) throw new Problem("conflict", objection);
}

/** A node that authenticated with the secret may request only its own join. A member may rotate only its own key. */
function authorizeRequest(order: MembershipRequest, caller: CallingNode): void {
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
 * @throws {HandshakeRefusedError} If the member refuses the handshake.
 * @throws {Error} If there is no response.
 */
export async function queryBootstrapState(
  http: HttpTransport,
  peer: BootstrapPeer,
  signal: AbortSignal,
): Promise<BootstrapResponse> {
  const options = { timeoutMs: QUERY_TIMEOUT_MS, signal };
  const bytes = await http.call(peer, "founding", encodeJson({}), options);
  return unwrapRpcResponse(
    decodeJson(bytes) as RpcResponse,
  ) as BootstrapResponse;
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
export async function executeOnLeader(
  http: HttpTransport,
  raft: RaftServer,
  ownId: NodeId,
  order: MembershipRequest,
  end: CallDeadline,
): Promise<void> {
  let leaderId = await awaitLeader(raft, end);
  if (order.kind === "remove" && order.id === leaderId) {
    // Transfer leadership first: the others accept no message from a removed member.
    await executeOnLeader(
      http,
      raft,
      ownId,
      { kind: "transfer", target: 0 },
      end,
    );
    leaderId = await awaitLeader(raft, end, leaderId);
    // A new leader changes no members until it has committed an entry, and a read waits for just that.
    await raft.read(() => {}, {
      timeoutMs: Math.min(LEADER_WAIT_MS, end.remainingMs()),
    });
  }
  if (leaderId === ownId) {
    return await executeMembershipRequest(raft, order, end);
  }
  const member = raft.status().members.find(({ id }) => id === leaderId);
  if (!member) throw new Problem("no_quorum", "The leader is no member yet");
  const peer = { id: leaderId, address: member.address };
  await forwardToLeader(http, peer, {
    order,
    mayForward: false,
    ...limitOf(end),
  });
}

/** If the leader does not respond, it may or may not have executed the request. */
async function forwardToLeader(
  http: HttpTransport,
  peer: { readonly id: NodeId; readonly address: string },
  call: MembershipCall,
): Promise<void> {
  try {
    await sendMembershipCall(http, peer, call);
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
export async function requestJoin(
  http: HttpTransport,
  address: string,
  order: JoinRequest,
  signal: AbortSignal,
  introduction: NodeIntroduction = {},
): Promise<MemberList> {
  const call = { ...introduction, order, mayForward: true };
  const response = await sendMembershipCall(
    http,
    { id: null, address },
    call,
    signal,
  );
  return response as MemberList;
}

/** Fetches the member list from a member. */
export async function queryMemberList(
  http: HttpTransport,
  { id, address }: KnownMember,
  signal: AbortSignal,
): Promise<MemberList> {
  const options = { timeoutMs: QUERY_TIMEOUT_MS, signal };
  const peer = { id, address };
  const bytes = await http.call(peer, MEMBERS, encodeJson({}), options);
  return unwrapRpcResponse(decodeJson(bytes) as RpcResponse) as MemberList;
}

/** Queries which backends of a member wait for synchronous replication. */
export async function queryPeerSyncWaiters(
  http: HttpTransport,
  { id, address }: { readonly id: NodeId; readonly address: string },
): Promise<ReadonlySet<number>> {
  const bytes = await http.call({ id, address }, SYNC_WAITERS, encodeJson({}), {
    timeoutMs: SYNC_WAIT_TIMEOUT_MS,
  });
  return new Set(
    unwrapRpcResponse(decodeJson(bytes) as RpcResponse) as number[],
  );
}

/** Requests a key rotation from a member, within the deadline. */
export async function requestKeyRotation(
  http: HttpTransport,
  { id, address }: { readonly id: NodeId; readonly address: string },
  end: CallDeadline,
): Promise<void> {
  const limit = limitOf(end);
  const bytes = await http.call(
    { id, address },
    RENEW_KEY,
    encodeJson(limit),
    { timeoutMs: callTimeoutMs(limit) },
  );
  unwrapRpcResponse(decodeJson(bytes) as RpcResponse);
}

async function sendMembershipCall(
  http: HttpTransport,
  peer: { readonly id: NodeId | null; readonly address: string },
  call: MembershipCall,
  signal?: AbortSignal,
): Promise<unknown> {
  const body = encodeJson(call);
  const bytes = await http.call(peer, "order", body, {
    timeoutMs: callTimeoutMs(call),
    ...(signal ? { signal } : {}),
  });
  return unwrapRpcResponse(decodeJson(bytes) as RpcResponse);
}

/** Waits until this node knows a leader other than `formerId`, until the deadline at most. */
async function awaitLeader(
  raft: RaftServer,
  end: CallDeadline,
  formerId = 0,
): Promise<NodeId> {
  const isKnown = (): boolean =>
    ![0, formerId].includes(raft.status().leaderId);
  requireTimeLeft(end);
  if (isKnown()) return raft.status().leaderId;
  await waitForChange(raft.onChange, isKnown, {
    clock: systemClock(),
    timeoutMs: Math.min(LEADER_WAIT_MS, end.remainingMs()),
  });
  requireTimeLeft(end);
  if (isKnown()) return raft.status().leaderId;
  throw new Problem("no_quorum", "No leader is known; try again when there is");
}

/** A node's request to join the cluster. */
interface JoinRequest {
  readonly kind: "join";
  readonly id: number;
  readonly incarnation: number;
  readonly address: string;
  /** Its public key. */
  readonly key: string;
}

/** A member's request to replace its public key. */
interface RekeyRequest {
  readonly kind: "rekey";
  readonly id: number;
  readonly key: string;
}

/** A request that only the leader executes. */
export type MembershipRequest = LeaderOperation | JoinRequest | RekeyRequest;

/**
 * Executes a request on the leader.
 *
 * @param raft This node, which must be the leader.
 * @param request The request.
 * @param end The deadline for starting the change and for learning its outcome.
 * @throws {RaftError} If this node is not the leader, or the change is refused.
 */
export async function executeMembershipRequest(
  raft: RaftServer,
  request: MembershipRequest,
  end: CallDeadline,
): Promise<void> {
  requireTimeLeft(end);
  const timeoutMs = Math.min(MEMBERSHIP_TIMEOUT_MS, end.remainingMs());
  validateRequest(raft, request);
  switch (request.kind) {
    case "transfer":
      // Use the full timeout. The leader aborts a transfer sooner, and only then is it certain to stay leader.
      return await raft.transferLeadership(request.target, {
        timeoutMs: MEMBERSHIP_TIMEOUT_MS,
      });
    case "remove": {
      const { id, force } = request;
      return await raft.removeMember(id, { force, timeoutMs });
    }
    case "promote":
      return await raft.promoteMember(request.id, "voter", { timeoutMs });
    case "add": {
      const { kind: _, expectedIndex, ...member } = request;
      return await raft.addMember(member, {
        timeoutMs,
        ...(expectedIndex === null ? {} : { expectedIndex }),
      });
    }
    case "join":
      return await addJoiningNode(raft, request);
    case "rekey":
      return await raft.rekeyMember(request.id, request.key, { timeoutMs });
  }
}

/**
 * Validates a request. A committed invalid address would stop every member when it opens a stream to it.
 */
function validateRequest(raft: RaftServer, request: MembershipRequest): void {
  const { members, role } = raft.status();
  switch (request.kind) {
    case "add":
    case "join": {
      const objection = addressObjection(request.address);
      if (objection !== null) throw new Problem("bad_request", objection);
      return requirePublicKey(request);
    }
    case "remove":
    case "promote":
      // A follower may not know the member yet.
      if (role !== "leader" || members.some(({ id }) => id === request.id)) {
        return;
      }
      throw new Problem(
        "not_found",
        `Node ${request.id} is no member of the cluster`,
      );
    case "rekey":
      return requirePublicKey(request);
    case "transfer":
      return;
  }
}

/** A member without a key would count for the majority, and could never be heard. */
function requirePublicKey({ id, key }: Pick<JoinRequest, "id" | "key">): void {
  if (isPublicKey(key)) return;
  throw new Problem(
    "bad_request",
    `Node ${id} gave no valid public key: check its member_keys.json`,
  );
}

/** Adds a joining node. A node that lost its disk replaces its former incarnation, unless that is still alive. */
async function addJoiningNode(
  raft: RaftServer,
  request: JoinRequest,
): Promise<void> {
  const timeoutMs = MEMBERSHIP_TIMEOUT_MS;
  const status = raft.status();
  const former = status.members.find(({ id }) => id === request.id);
  if (former?.incarnation === request.incarnation) {
    if (former.address === request.address) return;
    return await raft.moveMember(request.id, request.address, { timeoutMs });
  }
  const { kind: _, ...member } = request;
  if (former) {
    refuseDuplicateId(status, former, request);
    await raft.removeMember(request.id, { timeoutMs });
  }
  await raft.addMember(member, { timeoutMs });
}

function refuseDuplicateId(
  status: RaftStatus,
  former: MemberStatus,
  request: JoinRequest,
): void {
  if (status.role !== "leader" || former.active !== true) return;
  throw new Problem(
    "conflict",
    `Node ${request.id} at ${former.address} is alive with another data directory; ` +
      `stop it, or give the node at ${request.address} another id`,
  );
}

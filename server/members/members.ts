/**
 * Adds, removes and replaces members.
 *
 * Raft only changes its configuration. This module does what must surround that: it checks new nodes, takes a leaving
 * node out of the sync rule first, invalidates the secret that it knows, and forwards requests to the leader.
 *
 * @module
 */
import { messageOf, present } from "../../base/mod.ts";
import { type MemberStatus, type NodeId, RaftError, type RaftErrorCode } from "../../raft/mod.ts";
import type { CallingNode } from "../../raft/transport/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { checkRemoval, removeFromSyncRules } from "../operations/node.ts";
import { namedPlace } from "../platform/config/place.ts";
import {
  type CallDeadline,
  createCallDeadline,
  NO_CALL_DEADLINE,
  requireTimeLeft,
} from "../platform/http/call_deadline.ts";
import { Problem, type ProblemCode, refuseIf } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { MemberList } from "../platform/peers/known_members.ts";
import type { RemoteCall } from "../platform/peers/peers.ts";
import { joiningRole, whyMisplaced } from "../status/failure_domains.ts";
import {
  checkIntroduction,
  checkNodeLevel,
  checkRaftAddress,
  introduce,
  type NodeIntroduction,
} from "./admission_checks.ts";
import type { BootstrapPeer, BootstrapResponse } from "./bootstrap.ts";
import { ClusterSecret } from "./credentials/cluster_secret.ts";
import { recordDeparture, UNLISTED_MEMBER } from "./credentials/secret_state.ts";
import {
  authorizeRequest,
  executeMembershipRequest,
  type JoinRequest,
  type LeaderOperation,
  type MembershipRequest,
} from "./leader_requests.ts";
import { serveRecoveryReport } from "./recovery_report.ts";
import { beginReplacement, setReplaced } from "./replacement.ts";

export const ADD_NODE_HINT =
  "To add a node, run pgraft ctl token join here, and pgraft init --join TOKEN on the new host";

/** How long one call to a peer may take. */
const CALL_TIMEOUT_MS = 12_000;

/** The timeout of bootstrap and member list queries. */
const QUERY_TIMEOUT_MS = 1000;

/** How long a request waits for a leader before it fails. */
const LEADER_WAIT_MS = 5000;

/** As the target of a transfer, lets the leader choose its successor. */
const ANY_MEMBER = 0;

/** Raft's leader ID while no leader is known. */
const NO_LEADER = 0;

/** The errors after which a step is known to have changed nothing. */
const REFUSALS: ReadonlySet<ProblemCode | RaftErrorCode> = new Set([
  "conflict",
  "not_found",
  "membership",
  "not_leader",
  "no_quorum",
  "busy",
]);

/** A call that may carry the client's deadline. */
interface WithDeadline {
  /** The time left to start the change. Clocks differ between nodes, so this is a duration. */
  readonly leftMs?: number;
}

/** A request for the leader on the wire. It is forwarded at most once. */
interface MembershipCall extends WithDeadline, NodeIntroduction {
  readonly request: MembershipRequest;
  readonly mayForward: boolean;
}

type NewMember = BootstrapPeer & Partial<Extract<LeaderOperation, { kind: "add" }>>;

/** Serves membership requests from operators and from joining nodes. */
export class Members {
  readonly node: LocalNode;
  readonly secret: ClusterSecret;
  /** This node's response to bootstrap queries. Only `Bootstrapper` writes it. */
  bootstrapState: BootstrapResponse = { incarnation: 0, key: "", bootstrapId: "", bootstrapped: null };
  readonly #queryBootstrap: RemoteCall<null, BootstrapResponse>;
  readonly #request: RemoteCall<MembershipCall, MemberList | null>;

  constructor(readonly ha: Ha) {
    const { node } = ha;
    this.node = node;
    this.secret = new ClusterSecret(node);
    const { peers } = node;
    this.#queryBootstrap = peers.define("bootstrap", (_input: null) => this.#bootstrapResponse(), {
      allowsNonMembers: true,
    });
    this.#request = peers.define("membership", (call: MembershipCall, caller) => this.#serveRequest(call, caller), {
      allowsNonMembers: true,
    });
    serveRecoveryReport(ha);
  }

  /** Reads the node's secret, and opens the peer port. */
  async listen(): Promise<void> {
    const { peers, incarnation, credentials } = this.node;
    await this.secret.load();
    await peers.listen(
      incarnation,
      () => new TextEncoder().encode(this.secret.accepted()),
      credentials.certificates.peers,
    );
  }

  #bootstrapResponse(): BootstrapResponse {
    const { name, config, hasJoined } = this.node;
    const response = { ...this.bootstrapState, ...introduce(name), place: namedPlace(config) };
    // A member that joined later knows no initial members. The empty list still says that the cluster exists, which
    // keeps wiped nodes from bootstrapping a second one (R34).
    if (hasJoined) response.bootstrapped ??= [];
    return response;
  }

  /** @throws {HandshakeRefusedError} If the peer refuses this node. Any other error means that it did not respond. */
  queryBootstrap(peer: BootstrapPeer): Promise<BootstrapResponse> {
    return this.#queryBootstrap(peer, null, { timeoutMs: QUERY_TIMEOUT_MS, signal: this.node.signal });
  }

  /** Sends this node's request to join to any member, which forwards it to the leader. Returns the member list. */
  async requestJoin(address: string, introduction: NodeIntroduction = {}): Promise<MemberList> {
    const call = { ...introduction, request: this.joinRequest(), mayForward: true };
    const list = await this.#request({ id: null, address }, call, {
      timeoutMs: CALL_TIMEOUT_MS,
      signal: this.node.signal,
    });
    return present(list, "the members");
  }

  /** Describes this node as the Raft configuration will list it. */
  joinRequest(): JoinRequest {
    const { id, incarnation, raftAddress: address, peers, config } = this.node;
    const place = namedPlace(config);
    return { kind: "join", id, incarnation, address, key: peers.publicKey, place };
  }

  /** Executes an operator's request, unless its client has cancelled it. */
  async change(request: LeaderOperation, deadline: CallDeadline): Promise<void> {
    this.node.requireMember();
    await this.node.internal.beginCall(deadline);
    await this.executeOnLeader(request, deadline);
  }

  /** Adds a running node. `refusal` builds the error for one that cannot be reached. */
  async add(
    { id, address, role = "voter", expectedIndex = null }: NewMember,
    deadline: CallDeadline,
    refusal?: (why: string) => Error,
  ): Promise<void> {
    const blocker = checkRaftAddress(address);
    if (blocker !== null) throw refusal?.(blocker) ?? new Problem("bad_request", blocker);
    const { incarnation, key, place, levels } = await this.queryBootstrap({ id, address }).catch((error) => {
      const why = `Could not connect to node ${id} at ${address}: ${messageOf(error)}`;
      throw refusal?.(why) ?? new Problem("conflict", `${why}. ${ADD_NODE_HINT}`);
    });
    refuseIf(checkNodeLevel(levels, this.node.machine) ?? whyMisplaced(this.ha, id, place));
    // Only nodes in the primary's site vote, so a node elsewhere becomes a learner.
    if (role === "voter") role = joiningRole(this.ha, id, place);
    await this.change({ kind: "add", id, incarnation, key, address, role, expectedIndex }, deadline);
  }

  /** Removes a member permanently. A removal that is refused leaves the member and the secret as they were. */
  async remove(id: number, deadline: CallDeadline, { force = false } = {}): Promise<void> {
    const ha = this.ha.forCall({ deadline });
    await ha.confirm().catch((cause) => {
      throw new Problem(
        "no_quorum",
        "Timed out waiting for a Raft leader to confirm the membership; nothing was changed",
        { cause },
      );
    });
    checkRemoval(ha, id, { force });
    try {
      // Remove the member from the sync rule and drop its walsender and slot before it leaves Raft. Otherwise it
      // could still confirm commits, although a failover would no longer consult it (R18).
      if (!force) await removeFromSyncRules(ha, id);
      // An interrupted replacement has already removed the member from Raft.
      const member = this.node.status().members.find((candidate) => candidate.id === id);
      // Record that a departing node knows the secret. This needs no undoing if the member stays.
      await recordDeparture(this.node.internal, member ?? UNLISTED_MEMBER, "removal", deadline);
      if (member) await this.change({ kind: "remove", id, force }, deadline);
    } catch (error) {
      // Undo the first step only if the member is certain to be still there.
      if (isRefusal(error) && ha.state().members.get(id)?.leaving) await this.ha.propose({ type: "stay", id });
      throw error;
    }
    await setReplaced(this.node, id, { isReplaced: false });
  }

  /**
   * Executes a request on the leader, here or by a call.
   *
   * @throws {Problem} If the request times out or is refused.
   */
  async executeOnLeader(request: MembershipRequest, deadline: CallDeadline): Promise<void> {
    const { raft, id: ownId } = this.node;
    let leaderId = await this.#awaitLeader(deadline);
    if (request.kind === "remove" && request.id === leaderId) {
      // Transfer leadership first: the others accept no message from a removed member.
      await this.executeOnLeader({ kind: "transfer", target: ANY_MEMBER }, deadline);
      leaderId = await this.#awaitLeader(deadline, leaderId);
    }
    if (leaderId === ownId) return await executeMembershipRequest(raft, request, deadline);

    const leader = raft.status().members.find(({ id }) => id === leaderId);
    if (!leader) throw new Problem("no_quorum", "The Raft leader is not in this node's member list yet");
    const call = { request, mayForward: false, ...encodeDeadline(deadline) };

    // The client must learn by its deadline that the outcome is unknown.
    const timeoutMs = Math.min(CALL_TIMEOUT_MS, deadline.remainingMs());
    await this.#request(leader, call, { timeoutMs }).catch((error) => {
      if (error instanceof Problem) throw error;
      throw new Problem(
        "outcome_unknown",
        `The Raft leader ${this.node.nameOf(leaderId)} did not respond: ${messageOf(error)}. ` +
          "Check /v1/nodes to see whether the change was applied",
        { cause: error },
      );
    });
  }

  /** Serves a peer's request: executes it on the leader, or forwards it there. A joining node gets the member list. */
  async #serveRequest(call: MembershipCall, caller: CallingNode): Promise<MemberList | null> {
    const { node } = this;
    const { mayForward } = call;
    const request = call.request.kind === "join"
      ? { ...call.request, role: joiningRole(this.ha, call.request.id, call.request.place) }
      : call.request;
    authorizeRequest(request, caller);
    if (!node.hasJoined) throw new Problem("no_quorum", "The node has not joined the cluster yet");

    // A non-member has authenticated with the secret that this node knew, which may have been rotated since.
    const acceptedSecret = this.secret.accepted();
    if (!caller.isMember) {
      const currentSecret = await node.verifyCredential(() => this.secret.accepted());
      if (currentSecret !== acceptedSecret) {
        throw new Problem("no_quorum", "The cluster secret has changed. Try again");
      }
    }

    const { members, leaderId } = node.raft.status();
    if (request.kind === "join") await this.#prepareJoin(request, call, members);

    // Forwarding twice could loop. If this node has lost the leadership, Raft rejects the request instead.
    const mustExecuteHere = leaderId === node.id || !mayForward;
    if (mustExecuteHere) await executeMembershipRequest(node.raft, request, decodeDeadline(call));
    else await this.executeOnLeader(request, decodeDeadline(call));
    return request.kind === "join" ? node.peers.committedMembers() : null;
  }

  /** Checks a node that is not a member yet. If it has a member's ID, prepares to replace that member. */
  async #prepareJoin(
    request: JoinRequest,
    introduction: NodeIntroduction,
    members: readonly MemberStatus[],
  ): Promise<void> {
    const { id, machine } = this.node;
    const former = members.find((member) => member.id === request.id);
    // An existing member is repeating its request or reporting a new address, and needs no checks.
    if (former?.incarnation === request.incarnation) return;

    const others = members.filter((member) => member !== former);
    refuseIf(checkIntroduction(introduction, { id, machine, others }));
    refuseIf(whyMisplaced(this.ha, request.id, request.place));
    if (former) await beginReplacement(this.ha, former, request.address);
  }

  /** Waits until this node knows a leader other than `formerId`, until the deadline at most. */
  async #awaitLeader(deadline: CallDeadline, formerId: NodeId = NO_LEADER): Promise<NodeId> {
    const { node } = this;
    const isKnown = (): boolean => {
      const { leaderId } = node.raft.leadership();
      return leaderId !== NO_LEADER && leaderId !== formerId;
    };
    requireTimeLeft(deadline);
    await node.waitFor(isKnown, Math.min(LEADER_WAIT_MS, deadline.remainingMs()));
    requireTimeLeft(deadline);
    if (isKnown()) return node.raft.leadership().leaderId;
    throw new Problem("no_quorum", "No Raft leader is known. Try again after a leader is elected");
  }
}

function isRefusal(error: unknown): boolean {
  return (error instanceof Problem || error instanceof RaftError) && REFUSALS.has(error.code);
}

function encodeDeadline(deadline: CallDeadline): WithDeadline {
  const leftMs = deadline.remainingMs();
  return leftMs === Infinity ? {} : { leftMs };
}

function decodeDeadline({ leftMs }: WithDeadline): CallDeadline {
  if (leftMs === undefined) return NO_CALL_DEADLINE;
  const nowMs = (): number => performance.now();
  return createCallDeadline({ nowMs, endMs: nowMs() + leftMs, signal: null, id: null });
}

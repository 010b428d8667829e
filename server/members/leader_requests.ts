/**
 * Validates and executes membership requests on the Raft leader. Any node accepts such a request, and members.ts
 * forwards it here.
 *
 * @module
 */
import { destroy, type Expendable } from "../../base/mod.ts";
import type { Locality } from "../../pg/cluster/mod.ts";
import type { RaftServer } from "../../raft/mod.ts";
import { type CallingNode, isPublicKey } from "../../raft/transport/mod.ts";
import { type CallDeadline, requireTimeLeft } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import { checkRaftAddress } from "./admission_checks.ts";
import type { InitialMember } from "./bootstrap.ts";

/** A change of members or leadership that an operator asks for. */
export type LeaderOperation =
  | { readonly kind: "transfer"; readonly target: number }
  | InitialMember & {
    readonly kind: "add";
    readonly role: "voter" | "witness" | "learner";
    readonly expectedIndex: number | null;
  }
  | { readonly kind: "remove"; readonly id: number; readonly force: boolean }
  | { readonly kind: "promote"; readonly id: number };

/** How long a change of members or leadership may take. */
const MEMBERSHIP_TIMEOUT_MS = 10_000;

/** A node's request to join the cluster. */
export interface JoinRequest extends InitialMember {
  readonly kind: "join";
  readonly place?: Locality;
  /** Set by the leader for a node of another site. */
  readonly role?: "voter" | "learner";
}

/** A request that only the leader executes. */
export type MembershipRequest = LeaderOperation | JoinRequest;

/**
 * Executes a request on the leader.
 *
 * @param raft This node, which must be the leader.
 * @param deadline The deadline for starting the change and for learning its outcome.
 * @throws {RaftError} If this node is not the leader, or the change is refused.
 */
export async function executeMembershipRequest(
  raft: RaftServer,
  request: MembershipRequest,
  deadline: CallDeadline,
): Promise<void> {
  requireTimeLeft(deadline);
  const timeoutMs = Math.min(MEMBERSHIP_TIMEOUT_MS, deadline.remainingMs());
  validateRequest(raft, request);
  switch (request.kind) {
    case "transfer":
      // Ignore the client's deadline. Raft aborts a stalled transfer within the full timeout, and until it has done
      // so the outcome is unknown.
      return await raft.transferLeadership(request.target, { timeoutMs: MEMBERSHIP_TIMEOUT_MS });
    case "remove": {
      const { id, force } = request;
      // Without force, `Members.remove()` has waited until commits no longer rely on this standby.
      // `destroy` logs that justification before it runs the removal.
      const reason: Expendable = force ? { kind: "operator", command: "a forced removal" } : { kind: "left_rules" };
      return await destroy(
        `Removing node ${id} from the cluster`,
        reason,
        () => raft.removeMember(id, { force, timeoutMs }),
      );
    }
    case "promote":
      return await raft.promoteMember(request.id, "voter", { timeoutMs });
    case "add": {
      const { kind: _, expectedIndex, ...member } = request;
      const options = expectedIndex === null ? { timeoutMs } : { timeoutMs, expectedIndex };
      return await raft.addMember(member, options);
    }
    case "join":
      return await addJoiningNode(raft, request);
  }
}

/** Validates a request. A committed invalid address would stop every member when it opens a stream to it. */
function validateRequest(raft: RaftServer, request: MembershipRequest): void {
  const { members, role } = raft.status();
  switch (request.kind) {
    case "add":
    case "join": {
      const invalidAddress = checkRaftAddress(request.address);
      if (invalidAddress !== null) throw new Problem("bad_request", invalidAddress);
      // A member without a key would count for the quorum, and could never authenticate.
      if (isPublicKey(request.key)) return;
      throw new Problem("bad_request", `Node ${request.id} sent an invalid public key. Check its member_keys.json`);
    }
    case "remove":
    case "promote":
      // A follower may not know the member yet.
      if (role !== "leader" || members.some(({ id }) => id === request.id)) return;
      throw new Problem("not_found", `Node ${request.id} is not a member of the cluster`);
    case "transfer":
      return;
  }
}

/**
 * Adds a joining node. A known ID with a new incarnation is a node that lost its disk. It replaces the former
 * incarnation, unless that is still alive.
 */
async function addJoiningNode(raft: RaftServer, request: JoinRequest): Promise<void> {
  const timeoutMs = MEMBERSHIP_TIMEOUT_MS;
  const status = raft.status();
  const existing = status.members.find(({ id }) => id === request.id);

  // The same incarnation is repeating its request, or reporting a new address.
  if (existing?.incarnation === request.incarnation) {
    if (existing.address === request.address) return;
    return await raft.moveMember(request.id, request.address, { timeoutMs });
  }

  const { kind: _, place: _place, ...member } = request;
  if (existing) {
    // Only the leader knows which members are active. On any other node, Raft rejects the removal below.
    const isFormerAlive = status.role === "leader" && existing.active === true;
    if (isFormerAlive) {
      throw new Problem(
        "conflict",
        `Node ${request.id} is already running at ${existing.address} with a different data directory. ` +
          `Stop it, or assign a different ID to the node at ${request.address}`,
      );
    }
    await destroy(
      `Removing replaced node ${existing.id}`,
      { kind: "replaced" },
      () => raft.removeMember(existing.id, { timeoutMs }),
    );
  }
  await raft.addMember(member, { timeoutMs });
}

/** Throws unless the caller is a member, or is a new node that has the cluster secret and requests its own join. */
export function authorizeRequest(request: MembershipRequest, caller: CallingNode): void {
  const isOwnJoin = request.kind === "join" && request.id === caller.id && request.incarnation === caller.incarnation;
  if (caller.isMember || isOwnJoin) return;
  const detail = `Node ${caller.id} is not permitted to request the membership operation "${request.kind}"`;
  throw new Problem("forbidden", detail);
}

/**
 * Calls between nodes besides Raft messages: bootstrap, join and requests to the leader.
 *
 * @module
 */
export {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapPeer,
  type BootstrapResponse,
  decideRaftBootstrap,
  type Founder,
  foundersOf,
} from "./bootstrap_decision.ts";
export {
  createMembership,
  type KnownMember,
  type MemberList,
  type Membership,
  type MembershipOptions,
} from "./membership.ts";
export {
  executeMembershipRequest,
  type JoinRequest,
  type MembershipRequest,
  type RekeyRequest,
} from "./membership_requests.ts";
export { createPeerDialer, type PeerDialerOptions } from "./peer_dialer.ts";
export {
  createCallHandler,
  executeOnLeader,
  type PeerService,
  queryBootstrapState,
  queryMemberList,
  queryPeerSyncWaiters,
  requestJoin,
  requestKeyRotation,
} from "./peers.ts";
export {
  createPeerRelay,
  type PeerRelay,
  type RaftMessageCounts,
} from "./peer_relay.ts";
export { askPeer, type PeerQuestion } from "./questions.ts";

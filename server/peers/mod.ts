/**
 * Calls between nodes besides Raft messages: bootstrap, join and requests to the leader.
 *
 * @module
 */
export {
  decideFounding,
  type Founder,
  foundersOf,
  type FoundingAnswer,
  type FoundingDecision,
  foundingIdOf,
  type FoundingMember,
} from "./bootstrap_decision.ts";
export {
  createMembership,
  type KnownMember,
  type Membership,
  type MembershipOptions,
  type Roster,
} from "./membership.ts";
export {
  executeOrder,
  type JoinOrder,
  type Order,
  type RekeyOrder,
} from "./membership_requests.ts";
export { createPeerWire, type WireOptions } from "./peer_dialer.ts";
export {
  askForNewKey,
  askFounding,
  askMembers,
  askSyncWaiters,
  askToJoin,
  createCallHandler,
  createPeerRelay,
  giveOrder,
  type PeerRelay,
  type PeerService,
  type Traffic,
} from "./peers.ts";

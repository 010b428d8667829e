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
} from "./decision.ts";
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
} from "./orders.ts";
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
export { createPeerWire, type WireOptions } from "./wire.ts";

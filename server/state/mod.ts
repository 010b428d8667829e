/**
 * A node's replicated state: the key-value store, the log, member information, cluster-wide settings, the SQL queue,
 * API tokens and the results of idempotent requests.
 *
 * @module
 */
export { type ClusterSecret, encodeSecret } from "./cluster_secret.ts";
export {
  encodePartOperation,
  markOf,
  type OnceKey,
  type Part,
  type PartOperation,
  PARTS,
} from "./envelope.ts";
export {
  type ChangeState,
  MAX_ONCE_KEYS,
  ONCE_ANSWERED,
  ONCE_REUSED,
} from "./idempotency.ts";
export {
  encodeMemberInfo,
  isSameInfo,
  type MemberInfo,
  type MemberTable,
} from "./members.ts";
export { createNodeMachine, type NodeMachine } from "./node_machine.ts";
export {
  beginCall,
  cancelChange,
  type ProposePart,
  proposeStep,
  proposeTo,
  refuseCancelled,
} from "./propose_change.ts";
export { commonProtocol, PROTOCOL } from "./protocol.ts";
export {
  type ClusterSettings,
  encodeSettings,
  MIN_HEARTBEATS,
  type SetClusterSettings,
  type SettingsResult,
  timingFault,
} from "./raft_timing.ts";
export * from "./sql_queue.ts";
export {
  encodeTokenCommand,
  findToken,
  isTokenName,
  mayChangeTokens,
  type NamedToken,
  type TokenCommand,
  type TokenResult,
  type TokenTable,
} from "./tokens.ts";
export { whenApplied } from "./when_applied.ts";

/**
 * A node's replicated state: the key-value store, the log, member information, cluster-wide settings, the SQL queue,
 * API tokens and the results of idempotent requests.
 *
 * @module
 */
export {
  beginCall,
  cancelChange,
  type ProposePart,
  proposeStep,
  proposeTo,
  refuseCancelled,
} from "./changes.ts";
export {
  type ClusterSettings,
  encodeSettings,
  MIN_HEARTBEATS,
  type SetClusterSettings,
  type SettingsResult,
  timingFault,
} from "./cluster_settings.ts";
export {
  encodePartOperation,
  markOf,
  type OnceKey,
  type Part,
  type PartOperation,
  PARTS,
} from "./envelope.ts";
export {
  encodeMemberInfo,
  isSameInfo,
  type MemberInfo,
  type MemberTable,
} from "./members.ts";
export { createNodeMachine, type NodeMachine } from "./node_machine.ts";
export {
  type ChangeState,
  MAX_ONCE_KEYS,
  ONCE_ANSWERED,
  ONCE_REUSED,
} from "./once.ts";
export { commonProtocol, PROTOCOL } from "./protocol.ts";
export { type ClusterSecret, encodeSecret } from "./secret.ts";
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

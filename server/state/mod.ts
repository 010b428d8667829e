/**
 * A node's replicated state: the key-value store, the log, member information, cluster-wide settings, the SQL queue,
 * API tokens and the results of idempotent requests.
 *
 * @module
 */
export { type ClusterSecret, encodeSecret } from "./cluster_secret.ts";
export {
  encodePartOperation,
  type IdempotencyKey,
  type PartOperation,
  STATE_PARTS,
  type StatePart,
  traceContextOf,
} from "./envelope.ts";
export {
  type ChangeState,
  IDEMPOTENCY_KEY_REUSED,
  IDEMPOTENCY_OK,
  MAX_IDEMPOTENCY_KEYS,
} from "./idempotency.ts";
export {
  type JoinTokenResult,
  type UsedJoinToken,
  type UseJoinToken,
} from "./joins.ts";
export {
  encodeMemberInfo,
  isSameMemberInfo,
  type MemberInfo,
  type MemberTable,
} from "./members.ts";
export { createNodeMachine, type NodeMachine } from "./node_machine.ts";
export {
  beginCall,
  cancelChange,
  createPartProposer,
  type ProposePart,
  proposeStep,
  throwIfCancelled,
} from "./propose_change.ts";
export {
  encodeRaftTiming,
  type RaftTimingChange,
  type RaftTimingResult,
  type RaftTimingSettings,
  validateRaftTiming,
} from "./raft_timing.ts";
export * from "./schedule.ts";
export * from "./sql_queue.ts";
export {
  encodeTokenCommand,
  findToken,
  isTokenName,
  type NamedToken,
  type TokenCommand,
  type TokenResult,
  type TokenTable,
} from "./tokens.ts";
export { whenApplied } from "./when_applied.ts";

/**
 * One Raft node: the driver connected to a store, a transport, a clock and a random source.
 *
 * @module
 */
export type { RaftClusterConfig } from "./config.ts";
export { createRaftServer } from "./server.ts";
export {
  type SingleMemberCluster,
  startSingleMemberCluster,
} from "./single_member.ts";
export type { Leadership, MemberStatus, RaftStatus } from "./status.ts";
export type * from "./types.ts";

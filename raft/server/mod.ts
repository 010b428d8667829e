/**
 * One Raft node: the driver connected to a store, a transport, a clock and a random source.
 *
 * @module
 */
export { type LoneGroup, tryAlone } from "./alone.ts";
export type { RaftClusterConfig, RaftEndpoint } from "./config.ts";
export { foundCluster } from "./found.ts";
export { createRaftServer } from "./server.ts";
export type { Leadership, MemberStatus, RaftStatus } from "./status.ts";
export type * from "./types.ts";

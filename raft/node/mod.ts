/**
 * One Raft node: the driver connected to a store, a transport, a clock and a random source.
 *
 * May import: base, raft, raft/core, raft/log, raft/transport.
 *
 * @module
 */
export * from "./server.ts";
export * from "./sessions.ts";
export * from "./types.ts";
export * from "./wire.ts";

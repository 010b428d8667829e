/**
 * One Raft node: the driver connected to a store, a transport, a clock and a random source.
 *
 * Start with `types.ts`, the public interface. `server.ts` implements it on top of `driver.ts`.
 *
 * May import: base, raft, raft/core, raft/log, raft/transport.
 *
 * @module
 */
export * from "./byte_string.ts";
export * from "./digest.ts";
export * from "./driver_ports.ts";
export * from "./server.ts";
export * from "./session_command.ts";
export * from "./sessions.ts";
export * from "./single_member.ts";
export * from "./types.ts";
export * from "./machine_output.ts";

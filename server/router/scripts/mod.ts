/**
 * What the router itself says to clients and servers: it checks a password, reads a session's state, logs in again
 * and rebuilds that state. Each conversation is a generator that pauses while it waits, so it needs no socket.
 *
 * @module
 */
export * from "./credential.ts";
export * from "./database_facts.ts";
export * from "./inspect_session.ts";
export * from "./line.ts";
export * from "./log_in_again.ts";
export * from "./obstacles.ts";
export * from "./rebuild_session.ts";
export * from "./scram_relay.ts";
export * from "./session_settings.ts";

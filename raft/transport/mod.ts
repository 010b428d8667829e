/**
 * Messages between members over HTTP/2.
 *
 * transport.ts has a `Peer` for each other node, which emits the events. receiver.ts keeps its stream open.
 * client.ts sends the requests, handler.ts serves them, and auth.ts signs and verifies both. outbox.ts writes the
 * response of a stream, in the frames of codec.ts.
 *
 * May import: base, raft, raft/core.
 *
 * @module
 */
export * from "./auth.ts";
export * from "./client.ts";
export * from "./dialer.ts";
export * from "./dns_fallback.ts";
export * from "./handler.ts";
export * from "./limits.ts";
export * from "./member_keys.ts";
export * from "./memory.ts";
export * from "./peer.ts";
export * from "./protocol.ts";
export { retryDelayMs } from "./receiver.ts";
export * from "./transport.ts";

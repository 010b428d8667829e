/**
 * Messages between members over HTTP.
 *
 * Incoming: reconnecting_stream.ts keeps a stream from a peer open, handshake.ts requests it and verifies its hello,
 * incoming_stream.ts decodes the frames, and receiver.ts passes the messages to peer.ts, which emits the events.
 * Outgoing: peer.ts routes a message to a channel, and outgoing_stream.ts writes it to the stream that the peer
 * opened through handler.ts. Without a stream, request_sender.ts sends votes.
 * upgrade.ts puts the two streams of a pair on one connection.
 *
 * @module
 */
export * from "./auth.ts";
export * from "./dialer.ts";
export * from "./handler.ts";
export * from "./memory.ts";
export * from "./peer.ts";
export * from "./peer_protocol.ts";
export * from "./transport.ts";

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
export { parseAddress } from "./address.ts";
export {
  createPlaintextDialer,
  type PeerDialer,
  type PeerHttpVersion,
} from "./dialer.ts";
export type { PeerDownloadOptions } from "./download.ts";
export type { CallHandler, CallingNode, DownloadHandler } from "./handler.ts";
export {
  createKeyPair,
  isPublicKey,
  type KeyPair,
  type ListedMember,
  MAX_KEY_PAIRS,
  type MemberKeys,
  signWith,
} from "./keys.ts";
export * from "./limits.ts";
export type { PeerListener } from "./listener.ts";
export type { CalledPeer, NamedCallOptions } from "./named_call.ts";
export {
  createPeerConnection,
  type PeerConnection,
  type PeerConnectionRequest,
} from "./peer_connection.ts";
export {
  type HandshakeRefusal,
  HandshakeRefusedError,
  WIRE_VERSION,
} from "./peer_protocol.ts";
export type { PeerStats } from "./peer_stats.ts";
export {
  createStreamConnection,
  type OpenUndelayed,
  type StreamConnection,
  type StreamSocket,
} from "./stream_connection.ts";
export * from "./transport.ts";

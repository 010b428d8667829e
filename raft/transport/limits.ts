/**
 * The size limits and timeouts of the HTTP transport. They bound what a slow or hostile peer can cost this node.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";

/** The transport's default limits. */
export const DEFAULT_LIMITS = {
  /** The largest frame that is sent or accepted. */
  maxFrameBytes: 8 * 1024 * 1024,
  /** The total size of ordered messages (appends, snapshot chunks, proposals and their responses) queued per peer. */
  maxQueueBytes: 16 * 1024 * 1024,
  /** The number of ordered messages queued per peer. */
  maxQueueMessages: 4096,
  /** The number of queued heartbeats, votes and other urgent frames; the oldest is dropped. */
  maxUrgentMessages: 1024,
  /** A write to a stream takes no more frames once it has this size. */
  maxChunkBytes: 64 * 1024,
  /** The largest note, a one-way message of the application. */
  maxNoteBytes: 64 * 1024,
  /** The largest request body. */
  maxRequestBytes: 1000,
  /** How many requests may be in progress to one peer. */
  maxRequestsInFlight: 4,
  /** How many requests of one address are served at once, established streams not counted. */
  maxServedRequests: 256,
  /** How many nodes outside the peer list may have a stream. */
  maxUnlistedPeers: 32,
  /** How many used challenges are stored; beyond that, requests are refused. */
  maxUsedChallenges: 4096,
  /** How long a challenge can be answered. */
  challengeMs: 5000,
  /** The timeout of a stream's handshake. */
  openTimeoutMs: 1000,
  /** How long any other request may take, at either end. */
  requestTimeoutMs: 500,
  /** How long a probe waits for a refused connection before it reports the peer as present. */
  probeTimeoutMs: 50,
  /** How often streams are checked. One that has been idle for half of `silenceMs` gets a ping. */
  pingIntervalMs: 250,
  /** How often the round trip is measured, also on a busy stream. */
  rttIntervalMs: 5000,
  /** A stream that receives nothing for this long is reopened. */
  silenceMs: 1000,
  /** A stream whose receiver reads nothing for this long is closed. */
  stallMs: 2000,
  /** The initial backoff between reconnects; the first reconnect is immediate. */
  retryMinMs: 10,
  /** The longest delay between reconnects. */
  retryMaxMs: 500,
  /** Replaces `retryMaxMs` for the first seconds of refused connections, when the peer is probably restarting. */
  retryRefusedMs: 100,
  /** A stream that lasted this long resets the backoff. */
  stableMs: 1000,
};

export type HttpTransportLimits = Readonly<typeof DEFAULT_LIMITS>;

/** Applies the defaults to the limits and validates them. */
export function limitsFrom(overrides: Partial<HttpTransportLimits> = {}): HttpTransportLimits {
  const limits = { ...DEFAULT_LIMITS, ...overrides };
  for (const [name, value] of Object.entries(limits)) {
    invariant(Number.isSafeInteger(value) && value > 0, `the limit ${name} is a whole number above 0, got ${value}`);
  }
  invariant(limits.maxQueueBytes >= limits.maxFrameBytes, "the largest frame fits in an empty queue");
  invariant(limits.silenceMs >= 2 * limits.pingIntervalMs, "silenceMs is at least twice pingIntervalMs");
  return limits;
}

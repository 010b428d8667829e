import { invariant } from "../../base/mod.ts";

/** The transport's limits. Times are in milliseconds, sizes in bytes. */
export interface HttpTransportLimits {
  /** The largest frame that is sent or accepted. @default {8388608} */
  readonly maxFrameBytes: number;
  /** The total size of ordered messages queued per peer on the main channel. @default {16777216} */
  readonly maxQueueBytes: number;
  /** The number of ordered messages queued per peer on the main channel. @default {4096} */
  readonly maxQueueMessages: number;
  /** The number of queued heartbeats, votes and other urgent frames; the oldest is dropped. @default {1024} */
  readonly maxUrgentMessages: number;
  /** The total size of messages queued per peer on the bulk channel. @default {16777216} */
  readonly maxBulkQueueBytes: number;
  /** The number of snapshot chunks queued per peer. @default {64} */
  readonly maxBulkQueueMessages: number;
  /** The size of one write to a stream, unless a single frame is larger. @default {65536} */
  readonly maxChunkBytes: number;
  /** The largest note. @default {65536} */
  readonly maxNoteBytes: number;
  /** The largest request body; above 1 KiB Deno's client stalls for 40 ms. @default {1000} */
  readonly maxRequestBytes: number;
  /** How many requests may be under way to one peer. @default {4} */
  readonly maxRequestsInFlight: number;
  /** How many requests of one address are served at once, streams that stand not counted. @default {256} */
  readonly maxServedRequests: number;
  /** How many nodes outside the peer list may have a stream. @default {32} */
  readonly maxStrangers: number;
  /** How many used challenges are stored; beyond that, requests are refused. @default {4096} */
  readonly maxUsedChallenges: number;
  /** How long a challenge can be answered. @default {5000} */
  readonly challengeMs: number;
  /** The timeout of a stream's handshake, up to its first frame. @default {1000} */
  readonly openTimeoutMs: number;
  /** How long any other request may take, at either end. @default {500} */
  readonly requestTimeoutMs: number;
  /** How long a probe waits for a refused connection before it reports the peer as present. @default {50} */
  readonly probeTimeoutMs: number;
  /** The interval between pings on an idle stream. @default {250} */
  readonly pingIntervalMs: number;
  /** How often the round trip is measured, also on a busy stream. @default {1000} */
  readonly rttIntervalMs: number;
  /** A stream that receives nothing for this long is reopened. @default {1000} */
  readonly silenceMs: number;
  /** A stream whose receiver reads nothing for this long is closed. @default {2000} */
  readonly stallMs: number;
  /** How long a bulk stream stays open without a message. @default {10000} */
  readonly bulkIdleMs: number;
  /** How long snapshot chunks wait for the peer to open a bulk stream. @default {2000} */
  readonly bulkOpenMs: number;
  /** The initial backoff between reconnects; the first reconnect is immediate. @default {10} */
  readonly retryMinMs: number;
  /** The longest delay between attempts. @default {500} */
  readonly retryMaxMs: number;
  /** The longest delay in the first seconds in which the peer refuses connections. @default {100} */
  readonly retryRefusedMs: number;
  /** A stream that lasted this long resets the backoff. @default {1000} */
  readonly stableMs: number;
}

/** The default limits. */
export const DEFAULT_LIMITS: HttpTransportLimits = {
  maxFrameBytes: 8 * 1024 * 1024,
  maxQueueBytes: 16 * 1024 * 1024,
  maxQueueMessages: 4096,
  maxUrgentMessages: 1024,
  maxBulkQueueBytes: 16 * 1024 * 1024,
  maxBulkQueueMessages: 64,
  maxChunkBytes: 64 * 1024,
  maxNoteBytes: 64 * 1024,
  maxRequestBytes: 1000,
  maxRequestsInFlight: 4,
  maxServedRequests: 256,
  maxStrangers: 32,
  maxUsedChallenges: 4096,
  challengeMs: 5000,
  openTimeoutMs: 1000,
  requestTimeoutMs: 500,
  probeTimeoutMs: 50,
  pingIntervalMs: 250,
  rttIntervalMs: 1000,
  silenceMs: 1000,
  stallMs: 2000,
  bulkIdleMs: 10_000,
  bulkOpenMs: 2000,
  retryMinMs: 10,
  retryMaxMs: 500,
  retryRefusedMs: 100,
  stableMs: 1000,
};

/**
 * Applies the defaults to the limits and validates them.
 *
 * @param given The overrides.
 * @returns The complete limits.
 * @throws {InvariantError} If a limit is invalid or conflicts with another.
 */
export function limitsFrom(
  given: Partial<HttpTransportLimits> = {},
): HttpTransportLimits {
  const limits = { ...DEFAULT_LIMITS, ...given };
  for (const [name, value] of Object.entries(limits)) {
    invariant(
      Number.isSafeInteger(value) && value > 0,
      `the limit ${name} is a whole number above 0, got ${value}`,
    );
  }
  invariant(
    limits.maxQueueBytes >= limits.maxFrameBytes &&
      limits.maxBulkQueueBytes >= limits.maxFrameBytes,
    "the largest frame fits in an empty queue",
  );
  invariant(
    limits.silenceMs >= 2 * limits.pingIntervalMs,
    "silenceMs is at least twice pingIntervalMs",
  );
  return limits;
}

import { backoffMs, type Random } from "../../base/mod.ts";
import type { HttpTransportLimits } from "./limits.ts";

/**
 * After this many failures the peer is not just restarting, so retries slow down. When it returns, it opens a stream,
 * which triggers a reconnect at once.
 */
const MANY_REFUSALS = 64;

/** The inputs of the retry delay. */
export interface RetryState {
  /** How many attempts in a row did not lead to a stream that lasted. */
  readonly failures: number;
  /** Whether the last connection was refused. */
  readonly refused: boolean;
}

/**
 * Returns the delay before the next attempt to open a stream.
 *
 * @param state The earlier attempts.
 * @param limits The transport's limits.
 * @param random The source of jitter.
 * @returns The delay, 0 for the first attempt.
 */
export function retryDelayMs(
  state: RetryState,
  limits: HttpTransportLimits,
  random: Random,
): number {
  if (state.failures === 0) return 0;
  const isRestart = state.refused && state.failures <= MANY_REFUSALS;
  const delayMs = backoffMs(state.failures, {
    firstMs: limits.retryMinMs,
    maxMs: isRestart ? limits.retryRefusedMs : limits.retryMaxMs,
  });
  return delayMs * (0.5 + random.next() / 2);
}

/**
 * An injected network fault between this node and one peer, for system tests. A fault ends with its process, so set a
 * partition at both ends.
 */
export interface PeerFault {
  /** The fraction of messages dropped in each direction, 0 to 1. @default {0} */
  readonly drop?: number;
  /** The delay in each direction, at most 60000. @default {0} */
  readonly delayMs?: number;
  /** Whether all traffic from the peer is dropped. @default {false} */
  readonly cutIn?: boolean;
  /** Whether all traffic to the peer is dropped. @default {false} */
  readonly cutOut?: boolean;
}

const MAX_DELAY_MS = 60_000;

/**
 * Applies the defaults to a fault and validates it.
 *
 * @param fault The fault.
 * @returns The fault with all fields set.
 * @throws {RangeError} If the drop rate or the delay is out of range.
 */
export function faultFrom(fault: PeerFault): Required<PeerFault> {
  const { drop = 0, delayMs = 0, cutIn = false, cutOut = false } = fault;
  if (!(drop >= 0 && drop <= 1)) {
    throw new RangeError(`Share ${drop} of lost messages is not 0 to 1`);
  }
  if (!(delayMs >= 0 && delayMs <= MAX_DELAY_MS)) {
    throw new RangeError(`Delay of ${delayMs} ms is not 0 to ${MAX_DELAY_MS}`);
  }
  return { drop, delayMs, cutIn, cutOut };
}

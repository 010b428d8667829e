/** A put that was acknowledged. */
export interface Acknowledged {
  /** When the put was sent. */
  readonly sentMs: number;
  /** When the acknowledgement arrived. */
  readonly ackMs: number;
}

/** An interval without an acknowledgement. */
export interface WriteGap {
  /** Infinite if nothing was acknowledged. */
  readonly lengthMs: number;
  /** The time of the acknowledgement that ended the gap. */
  readonly endMs: number;
}

/**
 * Finds the longest time without an acknowledgement.
 *
 * @param acknowledged Puts, by the time of their acknowledgement.
 * @param fromMs The start of the range. The time until the next acknowledgement counts as a gap.
 * @param untilMs The end of the range. Gaps that start later are ignored.
 */
export function longestWriteGap(acknowledged: readonly Acknowledged[], fromMs: number, untilMs: number): WriteGap {
  let last = fromMs;
  let longest: WriteGap = { lengthMs: 0, endMs: fromMs };
  for (const { ackMs } of acknowledged) {
    if (ackMs <= fromMs) continue;
    if (last > untilMs) break;
    if (ackMs - last > longest.lengthMs) {
      longest = { lengthMs: ackMs - last, endMs: ackMs };
    }
    last = ackMs;
  }
  return last === fromMs ? { lengthMs: Infinity, endMs: Infinity } : longest;
}

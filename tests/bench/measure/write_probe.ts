import { type Clock, present } from "../../../base/mod.ts";
import type { NodeClient } from "../../kits/nodes/mod.ts";

/** A put that was acknowledged. */
export interface Acknowledged {
  /** When the put was sent. */
  readonly sentMs: number;
  /** When the acknowledgement arrived. */
  readonly ackMs: number;
}

/** Options for {@linkcode startWriteProbe}. */
export interface WriteProbeOptions {
  /** The nodes to write through, round-robin. */
  readonly clients: readonly NodeClient[];
  readonly clock: Clock;
  /**
   * The interval between puts.
   *
   * @default {3}
   */
  readonly everyMs?: number;
  /**
   * The timeout of a put.
   *
   * @default {400}
   */
  readonly timeoutMs?: number;
}

/** Sends puts at a fixed rate until disposed, regardless of their outcomes. */
export interface WriteProbe extends AsyncDisposable {
  /** Returns the puts that were acknowledged so far, by the time of their acknowledgement. */
  acknowledged(): readonly Acknowledged[];
}

/** The number of recent acknowledgements to keep. */
const MAX_ACKNOWLEDGED = 100_000;
/** A put is skipped while this many are in flight. */
const MAX_IN_FLIGHT = 256;

/**
 * Starts writing through the nodes, round-robin.
 *
 * @param options The nodes and the interval.
 * @returns The probe. Disposal stops it and waits for the puts in flight.
 */
export function startWriteProbe(options: WriteProbeOptions): WriteProbe {
  const { clients, clock, everyMs = 3, timeoutMs = 400 } = options;
  const acknowledged: Acknowledged[] = [];
  const inFlight = new Set<Promise<void>>();
  let count = 0;
  let timer = clock.after(0, sendNext);

  async function send(client: NodeClient, value: string): Promise<void> {
    const sentMs = clock.nowMs();
    const { kind } = await client.put("probe", value, { timeoutMs });
    if (kind !== "ok") return;
    acknowledged.push({ sentMs, ackMs: clock.nowMs() });
    if (acknowledged.length > MAX_ACKNOWLEDGED) acknowledged.shift();
  }

  function sendNext(): void {
    timer = clock.after(everyMs, sendNext);
    if (inFlight.size >= MAX_IN_FLIGHT) return;
    const client = present(clients[count % clients.length], "a node to write");
    const put = send(client, String(count++));
    inFlight.add(put);
    put.finally(() => inFlight.delete(put));
  }

  return {
    acknowledged: () => acknowledged,
    [Symbol.asyncDispose]: async () => {
      timer.cancel();
      await Promise.all(inFlight);
    },
  };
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

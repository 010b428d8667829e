/**
 * Detects failing logical replication subscriptions. PostgreSQL has no "failed" state for them: it restarts a failed
 * worker again and again. So failure is inferred from a series of measurements.
 *
 * @module
 */
import type { SubscriptionFacts } from "./server_facts.ts";

/** How long an outage must last to be reported. A shorter one may be a start or a reconnect. */
const FAILING_AFTER_MS = 10_000;
/** How long a subscription must work before its outage ends. A restarted worker can look healthy for a moment. */
const RECOVERED_AFTER_MS = 15_000;

interface History {
  /** The error count at the last measurement. */
  readonly errors: number;
  /** The first and the latest bad measurement of the current outage; null without one. */
  readonly outage: { readonly firstMs: number; readonly lastMs: number } | null;
}

/** Tracks the subscriptions of the local PostgreSQL across measurements. */
export class SubscriptionWatch {
  failing: readonly SubscriptionFacts[] = [];
  #histories: ReadonlyMap<number, History> = new Map();

  /** Records a measurement, and updates `failing`. */
  note(subscriptions: readonly SubscriptionFacts[], nowMs: number): void {
    const histories = new Map<number, History>();
    for (const subscription of subscriptions) {
      histories.set(subscription.id, updateHistory(this.#histories.get(subscription.id), subscription, nowMs));
    }
    this.#histories = histories;

    this.failing = subscriptions.filter(({ id }) => {
      const outage = this.#histories.get(id)?.outage;
      return outage && outage.lastMs - outage.firstMs >= FAILING_AFTER_MS;
    });
  }
}

function updateHistory(
  before: History | undefined,
  { isReceiving, errors }: SubscriptionFacts,
  nowMs: number,
): History {
  const outage = before?.outage && nowMs - before.outage.lastMs < RECOVERED_AFTER_MS ? before.outage : null;
  const hasNewErrors = before !== undefined && errors > before.errors;
  if (isReceiving && !hasNewErrors) return { errors, outage };
  return { errors, outage: { firstMs: outage?.firstMs ?? nowMs, lastMs: nowMs } };
}

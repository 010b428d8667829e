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
  /** The subscriptions whose outage has lasted long enough to report. Only `note` may assign this. */
  failing: readonly SubscriptionFacts[] = [];
  #histories: ReadonlyMap<number, History> = new Map();

  /** Records a measurement, and updates `failing`. A subscription that is not listed is forgotten. */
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

/** A bad measurement starts or extends an outage. A good one leaves it to expire after `RECOVERED_AFTER_MS`. */
function updateHistory(
  before: History | undefined,
  { isReceiving, errors }: SubscriptionFacts,
  nowMs: number,
): History {
  const previousOutage = before?.outage ?? null;
  const hasRecovered = previousOutage !== null && nowMs - previousOutage.lastMs >= RECOVERED_AFTER_MS;
  const outage = hasRecovered ? null : previousOutage;

  // The counter is cumulative, so the first measurement only sets its baseline.
  const hasNewErrors = before !== undefined && errors > before.errors;
  if (isReceiving && !hasNewErrors) return { errors, outage };
  return { errors, outage: { firstMs: outage?.firstMs ?? nowMs, lastMs: nowMs } };
}

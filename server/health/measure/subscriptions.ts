import type { SubscriptionFacts } from "./server_facts.ts";

/** A shorter trouble is a start, or a connection that is made again. */
const FAILING_AFTER_MS = 10_000;
/** A worker that fails is started again at once, and may look well for a moment. */
const WELL_AFTER_MS = 15_000;

interface Seen {
  readonly errors: number;
  readonly trouble: { readonly firstMs: number; readonly lastMs: number } | null;
}

/** Finds the subscriptions that fail. PostgreSQL keeps no such state, so it takes several measurements. */
export class SubscriptionWatch {
  failing: readonly SubscriptionFacts[] = [];
  #seen: ReadonlyMap<number, Seen> = new Map();

  note(subscriptions: readonly SubscriptionFacts[], nowMs: number): void {
    this.#seen = new Map(subscriptions.map((one) => [one.id, seenAfter(this.#seen.get(one.id), one, nowMs)]));
    this.failing = subscriptions.filter(({ id }) => {
      const trouble = this.#seen.get(id)?.trouble;
      return trouble && trouble.lastMs - trouble.firstMs >= FAILING_AFTER_MS;
    });
  }
}

function seenAfter(before: Seen | undefined, { isReceiving, errors }: SubscriptionFacts, nowMs: number): Seen {
  const trouble = before?.trouble && nowMs - before.trouble.lastMs < WELL_AFTER_MS ? before.trouble : null;
  if (isReceiving && errors <= (before?.errors ?? errors)) return { errors, trouble };
  return { errors, trouble: { firstMs: trouble?.firstMs ?? nowMs, lastMs: nowMs } };
}

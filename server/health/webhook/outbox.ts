/**
 * The webhook's message queue: debounces findings, and delivers messages in order, with retries.
 *
 * @module
 */
import { backoffMs } from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { CHART_INTERVAL_MS } from "../measure/monitor.ts";
import { deliverMessage, type DeliveryResult } from "./delivery.ts";
import { findingNotifications } from "./notifications.ts";
import type {
  AnnouncedFinding,
  WebhookCommand,
  WebhookMessage,
  WebhookNotification,
  WebhookState,
  WebhookTarget,
} from "./state.ts";

/** How long a finding must be present, or absent, to be announced. The side effects of a switchover are shorter. */
export const SETTLE_MS = 10_000;

const RETRY = { firstMs: CHART_INTERVAL_MS, maxMs: 60_000 };

const LOG = logger("webhook");

/** Puts a notification in an envelope with a new ID. */
export function createMessage(node: LocalNode, notification: WebhookNotification, atMs = Date.now()): WebhookMessage {
  const timestamp = new Date(atMs).toISOString();
  return { id: `msg_${crypto.randomUUID()}`, timestamp, cluster: node.clusterName, ...notification };
}

/**
 * A queue with at-least-once delivery: a message is stored before it is sent, and removed afterwards. The owner
 * provides the storage, through `state` and `change`.
 *
 * Calls must not overlap. `state` must return the same `target` object until the target is set again, because the
 * backoff is tied to its identity.
 */
export class WebhookOutbox {
  /** When each pending notification was first seen, by its key. */
  #firstSeenMs = new Map<string, number>();
  /** The last message delivered. It is not sent again if its removal cannot be stored, as on a full disk. */
  #deliveredId: string | null = null;
  /** The backoff after a failed delivery; null after a success. */
  #retry: { target: WebhookTarget; failures: number; atMs: number } | null = null;

  constructor(
    private readonly node: LocalNode,
    private readonly state: () => WebhookState,
    private readonly change: (command: WebhookCommand) => Promise<unknown>,
  ) {}

  /**
   * Queues a notification. `count` is the message count of the state from which it was derived. If another message has
   * been queued since, the notification may be a duplicate, and is ignored.
   */
  async add(notification: WebhookNotification, count: number, atMs?: number): Promise<void> {
    await this.change({ type: "add", count, message: createMessage(this.node, notification, atMs) });
  }

  /** Queues a message for each finding that began or ended at least `SETTLE_MS` ago. */
  async queueFindingChanges(
    current: readonly AnnouncedFinding[],
    symptoms: readonly AnnouncedFinding[] = [],
  ): Promise<void> {
    const nowMs = this.node.clock.nowMs();
    const state = this.state();
    const pending = findingNotifications(state.open, current, symptoms);

    // Start a timer for each new difference, and drop the timers of those that have disappeared.
    const sinceMs = (key: string): number => this.#firstSeenMs.get(key) ?? nowMs;
    this.#firstSeenMs = new Map(pending.keys().map((key) => [key, sinceMs(key)]));

    let count = state.count;
    for (const [key, notification] of pending) {
      if (nowMs - sinceMs(key) < SETTLE_MS) continue;
      await this.add(notification, count);
      count += 1;
    }
  }

  /** Discards the timers, for example when this node loses the leadership. */
  resetTimers(): void {
    this.#firstSeenMs.clear();
    this.#retry = null;
  }

  /** Sends the oldest message, if it is due. */
  async sendNext(): Promise<void> {
    const { node } = this;
    const { target, waiting, failure } = this.state();
    const [message] = waiting;
    if (!target || !message) return;

    // Setting the target, even to the same URL, clears the recorded failure and so ends the backoff.
    const isBackingOff = this.#retry?.target === target && failure !== null;
    const retry = isBackingOff ? this.#retry : null;
    if (retry && node.clock.nowMs() < retry.atMs) return;

    const result = await this.#deliverOnce(target, message);
    // A shutdown aborts the request, which is no fault of the receiver. The message stays queued.
    if (node.signal.aborted) return;
    if (result.kind === "delivered") {
      this.#retry = null;
      await this.change({ type: "tried", id: message.id, failure: null });
      return;
    }

    const failures = (retry?.failures ?? 0) + 1;
    this.#retry = { target, failures, atMs: node.clock.nowMs() + backoffMs(failures, RETRY) };

    // A failure that repeats is logged and stored only once.
    if (result.reason === failure) return;
    LOG.warning("webhook_delivery_failed", "Could not deliver a webhook notification, will retry", {
      reason: result.reason,
    });
    await this.change({ type: "tried", id: message.id, failure: result.reason });
  }

  /** Delivers a message, unless this outbox has just done so. */
  async #deliverOnce(target: WebhookTarget, message: WebhookMessage): Promise<DeliveryResult> {
    if (message.id === this.#deliveredId) return { kind: "delivered" };

    const result = await deliverMessage(this.node, target, message);
    if (result.kind === "delivered") this.#deliveredId = message.id;
    return result;
  }
}

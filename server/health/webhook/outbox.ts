/**
 * The webhook's message queue: debounces findings, and delivers messages in order, with retries.
 *
 * @module
 */
import { backoffMs } from "../../../base/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { CHART_INTERVAL_MS } from "../measure/monitor.ts";
import { deliverMessage } from "./delivery.ts";
import { newsOfFindings } from "./notifications.ts";
import type { News, ToldFinding, WebhookCommand, WebhookMessage, WebhookState, WebhookTarget } from "./state.ts";

/** A finding must hold this long, or be gone this long. What a switchover or a start causes is shorter. */
export const SETTLE_MS = 10_000;

const RETRY = { firstMs: CHART_INTERVAL_MS, maxMs: 60_000 };

const LOG = logger("webhook");

export function messageWith(node: LocalNode, news: News, atMs = Date.now()): WebhookMessage {
  const timestamp = new Date(atMs).toISOString();
  return { id: `msg_${crypto.randomUUID()}`, timestamp, cluster: node.clusterName, ...news };
}

/** A message is stored before it is sent, and removed after. So it arrives at least once, always with the same ID. */
export class Outbox {
  /** Since when each piece of news is true. */
  #sinceMs = new Map<string, number>();
  /** While a delivery can't be recorded, as on a full disk, it must not be repeated again and again. */
  #deliveredId = "";
  #retry: { target: WebhookTarget; failures: number; atMs: number } | null = null;

  constructor(
    private readonly node: LocalNode,
    private readonly state: () => WebhookState,
    private readonly change: (command: WebhookCommand) => Promise<unknown>,
  ) {}

  async add(news: News, count: number, atMs?: number): Promise<void> {
    await this.change({ type: "add", count, message: messageWith(this.node, news, atMs) });
  }

  /** Adds messages for the findings that have begun or ended, once that has lasted. */
  async compare(present: readonly ToldFinding[], others: readonly ToldFinding[] = []): Promise<void> {
    const nowMs = this.node.clock.nowMs();
    let { open, count } = this.state();
    const all = newsOfFindings(open, present, others);
    this.#sinceMs = new Map(all.keys().map((key) => [key, this.#sinceMs.get(key) ?? nowMs]));
    for (const [key, news] of all) {
      if (nowMs - (this.#sinceMs.get(key) ?? nowMs) >= SETTLE_MS) await this.add(news, count++);
    }
  }

  forget(): void {
    this.#sinceMs.clear();
    this.#retry = null;
  }

  /** Sends the oldest message, if it is due. */
  async send(): Promise<void> {
    const { node } = this;
    const { target, waiting: [message], failure: before } = this.state();
    const retry = this.#retry?.target === target && before !== null ? this.#retry : null;
    if (!target || !message || retry && node.clock.nowMs() < retry.atMs) return;
    const failure = message.id === this.#deliveredId ? null : await deliverMessage(node, target, message);
    if (node.signal.aborted) return;
    if (failure === null) this.#deliveredId = message.id;
    const failures = (retry?.failures ?? 0) + 1;
    this.#retry = failure === null ? null : { target, failures, atMs: node.clock.nowMs() + backoffMs(failures, RETRY) };
    if (failure !== null && failure === before) return;
    if (failure !== null) LOG.warning("The webhook fails, and the message is sent again later", { reason: failure });
    await this.change({ type: "tried", id: message.id, failure });
  }
}

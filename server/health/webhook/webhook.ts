import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { backoffMs, delayToNextTick, messageOf, Waker, writePrivateFile } from "../../../base/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { ClusterJson } from "../../ha/schemas.ts";
import { CLUSTER } from "../../ha/state.ts";
import { WEBHOOK_FILE } from "../../members/membership.ts";
import { Problem } from "../../platform/http/problem.ts";
import { hasRight } from "../../platform/http/permissions.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { symptomsOf } from "../findings/findings.ts";
import { CHART_INTERVAL_MS } from "../measure/monitor.ts";
import { HEALTH_API, type WebhookJson } from "../schemas.ts";
import { deliverMessage, WEBHOOK_SECRET_PREFIX } from "./delivery.ts";
import {
  applyToWebhook,
  findingsToTell,
  type News,
  newsOfChanges,
  newsOfFindings,
  NO_WEBHOOK,
  SETTLE_MS,
  type ToldFinding,
  WEBHOOK,
  type WebhookCommand,
  type WebhookMessage,
  type WebhookState,
  type WebhookTarget,
} from "./state.ts";

const RETRY = { firstMs: CHART_INTERVAL_MS, maxMs: 60_000 };
const SECRET_BYTES = 32;
const LOG = logger("webhook");

function messageWith(node: LocalNode, news: News, atMs = Date.now()): WebhookMessage {
  const timestamp = new Date(atMs).toISOString();
  return { id: `msg_${crypto.randomUUID()}`, timestamp, cluster: node.clusterName, ...news };
}

/** A message is stored before it is sent, and removed after. So it arrives at least once, always with the same ID. */
class Outbox {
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

/**
 * Tells the webhook what happens. The leader speaks for the cluster, through an outbox in the replicated state. What
 * keeps a node from using that state, it tells by itself, through an outbox in a file.
 */
export class Webhook {
  readonly #waker: Waker;
  readonly #sharedBox: Outbox;
  readonly #ownBox: Outbox;
  readonly #path: string;
  #own = NO_WEBHOOK;
  #seen: readonly unknown[] = [];

  constructor(private readonly node: LocalNode, private readonly cluster: () => ClusterJson) {
    this.#waker = new Waker(node.clock);
    this.#path = join(node.config.node.dataDir, WEBHOOK_FILE);
    this.#sharedBox = new Outbox(node, () => node.state(WEBHOOK), (command) => node.internal.propose(WEBHOOK, command));
    this.#ownBox = new Outbox(node, () => this.#own, (command) => this.#changeOwn(command));
  }

  get failure(): string | null {
    return this.node.state(WEBHOOK).failure ?? this.#own.failure;
  }

  /** Call it at each change of Raft's state. */
  observe(): void {
    const now = [this.node.state(WEBHOOK), this.node.state(CLUSTER).history];
    if (now.some((one, at) => one !== this.#seen[at])) this.#waker.wake();
    this.#seen = now;
  }

  async run(): Promise<void> {
    const { clock, signal } = this.node;
    signal.addEventListener("abort", this.#waker.wake);
    // The cluster's state replaces a file that is missing or damaged.
    this.#own = await Deno.readTextFile(this.#path).then(JSON.parse).catch(() => NO_WEBHOOK);
    while (!signal.aborted) {
      const isOn = this.#own.target !== null || this.node.state(WEBHOOK).target !== null;
      if (isOn && this.node.stage === "running") {
        for (const step of [this.#followTarget, this.#speakForNode, this.#speakForCluster]) {
          await step.call(this).catch((error) => LOG.debug("The webhook must wait", { reason: messageOf(error) }));
        }
      }
      await this.#waker.sleep(isOn ? delayToNextTick(clock.nowMs(), CHART_INTERVAL_MS) : undefined);
    }
  }

  async #followTarget(): Promise<void> {
    const node = this.node;
    if (node.raft.leadership().leaderId === 0 || isDeepStrictEqual(node.state(WEBHOOK).target, this.#own.target)) {
      return;
    }
    // While the log is replayed, the state has former targets.
    await this.#changeOwn({ type: "set", target: await node.read(() => node.state(WEBHOOK).target), epoch: 0 });
  }

  async #speakForNode(): Promise<void> {
    const { name: member, raft, isDiskFull } = this.node;
    const own = (code: string, title: string, text: string): ToldFinding[] => [
      { code, severity: "problem", member, title, text, command: "pgraft ctl status" },
    ];
    const seen = (): string => this.cluster().service?.text ?? "It reaches no majority";
    await this.#ownBox.compare([
      ...raft.leadership().leaderId === 0 ? own("no_leader", `${member} has no leader`, seen()) : [],
      ...isDiskFull ? own("raft_disk", `${member} can't write its Raft log`, "Its disk is full") : [],
    ]);
    await this.#ownBox.send();
  }

  async #speakForCluster(): Promise<void> {
    const [node, box] = [this.node, this.#sharedBox];
    if (node.raft.leadership().role !== "leader" || node.state(WEBHOOK).target === null) return box.forget();
    // A new leader may not have applied what the former one has delivered.
    let { epoch, count } = await node.read(() => node.state(WEBHOOK));
    const changes = newsOfChanges(node.state(CLUSTER).history, epoch, (id) => node.knownName(id) ?? node.nameOf(id));
    for (const { news, atMs } of changes) await box.add(news, count++, atMs);
    const { findings } = this.cluster();
    await box.compare(findingsToTell(findings), symptomsOf(findings));
    await box.send();
  }

  async #changeOwn(command: WebhookCommand): Promise<void> {
    this.#own = applyToWebhook(this.#own, command);
    this.#waker.wake();
    // A full disk must not keep the message about it from being sent.
    await writePrivateFile(this.#path, JSON.stringify(this.#own)).catch((error) =>
      LOG.warning("Could not save the webhook to disk", { reason: messageOf(error) })
    );
  }
}

export function webhookRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const show = ({ identity }: RouteCall): WebhookJson => {
    const { target, waiting, dropped, failure } = node.state(WEBHOOK);
    const host = target && hasRight(identity, "administer") ? new URL(target.url).host : null;
    return { enabled: target !== null, host, waiting: waiting.length, dropped, failure };
  };
  const test = async (target: WebhookTarget, then: string): Promise<void> => {
    const text = `this is a test from ${node.name}. Changes of primary and findings will appear here.`;
    const failure = await deliverMessage(node, target, messageWith(node, { event: "test", severity: "notice", text }));
    if (failure !== null) {
      throw new Problem("conflict", `${node.name} can't deliver a test message: ${failure}. ${then}`);
    }
  };
  const set = (target: WebhookTarget | null, call: RouteCall): Promise<unknown> => {
    const epoch = ha.state().history.findLast(({ openedAtMs }) => openedAtMs !== null)?.epoch ?? 0;
    return node.proposer.proposeOnce(WEBHOOK, { type: "set", target, epoch }, call);
  };
  return bindRoutes(HEALTH_API, {
    "GET /v1/webhook": (_input, call) => node.read(() => show(call)),
    "PUT /v1/webhook": async ({ body: { url, secret: given } }, call) => {
      await ha.confirmedFor(call);
      const secret = given ?? node.state(WEBHOOK).target?.secret ??
        WEBHOOK_SECRET_PREFIX + crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toBase64();
      await test({ url, secret }, "Nothing was changed: check the URL and the network");
      await set({ url, secret }, call);
      return { ...show(call), secret: node.state(WEBHOOK).target?.secret ?? secret };
    },
    "DELETE /v1/webhook": async (_input, call) => {
      await set(null, call);
      return show(call);
    },
    "POST /v1/webhook/test": async (_input, call) => {
      const { target } = await node.read(() => node.state(WEBHOOK));
      if (target === null) throw new Problem("conflict", "There is no webhook; pgraft ctl webhook set URL sets one");
      await test(target, "Check the receiver and the network");
      return show(call);
    },
  });
}

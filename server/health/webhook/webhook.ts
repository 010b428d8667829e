import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { delayToNextTick, messageOf, Waker, writePrivateFile } from "../../../base/mod.ts";
import type { ClusterJson } from "../../ha/schemas.ts";
import { CLUSTER } from "../../ha/state.ts";
import { WEBHOOK_FILE } from "../../members/membership.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { symptomsOf } from "../findings/findings.ts";
import { CHART_INTERVAL_MS } from "../measure/monitor.ts";
import { findingsToTell, newsOfChanges } from "./notifications.ts";
import { Outbox } from "./outbox.ts";
import { applyToWebhook, NO_WEBHOOK, type ToldFinding, WEBHOOK, type WebhookCommand } from "./state.ts";

const LOG = logger("webhook");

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

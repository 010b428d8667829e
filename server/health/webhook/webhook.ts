/**
 * The loop that feeds the webhook.
 *
 * There are two outboxes. The leader announces the cluster's findings through one in the replicated state, so that each
 * is announced once. A node without a leader, or with a full disk, cannot write to that state. It announces this
 * itself, through a local outbox that is kept in a file.
 *
 * @module
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { delayToNextTick, messageOf, Waker, writePrivateFile } from "../../../base/mod.ts";
import type { HistoryRecord } from "../../../pg/cluster/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import { WEBHOOK_FILE } from "../../members/membership.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import type { ClusterJson } from "../../status/schemas.ts";
import { symptomsOf } from "../findings/symptoms.ts";
import { CHART_INTERVAL_MS } from "../measure/monitor.ts";
import { findingsToAnnounce, primaryChangeNotifications } from "./notifications.ts";
import { WebhookOutbox } from "./outbox.ts";
import {
  type AnnouncedFinding,
  applyToWebhook,
  NO_WEBHOOK,
  WEBHOOK,
  type WebhookCommand,
  type WebhookState,
} from "./state.ts";

const LOG = logger("webhook");

/** Sends this node's notifications and, while it is the leader, the cluster's. */
export class Webhook {
  readonly #waker: Waker;
  readonly #clusterOutbox: WebhookOutbox;
  readonly #localOutbox: WebhookOutbox;
  readonly #path: string;
  #localState = NO_WEBHOOK;
  /** What `observe` saw last. The replicated values are immutable, so a change shows as a new object. */
  #observed: { webhook: WebhookState; history: readonly HistoryRecord[] } | null = null;

  constructor(private readonly node: LocalNode, private readonly cluster: () => ClusterJson) {
    this.#waker = new Waker(node.clock);
    this.#path = join(node.config.node.dataDir, WEBHOOK_FILE);
    this.#clusterOutbox = new WebhookOutbox(
      node,
      () => node.state(WEBHOOK),
      (command) => node.internal.propose(WEBHOOK, command),
    );
    this.#localOutbox = new WebhookOutbox(node, () => this.#localState, (command) => this.#changeLocalState(command));
  }

  /** Why the last delivery failed; null if it succeeded. */
  get failure(): string | null {
    return this.node.state(WEBHOOK).failure ?? this.#localState.failure;
  }

  /** Wakes the loop if there may be something to send. Call it after each change of the replicated state. */
  observe(): void {
    const webhook = this.node.state(WEBHOOK);
    const { history } = this.node.state(CLUSTER);
    if (this.#observed?.webhook === webhook && this.#observed.history === history) return;
    this.#observed = { webhook, history };
    this.#waker.wake();
  }

  /** Runs until the node stops. */
  async run(): Promise<void> {
    const { clock, signal } = this.node;
    signal.addEventListener("abort", this.#waker.wake);
    this.#localState = await readLocalState(this.#path);
    while (!signal.aborted) {
      const isOn = this.#localState.target !== null || this.node.state(WEBHOOK).target !== null;
      if (isOn && this.node.stage === "running") {
        // The steps are independent, and whatever fails is retried in the next round.
        const logFailure = (error: unknown): void =>
          LOG.debug("Could not process webhook notifications, will retry", { reason: messageOf(error) });
        await this.#syncTarget().catch(logFailure);
        await this.#announceNodeFaults().catch(logFailure);
        await this.#announceClusterChanges().catch(logFailure);
      }
      // While the webhook is off there is nothing to poll, so sleep until `observe` or a shutdown wakes the loop.
      await this.#waker.sleep(isOn ? delayToNextTick(clock.nowMs(), CHART_INTERVAL_MS) : undefined);
    }
  }

  /** Copies the target to the local state, where it is available after a restart without a quorum. */
  async #syncTarget(): Promise<void> {
    const { node } = this;
    // Without a leader the replicated state may be out of date, so keep the saved target.
    if (node.raft.leadership().leaderId === 0) return;
    if (isDeepStrictEqual(node.state(WEBHOOK).target, this.#localState.target)) return;

    // Use a linearizable read: while the log is replayed, the state passes through former targets.
    const target = await node.read(() => node.state(WEBHOOK).target);
    // The local outbox announces no changes of primary, so its epoch is unused.
    await this.#changeLocalState({ type: "set", target, epoch: 0 });
  }

  /** Announces the faults that keep this node from writing to the replicated outbox. */
  async #announceNodeFaults(): Promise<void> {
    const { name, raft, isDiskFull } = this.node;
    const faults: AnnouncedFinding[] = [];
    const addFault = (code: FindingCode, title: string, text: string): void => {
      faults.push({ code, severity: "problem", member: name, title, text, command: "pgraft ctl status" });
    };
    if (raft.leadership().leaderId === 0) {
      addFault(
        "no_leader",
        `${name} has no Raft leader`,
        this.cluster().service?.text ?? "The node cannot reach a quorum",
      );
    }
    if (isDiskFull) addFault("raft_disk", `${name} cannot write its Raft log`, "The disk is full");

    await this.#localOutbox.queueFindingChanges(faults);
    await this.#localOutbox.sendNext();
  }

  /** On the leader, announces changes of primary and then the findings. */
  async #announceClusterChanges(): Promise<void> {
    const { node } = this;
    const outbox = this.#clusterOutbox;
    const isLeader = node.raft.leadership().role === "leader";
    if (!isLeader || node.state(WEBHOOK).target === null) {
      // The findings are not observed in the meantime, so their debounce periods must start again.
      outbox.resetTimers();
      return;
    }

    // Use a linearizable read: a new leader may not have applied the record of its predecessor's deliveries yet.
    const { epoch, count } = await node.read(() => node.state(WEBHOOK));
    const changes = primaryChangeNotifications(
      node.state(CLUSTER).history,
      epoch,
      (id) => node.knownName(id) ?? node.nameOf(id),
    );
    for (const [index, { notification, atMs }] of changes.entries()) {
      await outbox.add(notification, count + index, atMs);
    }

    const { findings } = this.cluster();
    await outbox.queueFindingChanges(findingsToAnnounce(findings), symptomsOf(findings));
    await outbox.sendNext();
  }

  async #changeLocalState(command: WebhookCommand): Promise<void> {
    this.#localState = applyToWebhook(this.#localState, command);
    this.#waker.wake();
    // A full disk must not keep the message about it from being sent.
    await writePrivateFile(this.#path, JSON.stringify(this.#localState)).catch((error) =>
      LOG.warning("webhook_save_failed", "Could not save the webhook to disk", { reason: messageOf(error) })
    );
  }
}

/** Reads the local outbox. If its file is missing or damaged, the target is restored from the replicated state. */
export async function readLocalState(path: string): Promise<WebhookState> {
  try {
    return JSON.parse(await Deno.readTextFile(path));
  } catch (error) {
    // No error in this file is a reason to stop the node.
    if (!(error instanceof Deno.errors.NotFound)) {
      // A syntax error quotes the text around it, which may be the URL or the signing secret.
      const reason = error instanceof SyntaxError ? "invalid JSON" : messageOf(error);
      LOG.debug("Could not read the webhook state file; ignoring it", { reason });
    }
    return NO_WEBHOOK;
  }
}

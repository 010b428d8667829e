/**
 * One attempt at an adoption, as the coordinator sees it: its members, the files that it keeps on them, and its
 * decision.
 *
 * The primary's machine durably records a single decision: to start pgraft, or to roll back. So neither a command that
 * was killed nor two concurrent ones can do both.
 *
 * ```text
 *   prepare() --> undecided --commit()--> committed: only --finish is possible
 *                     +--------abort()--> rolling back: only --undo is possible
 * ```
 *
 * A single local server is the exception: it can be rolled back for as long as it is the only member (`local.ts`).
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import { generateClusterSecret } from "../../members/credentials/secret.ts";
import {
  type AdoptionMember,
  type AdoptionPlan,
  type AdoptionRecord,
  ROLL_BACK,
  type StepInput,
  type StepName,
  type StepOutput,
} from "../messages.ts";
import type { AdoptionDraft } from "../plan.ts";
import { fromAllMembers, type MemberSteps } from "../transport.ts";
import { rethrowWithAdvice, withAdvice } from "./advice.ts";

/** The result of a command: the standbys stream from a remote source, or the new cluster accepts connections. */
export type AdoptionOutcome =
  | { readonly kind: "streaming" }
  | {
    readonly kind: "open";
    readonly plan: AdoptionPlan;
    /** Join tokens for further nodes, if the cluster has only one. */
    readonly tokens: readonly string[];
    /** Whether systemd runs the primary's node. */
    readonly isService: boolean;
  };

/** How an attempt reaches the members and the operator. */
export interface AdoptionPorts extends MemberSteps {
  /** Prints a line of progress. Must not fail, even if the terminal was closed. */
  say(line: string): Promise<void>;
  /** An abort rolls back after the current step, unless the decision to start pgraft has been made. */
  readonly signal: AbortSignal;
}

/** Runs the steps of one attempt on its members. All progress is stored there, so another process can resume it. */
export class Attempt {
  readonly transport: MemberSteps;
  readonly say: AdoptionPorts["say"];
  readonly signal: AbortSignal;
  /** The primary, followed by the standbys. */
  readonly members: readonly AdoptionMember[];

  constructor(
    ports: AdoptionPorts,
    readonly plan: AdoptionPlan,
    /** The member on this machine, if it is known. */
    readonly localName: string | null = plan.source === "patroni" ? null : plan.primary.name,
  ) {
    this.transport = ports;
    this.say = ports.say;
    this.signal = ports.signal;
    this.members = [plan.primary, ...plan.standbys];
  }

  /** Loads the attempt that is recorded on this machine. */
  static async load(ports: AdoptionPorts): Promise<{ readonly attempt: Attempt; readonly record: AdoptionRecord }> {
    const record = await ports.runStep(null, "readRecord", null);
    if (record !== null) return { attempt: new Attempt(ports, record.plan, record.name), record };
    throw new Error(
      "No adoption was found on this host. If an adoption was interrupted, run this command on the primary",
    );
  }

  /** Runs a step on one member. An error names the member. */
  runStep<N extends StepName>(
    member: AdoptionMember,
    step: N,
    input: StepInput<N>,
    onReady?: () => void,
  ): Promise<StepOutput<N>> {
    if (member.name !== this.localName) return this.transport.runStep(member, step, input, onReady);
    // The transport addresses this machine as null, so it cannot add the name.
    return this.transport.runStep(null, step, input, onReady).catch((cause) => {
      throw new Error(`${member.name}: ${messageOf(cause)}`, { cause });
    });
  }

  /** Runs a step on `members` concurrently, and waits for all even if some fail. The outputs are in their order. */
  runStepOnAll<N extends StepName>(
    members: readonly AdoptionMember[],
    step: N,
    input: StepInput<N>,
  ): Promise<StepOutput<N>[]> {
    return fromAllMembers(members.map((member) => this.runStep(member, step, input)));
  }

  /** Starts the processes of steps ahead of time, to shorten the downtime. */
  warmUp(members: readonly AdoptionMember[], ...steps: StepName[]): void {
    for (const member of members) {
      for (const step of steps) this.transport.warmUp(member.name === this.localName ? null : member, step);
    }
  }

  /** Announces the next phase, or throws if the operator has interrupted the command. */
  async beginPhase(line: string): Promise<void> {
    this.signal.throwIfAborted();
    await this.say(line);
  }

  /** Writes the attempt's record and the node's configuration on each member. Removes them again if one fails. */
  async prepare(draft: AdoptionDraft, password: string | null): Promise<void> {
    try {
      await this.#writeFiles(draft, password);
    } catch (error) {
      // If the cleanup fails too, report the original error. --undo retries the cleanup, and reports its own.
      const [cleanup] = await Promise.allSettled([this.#removeFiles()]);
      const untouched = "This command did not modify the source server";
      if (cleanup.status === "fulfilled") throw withAdvice(error, untouched);
      throw withAdvice(
        error,
        `${untouched}. To remove the adoption's files, run pgraft adopt --undo on ${this.plan.primary.name}`,
      );
    }
  }

  async #writeFiles({ plan, nodes }: AdoptionDraft, password: string | null): Promise<void> {
    await this.say("Writing the configuration on all nodes");
    const secret = generateClusterSecret();
    // The primary comes first, so that only one of two concurrent operators proceeds.
    for (const { member, user, source, config } of nodes) {
      const record = { plan, name: member.name, user, source };
      await this.runStep(member, "prepare", {
        record,
        config,
        secret,
        password: source.kind === "patroni" ? null : password,
      });
    }
  }

  /** Removes the attempt's files. The primary's record is removed last, so that `--undo` can be repeated there. */
  async #removeFiles(): Promise<void> {
    const { id, primary, standbys } = this.plan;
    await this.runStepOnAll(this.members, "clearNodeDirectory", { id });
    await this.runStepOnAll(standbys, "removeRecord", { id });
    await this.runStep(primary, "removeRecord", { id });
  }

  /** Returns the recorded decision, or null if there is none yet. */
  readDecision(): Promise<StepOutput<"decide">> {
    return this.runStep(this.plan.primary, "decide", { id: this.plan.id, wanted: null });
  }

  /** Returns the checkpoint from which pgraft is to start, or null if that is undecided. Throws during a rollback. */
  async readCommittedCheckpoint(): Promise<ShutdownCheckpoint | null> {
    const decision = await this.readDecision();
    if (decision === ROLL_BACK) {
      throw new Error("A rollback of this adoption has started. Run pgraft adopt --undo to complete it");
    }
    return decision;
  }

  /** Records the decision to start pgraft. This is the point of no return. */
  async commit(end: ShutdownCheckpoint): Promise<void> {
    // If this fails, the decision may or may not have been recorded. --undo finds out which.
    const decided = await this.#proposeDecision(end).catch(
      rethrowWithAdvice(
        "PostgreSQL is down on all nodes. " +
          "Run pgraft adopt --undo, which either rolls back or tells you to use --finish",
      ),
    );
    if (decided === ROLL_BACK) throw new Error("The adoption was canceled by a concurrent pgraft adopt --undo");
  }

  /** Records the decision to roll back. Throws if the attempt has been committed. */
  async abort(): Promise<void> {
    if (await this.#proposeDecision(ROLL_BACK) === ROLL_BACK) return;
    throw new Error(
      "Cannot roll back: the final step of the adoption has started. If it was interrupted, run pgraft adopt --finish",
    );
  }

  /** Records a decision unless there is one already, and returns the recorded one. */
  #proposeDecision(wanted: ShutdownCheckpoint | typeof ROLL_BACK): Promise<StepOutput<"decide">> {
    return this.runStep(this.plan.primary, "decide", { id: this.plan.id, wanted });
  }

  /** Restores the source, and only then removes the attempt's files, so that a failed rollback can be retried. */
  async rollBack(restoreSource: () => Promise<unknown>): Promise<void> {
    const { primary } = this.plan;
    await this.say("Rolling back");
    try {
      await restoreSource();
      await this.#removeFiles();
    } catch (error) {
      throw withAdvice(
        error,
        `The rollback is incomplete. Fix the error, then run pgraft adopt --undo on ${primary.name}`,
      );
    }
  }
}

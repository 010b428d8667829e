/**
 * Wrappers that decide whether a step may still run on this member.
 *
 * A step can arrive late, or outlive a coordinator that was killed. So each checks the member's record and decision,
 * and those that change anything do so under the lock.
 *
 * The record identifies the attempt that this member takes part in. The decision says whether that attempt starts
 * pgraft or rolls back. Both are files: see `record.ts`.
 *
 * @module
 */
import { pathExists } from "../../../base/mod.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import { type AdoptionRecord, ROLL_BACK } from "../messages.ts";
import type { AdoptionFiles } from "./record.ts";

/** The resources of a step on its machine. */
export interface StepContext {
  readonly files: AdoptionFiles;
  /** Imports the replicated state's modules, which is slow and rarely needed. Call it before dropping privileges. */
  readonly loadParts: () => Promise<readonly StatePart[]>;
}

type AttemptInput = { readonly id: string };
/** Handles one request of the coordinator. */
export type AdoptionStep<I, O> = (input: I, context: StepContext) => Promise<O>;
/** The body of a step, which runs once its wrapper has verified the member's record. */
type Work<I, O> = (record: AdoptionRecord, context: StepContext, input: I) => Promise<O>;

/** Returns this member's record, or null if it has none for this attempt. */
export async function recordOf({ id }: AttemptInput, { files }: StepContext): Promise<AdoptionRecord | null> {
  const record = await files.record();
  return record?.plan.id === id ? record : null;
}

/** Wraps a step that mainly reads or waits. It takes no lock, so that it cannot block a rollback. */
export function unlockedStep<I extends AttemptInput, O>(work: Work<I, O>): AdoptionStep<I, O> {
  return async (input, context) => {
    const record = await recordOf(input, context);
    if (record === null || await context.files.decision() === ROLL_BACK) {
      throw new Error("This adoption was rolled back");
    }
    // The configuration file is written last, so it shows that the other files are complete.
    if (await pathExists(context.files.configFile)) return await work(record, context, input);
    throw new Error("The adoption was interrupted while writing its files. Run pgraft adopt --undo and start again");
  };
}

/** Wraps a step that advances the adoption. It fails once this member has begun to roll back. */
export function forwardStep<I extends AttemptInput, O>(work: Work<I, O>): AdoptionStep<I, O> {
  return async (input, context) => {
    using _lock = await context.files.lock();
    return await unlockedStep(work)(input, context);
  };
}

/** Wraps a rollback step, and records the decision first. Does nothing on a member that the attempt never reached. */
export function rollbackStep(work: Work<AttemptInput, void>): AdoptionStep<AttemptInput, void> {
  return async (input, context) => {
    using _lock = await context.files.lock();
    const record = await recordOf(input, context);
    if (record === null) return;

    if (record.source.kind === "local") {
      // A single node can roll back even after it has started. The step `requireAlone` checks that it is still alone.
      await context.files.overwriteDecision(ROLL_BACK);
    } else if (await context.files.decide(ROLL_BACK) !== ROLL_BACK) {
      throw new Error("Cannot roll back: the final step of the adoption has started");
    }
    // No forward step can run without the configuration file, so without it there is nothing to undo.
    if (await pathExists(context.files.configFile)) await work(record, context, input);
  };
}

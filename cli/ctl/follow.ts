/**
 * Waits for a long operation, such as a backup or a rolling restart. The cluster runs the operation and `ctl` only
 * polls it, so neither a timeout nor Ctrl-C cancels it.
 *
 * @module
 */
import { pollUntil, systemClock } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import type { CtlSession } from "./session.ts";
import { formatElapsed } from "./table.ts";

const POLL_MS = 200;

/** The state of an operation. `text` is printed whenever it changes. */
type Progress<T> =
  | { readonly state: "running"; readonly text?: string }
  | { readonly state: "done"; readonly text?: string; readonly result: T };

/** A long-running operation of the cluster that ctl watches. */
interface ClusterOperation<T> {
  /** Such as `Job 7`. */
  readonly name: string;
  /** Tells the user how to check on the operation later. */
  readonly hint: string;
  readonly poll: () => Promise<Progress<T>>;
}

/** Treats the lack of a Raft leader as a delay, because the operation survives an election. Rethrows other errors. */
function waitIfLeaderless(error: unknown): Progress<never> {
  const isLeaderless = error instanceof CommandFailure && error.exitCode === EXIT.noLeader;
  if (!isLeaderless) throw error;
  return { state: "running", text: "Waiting for a Raft leader" };
}

/**
 * Waits for work in the cluster. Prints each change of its state, and at the end how long it took.
 *
 * @throws {CommandFailure} If ctl stops watching first. The message says that the work continues.
 */
export async function followOperation<T>(session: CtlSession, { name, hint, poll }: ClusterOperation<T>): Promise<T> {
  const { signal, timeoutMs } = session;
  const clock = systemClock();
  const startedMs = clock.nowMs();

  let lastText = "";
  async function pollAndPrint(): Promise<{ readonly result: T } | null> {
    const progress: Progress<T> = await poll().catch(waitIfLeaderless);
    const { text = "" } = progress;
    if (text !== lastText && text !== "") await session.note(text);
    lastText = text;
    return progress.state === "done" ? progress : null;
  }

  try {
    const done = await pollUntil(pollAndPrint, { clock, timeoutMs, everyMs: POLL_MS, signal });
    if (done !== null) {
      await session.note(`Waited ${formatElapsed(clock.nowMs() - startedMs)}`);
      return done.result;
    }
  } catch (error) {
    // Ctrl-C also fails the poll in progress, and is reported below.
    if (!signal.aborted) {
      if (!(error instanceof CommandFailure)) throw error;
      throw new CommandFailure(
        `${name} may still be in progress, but the status check failed: ${error.message}`,
        EXIT.unknown,
        [hint],
      );
    }
  }

  if (signal.aborted) {
    throw new CommandFailure(`Interrupted. ${name} continues in the background`, EXIT.interrupted, [hint]);
  }
  throw new CommandFailure(`Timed out waiting for completion. ${name} continues in the background`, EXIT.unknown, [
    hint,
  ]);
}

import { pollUntil, systemClock } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { type OptionSpec, optionWithDefault } from "../options.ts";
import { secondsType } from "../text_types.ts";
import { type CtlSession, printNote } from "./session.ts";
import { formatElapsed } from "./status.ts";

const POLL_MS = 200;
const DAY_MS = 86_400_000;

/** `--timeout` of a command that waits for long work. */
export function waitTimeoutOption(minutes: number): OptionSpec<number> {
  return optionWithDefault(secondsType("TIME", 1, DAY_MS), minutes * 60_000, {
    short: "t",
    help: "How long to wait for the end",
    fallback: `default ${minutes}min`,
  });
}

/** Work that the cluster does while ctl watches. */
export interface ClusterWork<T> {
  /** Such as `Job 7`. */
  readonly name: string;
  /** How to see it later. */
  readonly hint: string;
  /** Returns the present state in words, and the result once there is one. */
  readonly look: () => Promise<
    { readonly text: string; readonly result: T | null }
  >;
}

/**
 * Waits for work in the cluster. Prints each change of its state, and at the end how long it took.
 *
 * @throws {CommandFailure} If ctl stops watching first. The message says that the work goes on.
 */
export async function followWork<T>(
  session: CtlSession,
  { name, hint, look }: ClusterWork<T>,
): Promise<T> {
  const { signal, timeoutMs } = session;
  const clock = systemClock();
  const startedMs = clock.nowMs();
  let printed = "";
  const found = await pollUntil(async () => {
    const { text, result } = await look();
    // Print one line per 10 % of a clone.
    const step = text.replace(/\d %$/, "");
    if (step !== printed && text !== "") await printNote(session, text);
    printed = step;
    return result;
  }, { clock, timeoutMs, everyMs: POLL_MS, signal }).catch((error) => {
    if (signal.aborted) return null;
    if (!(error instanceof CommandFailure)) throw error;
    throw new CommandFailure(
      `${name} may go on, but can't be watched: ${error.message}`,
      EXIT.unknown,
      [hint],
    );
  });
  if (found === null) {
    throw signal.aborted
      ? new CommandFailure(`Interrupted. ${name} goes on`, EXIT.interrupted, [
        hint,
      ])
      : new CommandFailure(
        `${name} has not finished in time; it goes on`,
        EXIT.unknown,
        [hint],
      );
  }
  await printNote(
    session,
    `Waited ${formatElapsed(clock.nowMs() - startedMs)}`,
  );
  return found;
}

/**
 * `--watch`: repeats a command's output at an interval, as full screens on a terminal and as JSON lines elsewhere.
 *
 * @module
 */
import { pause, systemClock } from "../../base/mod.ts";
import type { Outcome } from "../framework/command.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { type OptionSpec, optionWithDefault, valueOption } from "../framework/options.ts";
import { secondsType } from "../framework/value_types.ts";
import { ApiFailure } from "./api_failure.ts";
import type { CtlSession, Lines } from "./session.ts";

const MIN_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 3_600_000;
const INTERVAL_TYPE = secondsType("SECONDS", MIN_INTERVAL_MS, MAX_INTERVAL_MS);

/** Moves the cursor to the top left, and erases the screen and the scrollback. */
const CLEAR_SCREEN = "\x1b[H\x1b[2J\x1b[3J";

/** The output of one run of a command that supports `--watch`. */
export interface WatchOutput {
  /** What `--json` prints. */
  readonly body: Readonly<Record<string, unknown>>;
  /** The human-readable form. */
  readonly text: Lines;
  /** The exit code without `--watch`. */
  readonly exitCode?: number;
}

/** `--watch`, the interval in milliseconds or null. */
export const WATCH_OPTION: OptionSpec<number | null> = valueOption(
  INTERVAL_TYPE,
  "Refresh every 2 s or SECONDS until Ctrl-C; prints lines of JSON if the output is not a terminal",
  { short: "w", alone: "2s" },
);

/** `--interval`, in milliseconds. */
export const WATCH_INTERVAL_OPTION: OptionSpec<number> = optionWithDefault(
  INTERVAL_TYPE,
  "2s",
  "The refresh interval",
);

/** Turns a failure into a frame. A watched node may be down for a while, which must not end the command. */
function outputOfFailure(error: unknown): WatchOutput {
  if (!(error instanceof CommandFailure)) throw error;
  const problem = error instanceof ApiFailure ? error.problem.body : {};
  const body = { error: { detail: error.message, ...problem } };
  return { body, text: error.text, exitCode: error.exitCode };
}

/**
 * Prints a command's output once if `intervalMs` is null. Otherwise repeats it until Ctrl-C, or until `count` frames
 * are printed, in which case the last frame determines the exit code.
 */
export async function printOrWatch(
  session: CtlSession,
  intervalMs: number | null,
  fetchOutput: () => Promise<WatchOutput>,
  count = Infinity,
): Outcome {
  if (intervalMs === null) {
    const { body, text, exitCode } = await fetchOutput();
    await session.print(body, text);
    return exitCode;
  }

  const { io, signal, paint } = session;
  for (let frame = 1; !signal.aborted; frame++) {
    const { body, text, exitCode } = await fetchOutput().catch(outputOfFailure);
    if (signal.aborted) break;
    const time = io.now().toISOString();
    const screen = [CLEAR_SCREEN + paint("dim", `${time}, press Ctrl-C to exit`), "", text, ""].flat().join("\n");
    await session.printItem({ time, ...body }, io.outIsTerminal ? screen : undefined);
    if (frame === count) return exitCode;
    await pause(systemClock(), intervalMs, signal);
  }
  return EXIT.interrupted;
}

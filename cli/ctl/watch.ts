import { formatStreamItem } from "./output.ts";
import { messageOf, pause, systemClock } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  optionalValueOption,
  type OptionSpec,
  optionWithDefault,
} from "../options.ts";
import { escapeLine } from "../style.ts";
import { secondsType } from "../text_types.ts";
import { ApiFailure } from "./problem.ts";
import { type CtlSession, printResult } from "./session.ts";

const DEFAULT_INTERVAL_MS = 2000;
const MIN_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 3_600_000;
const INTERVAL_TYPE = secondsType("SECONDS", MIN_INTERVAL_MS, MAX_INTERVAL_MS);

const CLEAR_SCREEN = "\x1b[H\x1b[2J\x1b[3J";

/** The output of one run of a command that supports `--watch`. */
export interface WatchOutput {
  /** What `--json` prints. */
  readonly body: Readonly<Record<string, unknown>>;
  /** The human-readable form. */
  readonly text: string;
  /** The exit code without `--watch`. */
  readonly exitCode: number;
}

/** `--watch`, the interval in milliseconds or null. */
export const WATCH_OPTION: OptionSpec<number | null> = optionalValueOption(
  INTERVAL_TYPE,
  DEFAULT_INTERVAL_MS,
  {
    short: "w",
    help:
      "Refresh every 2 s or SECONDS until Ctrl-C; prints lines of JSON if the output is not a terminal",
  },
);

/** `--interval`, in milliseconds. */
export const WATCH_INTERVAL_OPTION: OptionSpec<number> = optionWithDefault(
  INTERVAL_TYPE,
  DEFAULT_INTERVAL_MS,
  { help: "The time between two frames", fallback: "default 2s" },
);

function errorBody(error: unknown): Readonly<Record<string, unknown>> {
  const problem = error instanceof ApiFailure ? error.problem.body : {};
  return { error: { detail: messageOf(error), ...problem } };
}

/** A watched node may be down for a while, so a failure is displayed instead of ending the command. */
async function outputOrError(
  fetchOutput: () => Promise<WatchOutput>,
): Promise<WatchOutput> {
  try {
    return await fetchOutput();
  } catch (error) {
    if (!(error instanceof CommandFailure)) throw error;
    const text = [`pgraft: ${error.message}`, ...error.hints].map(escapeLine)
      .join(
        "\n  ",
      );
    return { body: errorBody(error), text, exitCode: error.exitCode };
  }
}

async function showOnce(
  session: CtlSession,
  fetchOutput: () => Promise<WatchOutput>,
): Promise<number> {
  const { body, text, exitCode } = await fetchOutput();
  await printResult(session, body, text);
  return exitCode;
}

/**
 * Prints a command's output once, or repeatedly with `--watch`.
 *
 * @param session The session.
 * @param intervalMs The value of {@linkcode WATCH_OPTION}.
 * @param fetchOutput Fetches and formats the output.
 * @param count The number of frames after which to end.
 * @returns The exit code.
 */
export async function printOrWatch(
  session: CtlSession,
  intervalMs: number | null,
  fetchOutput: () => Promise<WatchOutput>,
  count = Infinity,
): Promise<number> {
  if (intervalMs === null) return await showOnce(session, fetchOutput);
  const { io, output, signal, paint } = session;
  for (let frame = 1; !signal.aborted; frame++) {
    const { body, text, exitCode } = await outputOrError(fetchOutput);
    if (signal.aborted) break;
    const time = io.now().toISOString();
    const title = paint("dim", `${time}, Ctrl-C ends`);
    await io.out(
      output !== "table" || !io.outIsTerminal
        ? formatStreamItem(output === "table" ? "json" : output, {
          time,
          ...body,
        })
        : `${CLEAR_SCREEN}${title}\n\n${text}\n`,
    );
    if (frame === count) return exitCode;
    await pause(systemClock(), intervalMs, signal);
  }
  return EXIT.interrupted;
}

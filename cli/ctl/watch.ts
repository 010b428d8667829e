import { pause, readEvents, type StreamEvent, systemClock, Watchdog } from "../../base/mod.ts";
import type { Outcome } from "../framework/command.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { type OptionSpec, optionWithDefault, valueOption } from "../framework/options.ts";
import { secondsType } from "../framework/value_types.ts";
import { ApiFailure } from "./client.ts";
import type { CtlSession, Lines } from "./session.ts";

const MIN_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 3_600_000;
const INTERVAL_TYPE = secondsType("SECONDS", MIN_INTERVAL_MS, MAX_INTERVAL_MS);

const CLEAR_SCREEN = "\x1b[H\x1b[2J\x1b[3J";
/** A stream that is silent for this long counts as broken. Nodes send a keep-alive every 5 s. */
const SILENCE_MS = 15_000;
const RECONNECT_PAUSE_MS = 100;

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
  "The time between two frames",
);

/** A watched node may be down for a while, so a failure is displayed instead of ending the command. */
function outputOfFailure(error: unknown): WatchOutput {
  if (!(error instanceof CommandFailure)) throw error;
  const body = { error: { detail: error.message, ...error instanceof ApiFailure && error.problem.body } };
  return { body, text: error.text, exitCode: error.exitCode };
}

/** Prints a command's output once, or repeatedly with `--watch`. */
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
    const screen = [CLEAR_SCREEN + paint("dim", `${time}, Ctrl-C ends`), "", text, ""].flat().join("\n");
    await session.printItem({ time, ...body }, io.outIsTerminal ? screen : undefined);
    if (frame === count) return exitCode;
    await pause(systemClock(), intervalMs, signal);
  }
  return EXIT.interrupted;
}

/**
 * Follows an event stream until Ctrl-C, or to its end if it is `once`. If it breaks, tries for up to --timeout to
 * reconnect to any node, and resumes after the last event.
 */
export async function followEventStream(
  session: CtlSession,
  path: string,
  onEvent: (event: StreamEvent) => Promise<void>,
  once = false,
): Outcome {
  const { client, signal, timeoutMs } = session;
  // A failure of the first connection is reported at once.
  let retryUntilMs = 0;
  let headers = {};
  while (!signal.aborted) {
    const body = await client.stream(path, headers).catch((error) => {
      const isOver = error instanceof ApiFailure || performance.now() >= retryUntilMs;
      if (isOver && !signal.aborted) throw error;
      return null;
    });
    if (body !== null) {
      for await (const event of eventsUntilSilence(body, signal)) {
        await onEvent(event);
        if (event.id !== null) headers = { "last-event-id": event.id };
      }
      if (once) return;
      if (signal.aborted) break;
      retryUntilMs = performance.now() + timeoutMs;
      await session.note("The stream ended; opening it again");
    }
    await pause(systemClock(), RECONNECT_PAUSE_MS, signal);
  }
  return EXIT.interrupted;
}

async function* eventsUntilSilence(body: ReadableStream, signal: AbortSignal): AsyncGenerator<StreamEvent> {
  using watchdog = new Watchdog(systemClock(), signal);
  watchdog.arm(SILENCE_MS);
  const watched = new TransformStream({
    transform: (chunk, controller) => {
      watchdog.arm(SILENCE_MS);
      controller.enqueue(chunk);
    },
  });
  try {
    yield* readEvents(body.pipeThrough(watched), watchdog);
  } catch {
    // A broken connection counts as the end of the stream.
  }
}

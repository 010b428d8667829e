import * as v from "valibot";
import {
  messageOf,
  pause,
  readEvents,
  type StreamEvent,
  systemClock,
} from "../../base/mod.ts";
import {
  optionalValueOption,
  type OptionSpec,
  optionWithDefault,
  secondsType,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { formatStreamItem } from "./output.ts";
import { ApiFailure } from "./problem.ts";
import { type CtlSession, printNote, printResult } from "./session.ts";

const DEFAULT_INTERVAL_MS = 2000;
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

/** The event stream to follow, and its handler. */
interface FollowedStream {
  /** The route, with its query. */
  path(): string;
  /** The ID of the last event received, or null. */
  lastEventId(): string | null;
  /**
   * Handles an event.
   *
   * @returns An exit code to stop, or null to continue.
   */
  onEvent(event: StreamEvent): Promise<number | null>;
  /** Whether the stream ends by itself. */
  readonly once: boolean;
}

/**
 * Follows an event stream until Ctrl-C. If the stream breaks, tries for up to --timeout to reconnect to any node, and
 * resumes after the last event.
 *
 * @param session The session.
 * @param followed The stream and its handler.
 * @returns The exit code.
 */
export async function followEventStream(
  session: CtlSession,
  followed: FollowedStream,
): Promise<number> {
  const { signal, timeoutMs } = session;
  // A failure of the first connection is reported at once.
  let retryUntilMs = 0;
  while (!signal.aborted) {
    const body = await openStream(session, followed).catch((error) => {
      const isOver = error instanceof ApiFailure ||
        performance.now() >= retryUntilMs;
      if (isOver && !signal.aborted) throw error;
      return null;
    });
    if (body !== null) {
      const ended = await consumeEvents(session, body, followed);
      if (ended !== null) return ended;
      if (followed.once) return EXIT.ok;
      if (signal.aborted) break;
      retryUntilMs = performance.now() + timeoutMs;
      await printNote(session, "The stream ended; opening it again");
    }
    await pause(systemClock(), RECONNECT_PAUSE_MS, signal);
  }
  return EXIT.interrupted;
}

async function openStream(
  { client }: CtlSession,
  { path, lastEventId }: FollowedStream,
): Promise<ReadableStream<Uint8Array<ArrayBuffer>>> {
  const last = lastEventId();
  const body = await client.call(v.unknown(), {
    method: "GET",
    path: path(),
    isIdempotent: true,
    isStream: true,
    ...(last === null ? {} : { headers: { "last-event-id": last } }),
  });
  if (body instanceof ReadableStream) return body;
  throw new CommandFailure("The node answered with no stream", EXIT.failure);
}

/** Handles events until the stream ends or times out. Returns the handler's exit code, if it gave one. */
async function consumeEvents(
  { signal }: CtlSession,
  body: ReadableStream<Uint8Array<ArrayBuffer>>,
  { onEvent }: FollowedStream,
): Promise<number | null> {
  const leaving = new AbortController();
  const leave = (): void => leaving.abort();
  signal.addEventListener("abort", leave);
  let timer = setTimeout(leave, SILENCE_MS);
  const watchdog = new TransformStream<
    Uint8Array<ArrayBuffer>,
    Uint8Array<ArrayBuffer>
  >({
    transform: (chunk, controller) => {
      clearTimeout(timer);
      timer = setTimeout(leave, SILENCE_MS);
      controller.enqueue(chunk);
    },
  });
  const events = readEvents(body.pipeThrough(watchdog), leaving);
  try {
    while (true) {
      // A broken connection counts as the end of the stream.
      const next = await events.next().catch(() => null);
      if (next === null || next.done) return null;
      const ended = await onEvent(next.value);
      if (ended !== null) return ended;
    }
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", leave);
    await events.return(undefined);
  }
}

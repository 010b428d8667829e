import * as v from "valibot";
import {
  pause,
  readEvents,
  type StreamEvent,
  systemClock,
} from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { ApiFailure } from "./problem.ts";
import { type CtlSession, printNote } from "./session.ts";

/** A stream that is silent for this long counts as broken. Nodes send a keep-alive every 5 s. */
const SILENCE_MS = 15_000;
const RECONNECT_PAUSE_MS = 100;

/** The event stream to follow, and its handler. */
export interface FollowedStream {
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

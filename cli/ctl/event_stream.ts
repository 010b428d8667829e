/**
 * Follows a stream of server-sent events, and reconnects when a node fails.
 *
 * @module
 */
import { pause, readEvents, type StreamEvent, systemClock, Watchdog } from "../../base/mod.ts";
import type { Outcome } from "../framework/command.ts";
import { commandFailure, EXIT } from "../framework/failure.ts";
import { ApiFailure } from "./api_failure.ts";
import type { CtlSession } from "./session.ts";

/** A stream without data for this long counts as broken. Nodes send a keep-alive every 5 s. */
const IDLE_TIMEOUT_MS = 15_000;
const RECONNECT_PAUSE_MS = 100;

/**
 * Follows an event stream until Ctrl-C, or to its end if `once` is set. If it breaks, tries for up to --timeout to
 * reconnect to any node, and resumes after the last event.
 */
export async function followEventStream(
  session: CtlSession,
  path: string,
  onEvent: (event: StreamEvent) => Promise<void>,
  { once } = { once: false },
): Outcome {
  const { signal, timeoutMs } = session;
  let retryUntilMs: number | null = null;
  let headers: Record<string, string> = {};
  while (!signal.aborted) {
    const body = await openStream(session, path, headers, retryUntilMs);
    if (body === null) break;

    let isBroken = false;
    for await (const event of readUntilDisconnect(body, signal)) {
      if (event === "broken") {
        isBroken = true;
        break;
      }
      await onEvent(event);
      if (event.id !== null) headers = { "last-event-id": event.id };
    }
    if (signal.aborted) break;
    if (once && isBroken) {
      throw commandFailure("The connection was lost, so events may be missing. Run the command again");
    }
    if (once) return;

    retryUntilMs = performance.now() + timeoutMs;
    await session.note("The event stream was closed; reconnecting");
    await pause(systemClock(), RECONNECT_PAUSE_MS, signal);
  }
  return EXIT.interrupted;
}

/**
 * Opens the stream, and returns null after Ctrl-C. Connection failures are retried until `retryUntilMs`, which is null
 * for the first connection, so that a wrong address is reported at once. A node's refusal is always final.
 */
async function openStream(
  { client, signal }: CtlSession,
  path: string,
  headers: Record<string, string>,
  retryUntilMs: number | null,
): Promise<ReadableStream | null> {
  while (!signal.aborted) {
    try {
      return await client.stream(path, headers);
    } catch (error) {
      if (signal.aborted) break;
      const isRefused = error instanceof ApiFailure;
      const hasTimeLeft = retryUntilMs !== null && performance.now() < retryUntilMs;
      if (isRefused || !hasTimeLeft) throw error;
      await pause(systemClock(), RECONNECT_PAUSE_MS, signal);
    }
  }
  return null;
}

/** Yields events until the stream ends. The last value is "broken" if it fails or is idle for too long. */
async function* readUntilDisconnect(body: ReadableStream, signal: AbortSignal): AsyncGenerator<StreamEvent | "broken"> {
  using watchdog = new Watchdog(systemClock(), signal);
  watchdog.arm(IDLE_TIMEOUT_MS);
  const watched = new TransformStream({
    transform: (chunk, controller) => {
      watchdog.arm(IDLE_TIMEOUT_MS);
      controller.enqueue(chunk);
    },
  });
  try {
    yield* readEvents(body.pipeThrough(watched), watchdog);
    if (watchdog.signal.aborted) yield "broken";
  } catch {
    // A reset and unreadable data have the same remedy: a new connection.
    yield "broken";
  }
}

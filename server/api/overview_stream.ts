import { every, systemClock, type Timer } from "../../base/mod.ts";
import type { RouteResponse } from "../http/mod.ts";
import { Problem, type Right } from "../request/mod.ts";
import type { NodeContext } from "./context.ts";
import { followStream } from "./follow.ts";

/** How many pages a node serves at once; more are refused as busy, and go to another node. */
export const MAX_OVERVIEW_STREAMS = 500;
/** The time between two lines while nothing happens. */
const REFRESH_MS = 2000;
/** A failover makes many events. They share a line, so that open pages take little from the takeover. */
const GATHER_MS = 100;
/** The client then calls again, so a revoked token stops working. */
const STREAM_LIFE_MS = 60_000;

type StreamContext = Pick<NodeContext, "journal" | "stopSignal">;

/** Tells all streams when the overview may have changed. It has timers only while somebody listens. */
function watchForNews(
  { journal, stopSignal }: StreamContext,
  tell: () => void,
): () => void {
  const clock = systemClock();
  let gathering: Timer | null = null;
  const ticking = every(clock, REFRESH_MS, tell);
  const unsubscribe = journal.onEvent(() => {
    gathering ??= clock.after(GATHER_MS, () => {
      gathering = null;
      tell();
    });
  });
  stopSignal.addEventListener("abort", tell);
  return () => {
    ticking.cancel();
    gathering?.cancel();
    unsubscribe();
    stopSignal.removeEventListener("abort", tell);
  };
}

/**
 * Returns the function that starts a stream of overviews. All streams share each line, so a hundred pages cost one
 * rendering. A slow client skips lines.
 */
export function createOverviewStreams(
  context: StreamContext,
  render: () => object,
): (right: Right, signal: AbortSignal) => RouteResponse {
  const listeners = new Set<() => void>();
  const lines = new Map<Right, Uint8Array>();
  let stopWatching = (): void => {};
  const lineFor = (right: Right): Uint8Array => {
    const line = lines.get(right) ??
      new TextEncoder().encode(`${JSON.stringify({ right, ...render() })}\n`);
    lines.set(right, line);
    return line;
  };
  // The client's next call gets the error.
  const lineOrNull = (right: Right): Uint8Array | null => {
    try {
      return lineFor(right);
    } catch {
      return null;
    }
  };
  const tell = (): void => {
    lines.clear();
    for (const listener of [...listeners]) listener();
  };
  return (right, signal) => {
    if (listeners.size >= MAX_OVERVIEW_STREAMS) {
      const detail =
        `${MAX_OVERVIEW_STREAMS} pages follow this node; ask another node`;
      throw new Problem("busy", detail, { headers: { "retry-after": "1" } });
    }
    if (listeners.size === 0) lines.clear();
    const endMs = performance.now() + STREAM_LIFE_MS;
    let sent = lineFor(right);
    const stream = followStream<Uint8Array>({
      signal,
      first: sent,
      keepAlive: () => null,
      next: (end) => {
        const isOver = context.stopSignal.aborted || performance.now() > endMs;
        const line = isOver ? null : lineOrNull(right);
        if (line === null) end();
        return line === null || line === sent ? [] : [sent = line];
      },
      subscribe: ({ changed }) => {
        if (listeners.size === 0) stopWatching = watchForNews(context, tell);
        listeners.add(changed);
        return () => {
          listeners.delete(changed);
          if (listeners.size === 0) stopWatching();
        };
      },
    });
    const contentType = "application/x-ndjson";
    return { status: 200, contentType, text: "", stream };
  };
}

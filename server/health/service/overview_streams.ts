/**
 * Pushes the overview to the web UI as newline-delimited JSON, after each event and at a fixed interval.
 *
 * @module
 */
import { every, systemClock, type Timer } from "../../../base/mod.ts";
import type { Right } from "../../platform/http/contract.ts";
import { busyProblem } from "../../platform/http/problem.ts";
import type { RouteResponse } from "../../platform/http/route.ts";
import { followStream } from "../../platform/http/streams.ts";
import type { LocalNode } from "../../platform/local_node.ts";

/** How many pages a node serves at once; more are refused as busy, and go to another node. */
export const MAX_OVERVIEW_STREAMS = 500;
/** The time between two lines while nothing happens. */
const REFRESH_MS = 2000;
/** A failover makes many events. They share a line, so that open pages take little from the takeover. */
const GATHER_MS = 100;
/** The client then calls again, so a revoked token stops working. */
const STREAM_LIFE_MS = 60_000;

/** Streams of overviews. All share each line, so a hundred pages cost one rendering. A slow client skips lines. */
export class OverviewStreams {
  readonly #listeners = new Set<() => void>();
  readonly #lines = new Map<Right, Uint8Array>();
  #stopWatching = (): void => {};

  constructor(private readonly node: Pick<LocalNode, "journal" | "signal">, private readonly render: () => object) {}

  follow(right: Right, signal: AbortSignal): RouteResponse {
    const listeners = this.#listeners;
    if (listeners.size >= MAX_OVERVIEW_STREAMS) {
      throw busyProblem(`${MAX_OVERVIEW_STREAMS} pages follow this node; ask another node`);
    }
    if (listeners.size === 0) this.#lines.clear();
    const endMs = performance.now() + STREAM_LIFE_MS;
    let sent = this.#line(right);
    const stream = followStream<Uint8Array>({
      signal,
      first: sent,
      keepAlive: () => null,
      next: (end) => {
        try {
          if (!this.node.signal.aborted && performance.now() <= endMs) {
            const line = this.#line(right);
            return line === sent ? [] : [sent = line];
          }
        } catch {
          // The client's next call gets the error.
        }
        end();
        return [];
      },
      subscribe: ({ changed }) => {
        if (listeners.size === 0) this.#watch();
        listeners.add(changed);
        return () => {
          listeners.delete(changed);
          if (listeners.size === 0) this.#stopWatching();
        };
      },
    });
    return { status: 200, contentType: "application/x-ndjson", text: "", stream };
  }

  #line(right: Right): Uint8Array {
    const line = this.#lines.get(right) ?? new TextEncoder().encode(`${JSON.stringify({ right, ...this.render() })}\n`);
    this.#lines.set(right, line);
    return line;
  }

  /** Tells all streams when the overview may have changed. There are timers only while somebody listens. */
  #watch(): void {
    const { journal, signal } = this.node;
    const tell = (): void => {
      this.#lines.clear();
      for (const listener of [...this.#listeners]) listener();
    };
    const clock = systemClock();
    let gathering: Timer | null = null;
    const ticking = every(clock, REFRESH_MS, tell);
    const unsubscribe = journal.onEvent(() => {
      gathering ??= clock.after(GATHER_MS, () => {
        gathering = null;
        tell();
      });
    });
    signal.addEventListener("abort", tell);
    this.#stopWatching = () => {
      ticking.cancel();
      gathering?.cancel();
      unsubscribe();
      signal.removeEventListener("abort", tell);
    };
  }
}

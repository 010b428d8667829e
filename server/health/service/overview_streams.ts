/**
 * Pushes the overview to the web UI as newline-delimited JSON, after each event and at a fixed interval.
 *
 * @module
 */
import { every, messageOf, systemClock, type Timer } from "../../../base/mod.ts";
import type { Permission } from "../../platform/http/contract.ts";
import { busyProblem } from "../../platform/http/problem.ts";
import type { RouteResponse } from "../../platform/http/route.ts";
import { followStream } from "../../platform/http/streams.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";

/** The limit on concurrent streams. Further browsers are rejected as busy, and try another node. */
export const MAX_OVERVIEW_STREAMS = 500;
/** The time between two lines while nothing happens. */
const REFRESH_MS = 2000;
/** Events within this time share one update, so that open browsers take little CPU time from a failover. */
const DEBOUNCE_MS = 100;
/** A stream ends after this time. The client must then authenticate again, so a revoked token stops working. */
const STREAM_LIFE_MS = 60_000;

/** The open streams. They share each rendering, and a slow client skips updates instead of queueing them. */
export class OverviewStreams {
  readonly #listeners = new Set<() => void>();
  /** The current line for each permission level. Cleared whenever the overview may have changed. */
  readonly #lines = new Map<Permission, Uint8Array>();
  #stopWatching = (): void => {};

  constructor(private readonly node: Pick<LocalNode, "journal" | "signal">, private readonly render: () => object) {}

  /** Opens a stream that starts with the current overview. */
  follow(permission: Permission, signal: AbortSignal): RouteResponse {
    if (this.#listeners.size >= MAX_OVERVIEW_STREAMS) {
      throw busyProblem(`Too many web UI connections (limit: ${MAX_OVERVIEW_STREAMS}). Connect to another node`);
    }

    // Nothing invalidates the cache while there is no listener.
    if (this.#listeners.size === 0) this.#lines.clear();
    const endMs = performance.now() + STREAM_LIFE_MS;
    let sent = this.#line(permission);
    const stream = followStream<Uint8Array>({
      signal,
      first: sent,
      keepAlive: () => null,
      next: (end) => {
        const isOver = this.node.signal.aborted || performance.now() > endMs;
        const line = isOver ? null : this.#tryLine(permission);
        if (line === null) {
          end();
          return [];
        }
        // Comparing by identity is enough: `#line` returns the same array until the cache is cleared.
        if (line === sent) return [];
        sent = line;
        return [line];
      },
      subscribe: ({ changed }) => this.#subscribe(changed),
    });
    return { status: 200, contentType: "application/x-ndjson", text: "", stream };
  }

  /** Adds a listener, and returns the function that removes it. Timers run only while there are listeners. */
  #subscribe(listener: () => void): () => void {
    if (this.#listeners.size === 0) this.#watch();
    this.#listeners.add(listener);
    return () => {
      this.#listeners.delete(listener);
      if (this.#listeners.size === 0) this.#stopWatching();
    };
  }

  /** Returns null on any error. A stream cannot carry one, but the client gets it when it reconnects. */
  #tryLine(permission: Permission): Uint8Array | null {
    try {
      return this.#line(permission);
    } catch (error) {
      logger("api").debug("Closing a web UI update stream after an error", { reason: messageOf(error) });
      return null;
    }
  }

  /** Returns the current overview as an encoded line, and renders it only if it is not cached. */
  #line(permission: Permission): Uint8Array {
    const line = this.#lines.get(permission) ??
      new TextEncoder().encode(`${JSON.stringify({ permission, ...this.render() })}\n`);
    this.#lines.set(permission, line);
    return line;
  }

  /** Notifies all streams whenever the overview may have changed, until the last one closes. */
  #watch(): void {
    const { journal, signal } = this.node;
    const notify = (): void => {
      this.#lines.clear();
      for (const listener of [...this.#listeners]) listener();
    };
    const clock = systemClock();
    let debounce: Timer | null = null;
    const ticker = every(clock, REFRESH_MS, notify);
    const unsubscribe = journal.onEvent(() => {
      debounce ??= clock.after(DEBOUNCE_MS, () => {
        debounce = null;
        notify();
      });
    });
    signal.addEventListener("abort", notify);
    this.#stopWatching = () => {
      ticker.cancel();
      debounce?.cancel();
      unsubscribe();
      signal.removeEventListener("abort", notify);
    };
  }
}

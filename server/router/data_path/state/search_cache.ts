/**
 * An event loop's cache of database searches. Before a session may move to another server, a node searches its database
 * for objects that make this unsafe (see server/router/search). That takes a while, so the loop does not wait: it polls
 * this cache while the sessions continue.
 *
 * @module
 */
import type { MemberId } from "../../../../pg/cluster/mod.ts";
import type { MainThread } from "../ipc/main_thread.ts";
import type { DatabaseMoveFacts } from "../scripts/database_facts.ts";

/** How many searches a loop asks for at a time. */
const MAX_SEARCHING = 16;

/** A finished search of one database on one server. */
export interface Search {
  /** Its key in the cache. */
  readonly key: string;
  readonly member: MemberId;
  readonly startedMs: number;
  readonly result:
    | { readonly kind: "failed"; readonly reason: string }
    | { readonly kind: "done"; readonly facts: DatabaseMoveFacts };
}

interface CacheEntry {
  readonly startedMs: number;
  /** Null while the search is running. */
  finished: Search | null;
}

/** The running and finished searches, by server and database. */
export class SearchCache {
  readonly #entries = new Map<string, CacheEntry>();
  /** Includes searches whose entries were removed meanwhile. */
  #running = 0;

  constructor(private readonly main: MainThread) {}

  get isSearching(): boolean {
    return this.#running > 0;
  }

  /** Returns a database's search, or null until it has finished. Starts the search if necessary. */
  poll(member: MemberId, database: string, nowMs: number): Search | null {
    const key = `${member}\0${database}`;
    const existing = this.#entries.get(key);
    if (existing) return existing.finished;
    // Nothing is recorded at the limit, so a later poll starts the search.
    if (this.#running >= MAX_SEARCHING) return null;

    const entry: CacheEntry = { startedMs: nowMs, finished: null };
    this.#entries.set(key, entry);
    this.#running += 1;
    this.main.ask({ kind: "search", member, database }, (answer) => {
      this.#running -= 1;
      // If the entry was removed meanwhile, the outdated result is discarded with it.
      entry.finished = { key, member, startedMs: nowMs, result: parseSearchResult(answer) };
    });
    return null;
  }

  /** Removes an outdated search, unless it was already replaced. Pass the very object that `poll` returned. */
  invalidate(search: Search): void {
    if (this.#entries.get(search.key)?.finished === search) this.#entries.delete(search.key);
  }

  removeStartedBefore(cutoffMs: number): void {
    for (const [key, { startedMs }] of this.#entries) {
      if (startedMs < cutoffMs) this.#entries.delete(key);
    }
  }

  clear(): void {
    this.#entries.clear();
  }
}

/** A node answers with JSON: the facts, or a string that says why the search failed. */
function parseSearchResult(answer: string | null): Search["result"] {
  if (answer === null) return { kind: "failed", reason: "no node responded" };
  const parsed: DatabaseMoveFacts | string = JSON.parse(answer);
  return typeof parsed === "string" ? { kind: "failed", reason: parsed } : { kind: "done", facts: parsed };
}

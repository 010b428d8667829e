/**
 * Streams the changes of keys to a node's watchers. A watcher is only a cursor into the store's history, so a slow one
 * holds no queue. If the history no longer reaches back to its cursor, its stream ends with `compacted`.
 *
 * @module
 */
import type { ServerSentEventMessage } from "@std/http/server-sent-event-stream";
import type { RaftServer } from "../../raft/mod.ts";
import type { ByteString } from "../../raft/node/mod.ts";
import type { CallerLoad } from "../platform/http/caller_load.ts";
import { Problem } from "../platform/http/problem.ts";
import { followStream, type StreamListener } from "../platform/http/streams.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { KV } from "./state.ts";
import { compactedEvent, progressEvent, revisionEvent, stoppingEvent } from "./watch_events.ts";

/** The delay before a client reconnects. */
const RETRY_MS = 1000;
/** How many watchers a node serves at once; more are refused as busy. */
export const MAX_WATCHERS = 2000;
/** The interval of progress events. */
const PROGRESS_INTERVAL_MS = 5000;

type WatchedNode = Pick<LocalNode, "stage" | "signal" | "state"> & { readonly raft: Pick<RaftServer, "onChange"> };

interface KeyWatchOptions {
  readonly isWatched: (key: ByteString) => boolean;
  /** The last revision that the watcher knows. */
  readonly after: number;
  /** Whether each change includes the record that it replaced. */
  readonly withPrevious: boolean;
  /** Aborted when the watcher disconnects. */
  readonly signal: AbortSignal;
  /** The caller's memory quota. The history is read only while the caller is below it. */
  readonly load?: CallerLoad | undefined;
}

/** The status of one watcher. */
interface WatcherView {
  readonly id: number;
  /** The number of revisions sent. */
  readonly sentRevisions: number;
  /** The last revision processed. */
  readonly through: number;
}

interface Watcher extends StreamListener {
  readonly cursor: WatcherView;
}

/** The watchers of one node. */
export class WatchHub {
  readonly #watchers = new Set<Watcher>();
  #nextId = 1;
  /** The hub listens for changes only while it has watchers. */
  #unsubscribe: (() => void) | null = null;

  constructor(private readonly node: WatchedNode) {}

  /** All watchers, oldest first. */
  list(): WatcherView[] {
    return [...this.#watchers].map(({ cursor }) => ({ ...cursor }));
  }

  /** Opens a watcher's stream. Throws if the node already serves too many. */
  watch({ isWatched, after, withPrevious, signal, load }: KeyWatchOptions): ReadableStream<ServerSentEventMessage> {
    if (this.#watchers.size >= MAX_WATCHERS) {
      throw new Problem("busy", `Too many watchers (limit: ${MAX_WATCHERS}); close some, or use another node`, {
        headers: { "retry-after": "1" },
      });
    }
    const node = this.node;
    const kv = node.state(KV);
    // Only `next` advances the cursor. The other callbacks and `list` read it.
    const cursor = { id: this.#nextId++, sentRevisions: 0, through: after };
    return followStream<ServerSentEventMessage>({
      signal,
      load,
      first: { ...progressEvent(after), retry: RETRY_MS },
      keepAlive: () => progressEvent(cursor.through),
      // Unlike `next`, this is called even if the client is not reading, so it also ends stalled streams.
      mustEnd: () => {
        if (node.signal.aborted || node.stage === "removed") return stoppingEvent();
        const oldest = kv.oldestRevision();
        const hasMissedChanges = cursor.through + 1 < oldest;
        return hasMissedChanges ? compactedEvent(oldest) : null;
      },
      // Skips the revisions of other keys until there is a message or the history ends.
      next: (end) => {
        while (true) {
          const batch = kv.changes(cursor.through, isWatched);
          if (batch.type === "compacted") {
            end(compactedEvent(batch.oldest));
            return [];
          }
          const messages = batch.revisions.map((revision) => revisionEvent(revision, withPrevious));
          cursor.through = batch.through;
          cursor.sentRevisions += messages.length;
          const isCaughtUp = cursor.through >= kv.revision();
          if (messages.length > 0 || isCaughtUp) return messages;
        }
      },
      subscribe: (listener) => this.#register({ ...listener, cursor }),
    });
  }

  /** Adds a watcher, and returns the function that removes it. */
  #register(watcher: Watcher): () => void {
    this.#watchers.add(watcher);
    this.#unsubscribe ??= this.#listen();
    return () => {
      this.#watchers.delete(watcher);
      if (this.#watchers.size > 0) return;
      this.#unsubscribe?.();
      this.#unsubscribe = null;
    };
  }

  /**
   * Wakes the watchers on each new revision, for progress events, and at shutdown. Returns the function that stops it.
   */
  #listen(): () => void {
    const { raft, signal } = this.node;
    const kv = this.node.state(KV);
    let last = kv.revision();
    const notifyAll = (): void => [...this.#watchers].forEach((watcher) => watcher.changed());
    const unsubscribe = raft.onChange(() => {
      if (kv.revision() === last) return;
      last = kv.revision();
      notifyAll();
    });
    const timer = setInterval(() => [...this.#watchers].forEach((watcher) => watcher.tick()), PROGRESS_INTERVAL_MS);
    signal.addEventListener("abort", notifyAll);
    return () => {
      unsubscribe();
      clearInterval(timer);
      signal.removeEventListener("abort", notifyAll);
    };
  }
}

import type { KvRange, KvRevision } from "../../raft/machines/mod.ts";
import { Problem } from "../request/mod.ts";
import type { NodeContext } from "./context.ts";
import { followStream, type StreamListener } from "./follow.ts";

/** How many watchers a node serves at once; more are refused as busy. */
export const MAX_WATCHERS = 2000;
/** The interval of progress notifications, for watchers that requested them. */
const PROGRESS_INTERVAL_MS = 5000;

/** The parts of the node that watches use. */
export type WatchContext =
  & Pick<NodeContext, "stage" | "stopSignal">
  & {
    readonly raft: Pick<NodeContext["raft"], "onChange">;
    readonly machine: {
      readonly kv: Pick<
        NodeContext["machine"]["kv"],
        "changes" | "revision" | "oldestRevision"
      >;
    };
  };

/** Why the server ended a watch. */
export type WatchEnd =
  /** The watcher fell behind. `oldest` is the first revision that this node retains. */
  | { readonly kind: "compacted"; readonly oldest: number }
  /** The node is stopping or was removed. */
  | { readonly kind: "stopping" };

/** Formats the messages of a watch stream. */
export interface WatchFormat<T> {
  /** The watch is established. The watcher has all revisions up to `through`. */
  started(through: number): T;
  /** A revision; null if all its changes are filtered out. */
  revision(revision: KvRevision): T | null;
  /** All revisions up to `through` were sent; null if the watcher wants no progress notifications. */
  progress(through: number): T | null;
  ended(end: WatchEnd): T;
}

/** The options of one watch. */
export interface KeyWatchOptions<T> extends KvRange {
  /** The last revision that the watcher knows. */
  readonly after: number;
  readonly format: WatchFormat<T>;
  /** Aborted when the watcher disconnects. */
  readonly signal: AbortSignal;
}

/** The status of one watcher. */
export interface WatcherView {
  readonly id: number;
  /** The number of revisions sent. */
  readonly told: number;
  /** The last revision processed. */
  readonly through: number;
}

/** Serves watchers. Each is only a cursor into the store's history, without a queue. */
export interface WatchHub {
  /** Begins a watch. */
  watch<T>(options: KeyWatchOptions<T>): ReadableStream<T>;
  /** The number of watchers. */
  size(): number;
  /** All watchers, oldest first. */
  list(): readonly WatcherView[];
}

interface Watcher extends StreamListener {
  readonly at: WatcherView;
}

interface WatchHubState {
  readonly context: WatchContext;
  readonly watchers: Set<Watcher>;
  nextId: number;
  /** Stops listening for changes; null while there are no watchers. */
  unsubscribe: (() => void) | null;
}

/**
 * Creates the hub. It listens for changes only while it has watchers.
 *
 * @param context The node.
 */
export function createWatchHub(context: WatchContext): WatchHub {
  const hub: WatchHubState = {
    context,
    watchers: new Set(),
    nextId: 1,
    unsubscribe: null,
  };
  return {
    size: () => hub.watchers.size,
    list: () => [...hub.watchers].map(({ at }) => ({ ...at })),
    watch: (options) => {
      if (hub.watchers.size >= MAX_WATCHERS) {
        throw new Problem(
          "busy",
          `${MAX_WATCHERS} watchers are served; end some, or watch another node`,
          { headers: { "retry-after": "1" } },
        );
      }
      return createWatch(hub, options);
    },
  };
}

function addWatcher(hub: WatchHubState, watcher: Watcher): void {
  hub.watchers.add(watcher);
  hub.unsubscribe ??= listen(hub);
}

function removeWatcher(hub: WatchHubState, watcher: Watcher): void {
  hub.watchers.delete(watcher);
  if (hub.watchers.size > 0) return;
  hub.unsubscribe?.();
  hub.unsubscribe = null;
}

function listen({ context, watchers }: WatchHubState): () => void {
  const { raft, machine, stopSignal } = context;
  let last = machine.kv.revision();
  const all = (): void => {
    for (const watcher of [...watchers]) watcher.changed();
  };
  const forget = raft.onChange(() => {
    const revision = machine.kv.revision();
    if (revision === last) return;
    last = revision;
    all();
  });
  const timer = setInterval(() => {
    for (const watcher of [...watchers]) watcher.tick();
  }, PROGRESS_INTERVAL_MS);
  stopSignal.addEventListener("abort", all);
  return () => {
    forget();
    clearInterval(timer);
    stopSignal.removeEventListener("abort", all);
  };
}

function createWatch<T>(
  hub: WatchHubState,
  options: KeyWatchOptions<T>,
): ReadableStream<T> {
  const { format, signal } = options;
  const at = { id: hub.nextId++, told: 0, through: options.after };
  return followStream({
    signal,
    first: format.started(at.through),
    keepAlive: () => format.progress(at.through),
    mustEnd: () => {
      const reason = endReasonOf(hub, at.through);
      return reason && format.ended(reason);
    },
    next: (end) => {
      const batch = nextBatch(hub, options, at.through);
      if (batch.end) end(format.ended(batch.end));
      at.through = batch.through;
      at.told += batch.chunks.length;
      return batch.chunks;
    },
    subscribe: (listener) => {
      const watcher = { ...listener, at };
      addWatcher(hub, watcher);
      return () => removeWatcher(hub, watcher);
    },
  });
}

/** Why a watch at revision `through` must end; null if it can continue. */
function endReasonOf(
  { context }: WatchHubState,
  through: number,
): WatchEnd | null {
  const { stopSignal, stage, machine } = context;
  if (stopSignal.aborted || stage() === "removed") return { kind: "stopping" };
  const oldest = machine.kv.oldestRevision();
  return through + 1 < oldest ? { kind: "compacted", oldest } : null;
}

interface WatchBatch<T> {
  readonly chunks: readonly T[];
  readonly through: number;
  readonly end: WatchEnd | null;
}

/** Returns the next chunks. Skips filtered revisions until there is a chunk or the history ends. */
function nextBatch<T>(
  { context: { machine: { kv } } }: WatchHubState,
  { key, rangeEnd, format }: KeyWatchOptions<T>,
  after: number,
): WatchBatch<T> {
  let through = after;
  while (true) {
    const next = kv.changes({ key, rangeEnd, after: through });
    if (next.type === "compacted") {
      const end = { kind: "compacted", oldest: next.oldest } as const;
      return { chunks: [], through, end };
    }
    through = next.through;
    const chunks = next.revisions.flatMap((one) => format.revision(one) ?? []);
    const isAll = through >= kv.revision();
    if (isAll || chunks.length > 0) return { chunks, through, end: null };
  }
}

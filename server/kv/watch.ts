import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http";
import { textToByteString } from "../../raft/node/mod.ts";
import { type NodeContext, requireMember } from "../context.ts";
import {
  booleanParameter,
  defineRoute,
  optionalIntegerParameter,
  parseIntegerParameter,
  stringParameter,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type {
  Route,
  RouteCall,
  RouteResponse,
} from "../platform/http/route.ts";
import { followStream, type StreamListener } from "../platform/http/streams.ts";
import type { KvRevision } from "./machine.ts";
import { type KvRange, prefixRange } from "./operation.ts";
import { kvRecordToJson, readWithConsistency, requireKeys } from "./routes.ts";
import type { KvChangeJson } from "./schemas.ts";
import type { KvChange } from "./store.ts";

/** The delay before a client reconnects. */
const RETRY_MS = 1000;
/** How many watchers a node serves at once; more are refused as busy. */
export const MAX_WATCHERS = 2000;
/** The interval of progress notifications, for watchers that requested them. */
const PROGRESS_INTERVAL_MS = 5000;

/** The route that watches keys. */
export function watchRoutes(context: NodeContext, hub: WatchHub): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/watch",
      access: "read",
      isForKeys: true,
      summary: "Watch keys by server-sent events, from a revision",
      query: {
        prefix: stringParameter("The key prefix"),
        key: stringParameter("A single key to watch"),
        from: optionalIntegerParameter(
          null,
          "The first revision; the next one if omitted. The Last-Event-ID header names the revision before it and takes precedence",
          { min: 1 },
        ),
        previous: booleanParameter(
          "Include the previous value of each changed key",
        ),
      },
      answers: {
        200: {
          summary: "Events: change, progress, compacted, end",
          contentType: "text/event-stream",
          schema: null,
        },
      },
      handle: ({ query }, call) => watch(context, hub, query, call),
    }),
  ];
}

async function watch(
  context: NodeContext,
  hub: WatchHub,
  { prefix, key, from, previous }: {
    readonly prefix: string;
    readonly key: string;
    readonly from: number | null;
    readonly previous: boolean;
  },
  { request, identity }: RouteCall,
): Promise<RouteResponse> {
  if (prefix !== "" && key !== "") {
    throw new Problem(
      "bad_request",
      "prefix and key exclude each other; send one of them",
    );
  }
  const range: KvRange = key === ""
    ? prefixRange(textToByteString(prefix))
    : { key: textToByteString(key), rangeEnd: "" };
  requireKeys(identity, range);
  const known = request.headers.get("last-event-id");
  const after = known === null
    ? from === null ? null : from - 1
    : parseIntegerParameter("Last-Event-ID", known);
  const start = await resolveWatchStart(context, after);
  if (start.kind === "compacted") throw compactedProblem(start.oldest);
  const stream = hub.watch<ServerSentEventMessage>({
    ...range,
    after: start.after,
    format: eventFormat(previous),
    signal: request.signal,
  });
  return {
    status: 200,
    contentType: "text/event-stream",
    text: "",
    stream: stream.pipeThrough(new ServerSentEventStream()),
  };
}

/** Where a watch begins. */
type WatchStart =
  | { readonly kind: "after"; readonly after: number }
  | { readonly kind: "compacted"; readonly oldest: number };

/**
 * Finds where a watch begins.
 *
 * @param context The node.
 * @param after The last revision that the watcher has; null for the current one. That is read linearizably, so the
 * watch misses no later change and reports none that was acknowledged before the call.
 */
export async function resolveWatchStart(
  context: NodeContext,
  after: number | null,
): Promise<WatchStart> {
  requireMember(context);
  const { kv } = context.machine;
  if (after === null) {
    const revision = await readWithConsistency(
      context,
      false,
      () => kv.revision(),
    );
    return { kind: "after", after: revision };
  }
  const oldest = kv.oldestRevision();
  return after + 1 < oldest
    ? { kind: "compacted", oldest }
    : { kind: "after", after };
}

function compactedProblem(oldest: number): Problem {
  return new Problem("compacted", compactedText(oldest), {
    extra: { oldest_revision: oldest },
  });
}

function compactedText(oldest: number): string {
  return `Changes before revision ${oldest} are compacted on this node; read the keys, and watch from the revision of that response`;
}

function eventFormat(
  withPrevious: boolean,
): WatchFormat<ServerSentEventMessage> {
  const progress = (through: number): ServerSentEventMessage => ({
    event: "progress",
    id: through,
    data: JSON.stringify({ revision: through }),
  });
  return {
    started: (through) => ({ ...progress(through), retry: RETRY_MS }),
    progress,
    revision: (one) => revisionEvent(one, withPrevious),
    ended: endEvent,
  };
}

function revisionEvent(
  { revision, changes }: KvRevision,
  withPrevious: boolean,
): ServerSentEventMessage {
  const shown = changes.map((change) => changeToJson(change, withPrevious));
  const data = JSON.stringify({ revision, changes: shown });
  return { event: "change", id: revision, data };
}

function changeToJson(
  { after, before }: KvChange,
  withPrevious: boolean,
): KvChangeJson {
  const { key, key_base64, ...record } = kvRecordToJson(after);
  const name = key === undefined ? { key_base64 } : { key };
  const change: KvChangeJson = after.version === 0
    ? { type: "delete", ...name, mod_revision: after.modRevision }
    : { type: "put", ...name, ...record };
  if (!withPrevious) return change;
  return { ...change, previous: before ? kvRecordToJson(before) : null };
}

/** The event has no ID, so a reconnecting client sends the last revision that it received. */
function endEvent(end: WatchEnd): ServerSentEventMessage {
  if (end.kind === "stopping") {
    const detail = "The node is stopping; watch another one";
    const data = JSON.stringify({ code: "stopping", detail });
    return { event: "end", data };
  }
  const { oldest } = end;
  const data = JSON.stringify({
    code: "compacted",
    detail: compactedText(oldest),
    oldest_revision: oldest,
  });
  return { event: "compacted", data };
}

/** The parts of the node that watches use. */
type WatchContext =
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
interface KeyWatchOptions<T> extends KvRange {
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

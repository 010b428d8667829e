import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http/server-sent-event-stream";
import type { RaftServer } from "../../raft/mod.ts";
import { type ByteString, textToByteString } from "../../raft/node/mod.ts";
import type { CallerLoad } from "../platform/http/caller_load.ts";
import { integerParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, readParameter, type Route } from "../platform/http/route.ts";
import { followStream, type StreamListener } from "../platform/http/streams.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { KvRevision } from "./machine.ts";
import { kvRecordToJson, requireKey } from "./routes.ts";
import { KV_API, type KvChangeJson } from "./schemas.ts";
import { KV } from "./state.ts";
import type { KvChange } from "./store.ts";

/** The delay before a client reconnects. */
const RETRY_MS = 1000;
/** How many watchers a node serves at once; more are refused as busy. */
export const MAX_WATCHERS = 2000;
/** The interval of progress events. */
const PROGRESS_INTERVAL_MS = 5000;

const LAST_EVENT_ID = integerParameter("The last revision that the watcher has");

/** The route that watches keys. */
export function watchRoutes(node: LocalNode, hub: WatchHub): Route[] {
  return bindRoutes(KV_API, {
    "GET /v1/watch": async ({ prefix, key, from, previous }, { request, identity, open }) => {
      if (prefix !== "" && key !== "") {
        throw new Problem("bad_request", "prefix and key exclude each other; send one of them");
      }
      const wanted = textToByteString(key || prefix);
      requireKey(identity, wanted);
      const known = request.headers.get("last-event-id");
      const after = known === null
        ? from === null ? null : from - 1
        : readParameter("Last-Event-ID", LAST_EVENT_ID, known);
      const stream = hub.watch({
        isWatched: (one) => key === "" ? one.startsWith(wanted) : one === wanted,
        after: await resolveWatchStart(node, after),
        withPrevious: previous,
        signal: request.signal,
        load: open?.load,
      });
      return {
        status: 200,
        contentType: "text/event-stream",
        text: "",
        stream: stream.pipeThrough(new ServerSentEventStream()),
      };
    },
  });
}

/**
 * Finds the revision after which a watch begins.
 *
 * @param after The last revision that the watcher has; null for the current one. That is read linearizably, so the
 * watch misses no later change and reports none that was acknowledged before the call.
 * @throws {Problem} If this node no longer has the next revision.
 */
async function resolveWatchStart(node: LocalNode, after: number | null): Promise<number> {
  node.requireMember();
  const kv = node.state(KV);
  if (after === null) return await node.read(() => kv.revision());
  const oldest = kv.oldestRevision();
  if (after + 1 >= oldest) return after;
  throw new Problem("compacted", compactedText(oldest), { extra: { oldest_revision: oldest } });
}

function compactedText(oldest: number): string {
  return `Changes before revision ${oldest} are compacted on this node; read the keys, and watch from the revision of that response`;
}

/** Says that all revisions up to `through` were sent. */
function progressEvent(through: number): ServerSentEventMessage {
  return { event: "progress", id: through, data: JSON.stringify({ revision: through }) };
}

function revisionEvent({ revision, changes }: KvRevision, withPrevious: boolean): ServerSentEventMessage {
  const shown = changes.map((change) => changeToJson(change, withPrevious));
  const data = JSON.stringify({ revision, changes: shown });
  return { event: "change", id: revision, data };
}

function changeToJson({ after, before }: KvChange, withPrevious: boolean): KvChangeJson {
  const { key, key_base64, ...record } = kvRecordToJson(after);
  const name = key === undefined ? { key_base64 } : { key };
  const change: KvChangeJson = after.version === 0
    ? { type: "delete", ...name, mod_revision: after.modRevision }
    : { type: "put", ...name, ...record };
  if (!withPrevious) return change;
  return { ...change, previous: before ? kvRecordToJson(before) : null };
}

/** An event that ends a stream has no ID, so a reconnecting client sends the last revision that it received. */
function stoppingEvent(): ServerSentEventMessage {
  const data = JSON.stringify({ code: "stopping", detail: "The node is stopping; watch another one" });
  return { event: "end", data };
}

/** Ends the stream of a watcher that fell behind. `oldest` is the first revision that this node retains. */
function compactedEvent(oldest: number): ServerSentEventMessage {
  const data = JSON.stringify({ code: "compacted", detail: compactedText(oldest), oldest_revision: oldest });
  return { event: "compacted", data };
}

interface KeyWatchOptions {
  readonly isWatched: (key: ByteString) => boolean;
  /** The last revision that the watcher knows. */
  readonly after: number;
  /** Whether each change includes the record that it replaced. */
  readonly withPrevious: boolean;
  /** Aborted when the watcher disconnects. */
  readonly signal: AbortSignal;
  readonly load?: CallerLoad | undefined;
}

/** The status of one watcher. */
interface WatcherView {
  readonly id: number;
  /** The number of revisions sent. */
  readonly told: number;
  /** The last revision processed. */
  readonly through: number;
}

interface Watcher extends StreamListener {
  readonly at: WatcherView;
}

/** Serves watchers. Each is only a cursor into the store's history, without a queue. */
export class WatchHub {
  readonly #watchers = new Set<Watcher>();
  #nextId = 1;
  /** The hub listens for changes only while it has watchers. */
  #unsubscribe: (() => void) | null = null;

  constructor(private readonly node: WatchedNode) {}

  /** All watchers, oldest first. */
  list(): WatcherView[] {
    return [...this.#watchers].map(({ at }) => ({ ...at }));
  }

  watch({ isWatched, after, withPrevious, signal, load }: KeyWatchOptions): ReadableStream<ServerSentEventMessage> {
    if (this.#watchers.size >= MAX_WATCHERS) {
      throw new Problem("busy", `${MAX_WATCHERS} watchers are served; end some, or watch another node`, {
        headers: { "retry-after": "1" },
      });
    }
    const node = this.node;
    const kv = node.state(KV);
    const at = { id: this.#nextId++, told: 0, through: after };
    return followStream<ServerSentEventMessage>({
      signal,
      load,
      first: { ...progressEvent(after), retry: RETRY_MS },
      keepAlive: () => progressEvent(at.through),
      mustEnd: () => {
        if (node.signal.aborted || node.stage === "removed") return stoppingEvent();
        const oldest = kv.oldestRevision();
        return at.through + 1 < oldest ? compactedEvent(oldest) : null;
      },
      // Skips the revisions of other keys until there is a message or the history ends.
      next: (end) => {
        while (true) {
          const next = kv.changes(at.through, isWatched);
          if (next.type === "compacted") {
            end(compactedEvent(next.oldest));
            return [];
          }
          const messages = next.revisions.map((one) => revisionEvent(one, withPrevious));
          at.through = next.through;
          at.told += messages.length;
          if (messages.length > 0 || at.through >= kv.revision()) return messages;
        }
      },
      subscribe: (listener) => {
        const watcher = { ...listener, at };
        this.#watchers.add(watcher);
        this.#unsubscribe ??= this.#listen();
        return () => {
          this.#watchers.delete(watcher);
          if (this.#watchers.size > 0) return;
          this.#unsubscribe?.();
          this.#unsubscribe = null;
        };
      },
    });
  }

  #listen(): () => void {
    const { raft, signal } = this.node;
    const kv = this.node.state(KV);
    let last = kv.revision();
    const tellAll = (): void => [...this.#watchers].forEach((watcher) => watcher.changed());
    const unsubscribe = raft.onChange(() => {
      if (kv.revision() === last) return;
      last = kv.revision();
      tellAll();
    });
    const timer = setInterval(() => [...this.#watchers].forEach((watcher) => watcher.tick()), PROGRESS_INTERVAL_MS);
    signal.addEventListener("abort", tellAll);
    return () => {
      unsubscribe();
      clearInterval(timer);
      signal.removeEventListener("abort", tellAll);
    };
  }
}

type WatchedNode = Pick<LocalNode, "stage" | "signal" | "state"> & { readonly raft: Pick<RaftServer, "onChange"> };

import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http";
import {
  type KvChange,
  type KvRange,
  type KvRevision,
  prefixRange,
  textToByteString,
} from "../../raft/machines/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import type { KvChangeJson } from "../schemas/mod.ts";
import { type NodeContext, requireMember } from "./context.ts";
import {
  booleanParameter,
  defineRoute,
  optionalIntegerParameter,
  stringParameter,
} from "./define_route.ts";
import { parseIntegerParameter } from "./input.ts";
import { requireKeys } from "./key_scope.ts";
import { kvRecordToJson } from "./kv.ts";
import { readWithConsistency } from "./read_consistency.ts";
import type { WatchEnd, WatchFormat, WatchHub } from "./watch_hub.ts";

/** The delay before a client reconnects. */
const RETRY_MS = 1000;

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
export type WatchStart =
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

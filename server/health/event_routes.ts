import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http";
import { currentPrimary, newestGrant } from "../../pg/cluster/mod.ts";
import {
  booleanParameter,
  defineRoute,
  optionalIntegerParameter,
  stringParameter,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type {
  Route,
  RouteCall,
  RouteResponse,
} from "../platform/http/route.ts";
import type { JsonOf, NOW_EVENT } from "../platform/http/schemas.ts";
import { EventSubscribers } from "../platform/http/streams.ts";
import {
  EVENT_KINDS,
  type EventJournal,
  MAX_EVENTS,
  type NodeEvent,
} from "../platform/observe/event_journal.ts";
import type { ObservedState } from "./events.ts";
import type { Health } from "./health.ts";

/** The maximum number of concurrent event subscribers; more are refused as busy. */
const MAX_EVENT_SUBSCRIBERS = 200;
/** The delay before a client reconnects. */
const RETRY_MS = 1000;

/** The route that streams a node's events. */
export function eventRoutes(health: Health): Route[] {
  const subscribers = new EventSubscribers(MAX_EVENT_SUBSCRIBERS);
  return [defineRoute({
    method: "GET",
    path: "/v1/events",
    access: "read",
    summary: "Follow what happens on this node and in its cluster",
    query: {
      last: optionalIntegerParameter(
        0,
        "How many past events are sent first. The Last-Event-ID header takes precedence",
        { max: MAX_EVENTS },
      ),
      kinds: stringParameter(
        "The kinds of events to send, separated by commas; all when empty",
      ),
      once: booleanParameter("End the stream after the past events"),
    },
    answers: {
      200: {
        summary: `Events: now, lost, end, ${EVENT_KINDS.join(", ")}`,
        contentType: "text/event-stream",
        schema: null,
      },
    },
    handle: ({ query }, call) => follow(health, subscribers, query, call),
  })];
}

function follow(
  { node: { id, journal, signal: stopSignal }, recorder }: Health,
  subscribers: EventSubscribers,
  { last, kinds, once }: {
    readonly last: number;
    readonly kinds: string;
    readonly once: boolean;
  },
  { request }: RouteCall,
): RouteResponse {
  const wanted = kindsOf(kinds);
  const known = request.headers.get("last-event-id");
  const cursor = known === null
    ? { after: Math.max(journal.oldest() - 1, journal.last() - last) }
    : cursorOf(journal, known);
  const stream = subscribers.follow<ServerSentEventMessage>({
    journal,
    ...cursor,
    once,
    signal: request.signal,
    stopSignal,
    format: {
      started: (after) => ({
        event: "now",
        id: idOf(journal, after),
        retry: RETRY_MS,
        data: JSON.stringify({
          node: id,
          ...observedStateToJson(recorder.observedState()),
        }),
      }),
      event: (event) =>
        wanted && !wanted.has(event.kind) ? null : eventOf(id, journal, event),
      lost: (count, after) => ({
        event: "lost",
        id: idOf(journal, after),
        data: JSON.stringify({
          node: id,
          lost: count,
          detail: lostText(count),
        }),
      }),
      alive: () => ({ comment: "nothing new" }),
      stopping: () => ({
        event: "end",
        data: JSON.stringify({
          code: "stopping",
          detail: "The node is stopping; follow another one",
        }),
      }),
    },
  });
  return {
    status: 200,
    contentType: "text/event-stream",
    text: "",
    stream: stream.pipeThrough(new ServerSentEventStream()),
  };
}

function kindsOf(text: string): ReadonlySet<string> | null {
  if (text === "") return null;
  const kinds = text.split(",").map((kind) => kind.trim());
  const known: readonly string[] = EVENT_KINDS;
  const unknown = kinds.find((kind) => !known.includes(kind));
  if (unknown === undefined) return new Set(kinds);
  throw new Problem(
    "bad_request",
    `kinds: there is no kind "${unknown}", but ${EVENT_KINDS.join(", ")}`,
  );
}

function idOf({ boot }: EventJournal, sequence: number): string {
  return `${boot}-${sequence}`;
}

/**
 * Finds where a reconnecting client resumes. An ID from another node, or from an earlier run of this one, gives no
 * position, so all retained events are sent.
 */
function cursorOf(
  journal: EventJournal,
  id: string,
): { readonly after: number; readonly isStranger: boolean } {
  const [, boot, number] = /^([0-9a-f]{8})-(\d{1,15})$/.exec(id) ?? [];
  if (boot === undefined || number === undefined) {
    throw new Problem(
      "bad_request",
      `Last-Event-ID "${id}" is not an event ID; leave it out to start over`,
    );
  }
  const after = Number(number);
  return boot === journal.boot && after <= journal.last()
    ? { after, isStranger: false }
    : { after: journal.oldest() - 1, isStranger: true };
}

function lostText(count: number | null): string {
  return count === null
    ? "Last-Event-ID is from another node or from an earlier start of this one, so events may be missing"
    : `${count} events are not remembered any more`;
}

function eventOf(
  node: number,
  journal: EventJournal,
  { sequence, atMs, kind, text, fields }: NodeEvent,
): ServerSentEventMessage {
  const body = { node, at_ms: atMs, text, ...fields };
  return {
    event: kind,
    id: idOf(journal, sequence),
    data: JSON.stringify(body),
  };
}

/** The current state, sent at the start of a stream. */
function observedStateToJson(
  { stage, raft, cluster, isDiskFull, members }: ObservedState,
): Omit<JsonOf<typeof NOW_EVENT>, "node"> {
  const { phase, paused, mode } = cluster;
  const primary = phase.kind === "open" ? currentPrimary(cluster) : null;
  const grant = newestGrant(cluster);
  return {
    stage,
    leader_id: raft?.leaderId ?? 0,
    term: raft?.term ?? 0,
    role: raft?.role ?? null,
    members: members.map(({ id }) => id),
    disk_full: isDiskFull,
    phase: phase.kind,
    epoch: grant?.epoch ?? 0,
    primary: primary?.id ?? 0,
    paused,
    mode,
  };
}

import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http";
import * as v from "valibot";
import { currentPrimary, newestGrant } from "../../../pg/cluster/mod.ts";
import type { NodeContext, ReloadOutcome } from "../../context.ts";
import type { ObservedState } from "../../health/events.ts";
import {
  booleanParameter,
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  jsonBody,
  optionalIntegerParameter,
  respondWith,
  stringParameter,
} from "../http/define_route.ts";
import { Problem } from "../http/problem.ts";
import type { Route, RouteCall, RouteResponse } from "../http/route.ts";
import {
  type JsonOf,
  LOG_LEVEL_RESPONSE,
  METRICS_RESET_RESPONSE,
  type NOW_EVENT,
} from "../http/schemas.ts";
import {
  createEventSubscribers,
  type EventSubscribers,
} from "../http/streams.ts";
import {
  EVENT_KINDS,
  type EventJournal,
  MAX_EVENTS,
  type NodeEvent,
} from "./event_journal.ts";
import type { LogLevel } from "./logger.ts";

const LEVELS = [
  "debug",
  "info",
  "warning",
  "error",
] as const satisfies readonly LogLevel[];

const LEVEL_BODY = jsonBody(v.strictObject({
  level: v.nullable(v.picklist(LEVELS)),
}));
/** How long a rendered page is cached. */
const CACHE_MS = 1000;
/** The responses per cached page to one address without a token. A scraper polls only every few seconds. */
const MAX_RESPONSES = 50;
/** After this many responses in all, each address gets one. */
const BUSY_RESPONSES = 200;
/** The maximum number of concurrent event subscribers; more are refused as busy. */
const MAX_EVENT_SUBSCRIBERS = 200;
/** The delay before a client reconnects. */
const RETRY_MS = 1000;

/** What these routes need of their node. */
type ProcessRouteContext = Pick<
  NodeContext,
  "journal" | "logLevel" | "resetMetrics"
>;

/** The routes that control a node's process: log level and metrics reset. */
export function processRoutes(context: ProcessRouteContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/log-level",
      access: "read",
      summary: "This node's log level",
      answers: jsonAnswers(LOG_LEVEL_RESPONSE),
      handle: () => levelResponse(context),
    }),
    defineRoute({
      method: "PUT",
      path: "/v1/log-level",
      access: "operate",
      summary:
        "Log at another level until this node's process ends; null goes back to what is configured",
      body: LEVEL_BODY,
      answers: jsonAnswers(LOG_LEVEL_RESPONSE),
      handle: ({ body }) => setLevel(context, body.level),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/metrics/reset",
      access: "operate",
      summary: "Reset this node's counters and histograms",
      body: EMPTY_BODY,
      answers: jsonAnswers(METRICS_RESET_RESPONSE),
      handle: () => reset(context),
    }),
  ];
}

function levelResponse({ logLevel }: ProcessRouteContext): RouteResponse {
  return respondWith(LOG_LEVEL_RESPONSE, {
    level: logLevel.current(),
    configured: logLevel.configured(),
  });
}

function setLevel(
  context: ProcessRouteContext,
  level: LogLevel | null,
): RouteResponse {
  const { logLevel, journal } = context;
  const before = logLevel.current();
  logLevel.override(level);
  const now = logLevel.current();
  if (now !== before) {
    const text = `This node logs at level ${now}`;
    journal.record({ kind: "log_level", text, fields: { level: now } });
  }
  return levelResponse(context);
}

function reset({ resetMetrics, journal }: ProcessRouteContext): RouteResponse {
  resetMetrics();
  journal.record({
    kind: "metrics_reset",
    text: "This node's metrics were reset",
    fields: {},
  });
  return respondWith(METRICS_RESET_RESPONSE, { reset: true });
}

/** Reads the node's file again. The reason for a failure may quote the file, so only the log has it. */
export async function reloadConfigFile(
  context: NodeContext,
): Promise<Extract<ReloadOutcome, { kind: "read" }>> {
  const outcome = await context.reloadConfig();
  if (outcome.kind === "read") return outcome;
  throw new Problem(
    "conflict",
    "The configuration file can't be used, so nothing was changed; the node's log says why",
  );
}

/** The body of `/metrics`, rendered at most once a second. */
interface MetricsPage {
  /**
   * Returns the text.
   *
   * @throws {Problem} If the rate limit is exceeded.
   */
  read(call: Pick<RouteCall, "from" | "identity">): Promise<string>;
  /** Drops the cached page. */
  invalidate(): void;
}

/**
 * Creates the cached metrics page. Rendering blocks the main thread for milliseconds, and the route may be
 * unauthenticated.
 *
 * @param render Renders the page.
 * @param nowMs The time.
 */
export function createMetricsPage(
  render: () => string | Promise<string>,
  nowMs: () => number,
): MetricsPage {
  let page: {
    text: Promise<string>;
    atMs: number;
    answers: Map<string, number>;
    total: number;
  } | null = null;
  return {
    read: ({ from, identity }) => {
      const now = nowMs();
      if (page === null || now - page.atMs >= CACHE_MS) {
        page = {
          text: Promise.resolve(render()),
          atMs: now,
          answers: new Map(),
          total: 0,
        };
      }
      if (identity.right !== null) return page.text;
      const answers = page.answers.get(from) ?? 0;
      if (answers < (page.total < BUSY_RESPONSES ? MAX_RESPONSES : 1)) {
        page.answers.set(from, answers + 1);
        page.total += 1;
        return page.text;
      }
      throw new Problem(
        "busy",
        "Too many requests for /metrics came from this address within a second; send a token",
        { headers: { "retry-after": "1" } },
      );
    },
    invalidate: () => void (page = null),
  };
}

/** What the route needs of its node. */
type EventContext = Pick<
  NodeContext,
  "id" | "journal" | "picture" | "stopSignal"
>;

/** The route that streams a node's events. */
export function eventRoutes(context: EventContext): Route[] {
  const subscribers = createEventSubscribers(MAX_EVENT_SUBSCRIBERS);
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
    handle: ({ query }, call) => follow(context, subscribers, query, call),
  })];
}

function follow(
  { id, journal, picture, stopSignal }: EventContext,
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
        data: JSON.stringify({ node: id, ...observedStateToJson(picture()) }),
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

/**
 * `GET /v1/events`: streams the node's event journal as server-sent events. A client that reconnects with
 * `Last-Event-ID` resumes where it stopped, or gets a `lost` event if the journal no longer has that position.
 *
 * @module
 */
import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http/server-sent-event-stream";
import { splitCommaList } from "../../../base/mod.ts";
import { newestGrant } from "../../../pg/cluster/mod.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { busyProblem, Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import type { NOW_EVENT } from "../../platform/http/schemas.ts";
import { followStream } from "../../platform/http/streams.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { EVENT_KINDS } from "../../platform/observe/event_journal.ts";
import { API_PHASES } from "../../status/schemas.ts";
import { HEALTH_API } from "../schemas.ts";
import { openPrimary } from "./cluster_diff.ts";
import { JournalCursor, type JournalGap } from "./cursor.ts";
import type { ObservedState } from "./diff.ts";
import type { EventRecorder } from "./recorder.ts";

/** The limit on concurrent streams. Further clients are rejected as busy. */
export const MAX_EVENT_SUBSCRIBERS = 200;
/** The delay before a client reconnects. */
const RETRY_MS = 1000;
const KEEP_ALIVE_INTERVAL_MS = 5000;

/** The route that streams a node's events. */
export function eventRoutes(node: LocalNode, recorder: EventRecorder): Route[] {
  const streams = new EventStreams(node, () => observedStateToJson(recorder.seen));
  return bindRoutes(HEALTH_API, {
    "GET /v1/events": (query, { request }) => ({
      status: 200,
      contentType: "text/event-stream",
      text: "",
      stream: streams.follow(query, request).pipeThrough(new ServerSentEventStream()),
    }),
  });
}

/** Serves the journal's subscribers. Each is only a cursor into the journal, without a queue. */
export class EventStreams {
  #subscriberCount = 0;

  /** @param currentState Returns the body of the `now` event, with which each stream starts. */
  constructor(
    private readonly node: Pick<LocalNode, "id" | "journal" | "signal">,
    private readonly currentState: () => object,
  ) {}

  /**
   * Opens a stream. It starts with a `now` event, followed by the `last` past events, and then by new ones unless
   * `once` is set.
   */
  follow(
    { last, kinds, once }: { readonly last: number; readonly kinds: string; readonly once: boolean },
    { headers, signal }: Pick<Request, "headers" | "signal">,
  ): ReadableStream<ServerSentEventMessage> {
    const { id, journal } = this.node;
    const stopSignal = this.node.signal;
    const wanted = parseKinds(kinds);
    const cursor = new JournalCursor(journal, { lastEventId: headers.get("last-event-id"), pastEvents: last });
    if (this.#subscriberCount >= MAX_EVENT_SUBSCRIBERS) {
      throw busyProblem(
        `Too many event streams (limit: ${MAX_EVENT_SUBSCRIBERS}). Close some, or connect to another node`,
      );
    }

    // A message takes its ID from the cursor, so it must be built after the cursor has moved.
    const message = (event: string, body: object): ServerSentEventMessage => ({
      event,
      id: cursor.eventId,
      data: JSON.stringify({ node: id, ...body }),
    });

    return followStream<ServerSentEventMessage>({
      signal,
      first: { ...message("now", this.currentState()), retry: RETRY_MS },
      keepAlive: () => ({ comment: "nothing new" }),
      next: (end) => {
        const gap = cursor.skipGap();
        if (gap) return [message("lost", gapToJson(gap))];

        const entry = cursor.next(wanted);
        if (entry) return [message(entry.kind, { at_ms: entry.atMs, text: entry.text, ...entry.fields })];

        // The subscriber has caught up. Ending only here lets it receive the last events of a node that is stopping.
        if (stopSignal.aborted) {
          end({
            event: "end",
            data: JSON.stringify({ code: "stopping", detail: "The node is stopping. Connect to another node" }),
          });
        } else if (once) {
          end();
        }
        return [];
      },
      subscribe: ({ changed, tick }) => {
        this.#subscriberCount += 1;
        const unsubscribe = journal.onEvent(changed);
        const timer = setInterval(tick, KEEP_ALIVE_INTERVAL_MS);
        stopSignal.addEventListener("abort", changed);
        return () => {
          this.#subscriberCount -= 1;
          unsubscribe();
          clearInterval(timer);
          stopSignal.removeEventListener("abort", changed);
        };
      },
    });
  }
}

function gapToJson(gap: JournalGap): { lost: number | null; detail: string } {
  if (gap.kind === "dropped") return { lost: gap.count, detail: `${gap.count} events are no longer available` };
  return {
    lost: null,
    detail: "Last-Event-ID is from another node or from before a restart, so events may be missing",
  };
}

/** Parses a comma-separated list of event kinds. An empty list means all kinds; an unknown kind throws. */
function parseKinds(text: string): readonly string[] {
  const known: readonly string[] = EVENT_KINDS;
  const kinds = text === "" ? known : splitCommaList(text);
  const unknown = kinds.find((kind) => !known.includes(kind));
  if (unknown === undefined) return kinds;
  throw new Problem("bad_request", `Unknown event kind "${unknown}". Valid kinds: ${known.join(", ")}`);
}

/** The current state, sent at the start of a stream. */
function observedStateToJson(
  { stage, raft, cluster, isDiskFull, members }: ObservedState,
): Omit<JsonOf<typeof NOW_EVENT>, "node"> {
  const { phase, paused, mode } = cluster;
  const grant = newestGrant(cluster);
  return {
    stage,
    leader_id: raft?.leaderId ?? 0,
    term: raft?.term ?? 0,
    role: raft?.role ?? null,
    members: members.map(({ id }) => id),
    disk_full: isDiskFull,
    phase: API_PHASES[phase.kind],
    epoch: grant?.epoch ?? 0,
    primary: openPrimary(cluster).id,
    paused,
    mode,
  };
}

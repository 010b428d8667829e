/**
 * The handler of `GET /v1/watch`. It decides which keys a client watches and from which revision; watch_hub.ts produces
 * the server-sent events.
 *
 * @module
 */
import { ServerSentEventStream } from "@std/http/server-sent-event-stream";
import { textToByteString } from "../../raft/node/mod.ts";
import { integerParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, readParameter, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { requireKeyAccess } from "./commit.ts";
import { KV_API } from "./schemas.ts";
import { KV } from "./state.ts";
import { compactedText } from "./watch_events.ts";
import type { WatchHub } from "./watch_hub.ts";

const LAST_EVENT_ID = integerParameter("The last revision that the client received");

/** The route that watches keys. */
export function watchRoutes(node: LocalNode, hub: WatchHub): Route[] {
  return bindRoutes(KV_API, {
    "GET /v1/watch": async ({ prefix, key, from, previous }, { request, identity, open }) => {
      if (prefix !== "" && key !== "") {
        throw new Problem("bad_request", "prefix and key are mutually exclusive");
      }
      // An omitted parameter is empty. If both are, the empty prefix matches every key.
      const wanted = textToByteString(key || prefix);
      requireKeyAccess(identity, wanted);
      const after = lastKnownRevision(request.headers.get("last-event-id"), from);
      const stream = hub.watch({
        isWatched: (changed) => key === "" ? changed.startsWith(wanted) : changed === wanted,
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

/** The last revision that a watcher has; null if it names none. The header of a reconnect overrides `from`. */
function lastKnownRevision(lastEventId: string | null, from: number | null): number | null {
  if (lastEventId !== null) return readParameter("Last-Event-ID", LAST_EVENT_ID, lastEventId);
  return from === null ? null : from - 1;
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
  const firstWanted = after + 1;
  if (firstWanted >= oldest) return after;
  throw new Problem("compacted", compactedText(oldest), { extra: { oldest_revision: oldest } });
}

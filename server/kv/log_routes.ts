/**
 * The HTTP handlers of the replicated log. The API calls an entry's position its `index`.
 *
 * @module
 */
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { bytesToJson, parseBytesField } from "./json.ts";
import type { LogEntry } from "./replicated_log.ts";
import { KV_API, type LogEntryJson } from "./schemas.ts";
import { appendToLog, REPLICATED_LOG } from "./state.ts";

/** The routes of the replicated log. */
export function logRoutes(node: LocalNode): Route[] {
  return bindRoutes(KV_API, {
    "POST /v1/log": async ({ body }, call) => {
      const bytes = parseBytesField("data", body.data, body.data_base64);
      if (bytes === undefined) throw new Problem("bad_request", "data: either data or data_base64 is required");
      return await appendToLog(node, () => node.proposer.proposeOnce(REPLICATED_LOG, bytes, call));
    },
    "GET /v1/log": ({ from, limit, stale }) => {
      const log = node.state(REPLICATED_LOG);
      return node.read(() => ({
        entries: log.readRange(from, { limit }).map(entryToJson),
        first_index: log.firstPosition(),
        last_index: log.lastPosition(),
      }), { stale });
    },
    "GET /v1/log/wait": async ({ index, timeout_ms }, call) => {
      const log = node.state(REPLICATED_LOG);
      const arrived = await node.waitFor(() => log.lastPosition() >= index, timeout_ms, call.request.signal);
      if (arrived) return { index, last_index: log.lastPosition() };
      throw new Problem(
        "outcome_unknown",
        `Timed out waiting for entry ${index} to be committed on this node; the latest entry is ${log.lastPosition()}`,
        { extra: { last_index: log.lastPosition() } },
      );
    },
    "GET /v1/log/:index": async ({ index, stale }) => {
      const log = node.state(REPLICATED_LOG);
      const { entry, first, last } = await node.read(
        () => ({ entry: log.read(index), first: log.firstPosition(), last: log.lastPosition() }),
        { stale },
      );
      if (entry) return entryToJson(entry);
      const detail = index < first
        ? `Entry ${index} is no longer retained; the oldest entry is ${first}`
        : `Entry ${index} does not exist yet; the latest entry is ${last}`;
      throw new Problem("not_found", detail, { extra: { first_index: first, last_index: last } });
    },
  });
}

function entryToJson({ position, data }: LogEntry): LogEntryJson {
  return { index: position, ...bytesToJson("data", data) };
}

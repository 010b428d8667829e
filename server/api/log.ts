import * as v from "valibot";
import {
  bytesToByteString,
  byteStringToBytes,
  decodeLogResult,
  encodeLogOperation,
  type LogEntry,
} from "../../raft/machines/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  LOG_APPEND_RESPONSE,
  LOG_ENTRIES_RESPONSE,
  LOG_ENTRY_RESPONSE,
  LOG_WAIT_RESPONSE,
  type LogEntryJson,
} from "../schemas/mod.ts";
import { whenApplied } from "../state/mod.ts";
import { type NodeContext, proposeForCall } from "./context.ts";
import {
  booleanParameter,
  defineRoute,
  integerParameter,
  jsonAnswers,
  jsonBody,
  optionalIntegerParameter,
  respondWith,
} from "./define_route.ts";
import { bytesToJson, parseBytesField } from "./input.ts";
import { readWithConsistency } from "./read_consistency.ts";

const MAX_RANGE = 1000;
const DEFAULT_RANGE = 100;
const MAX_WAIT_MS = 60_000;
const DEFAULT_WAIT_MS = 5000;

const APPEND_BODY = v.strictObject({
  data: v.optional(v.string()),
  data_base64: v.optional(v.string()),
});

const STALE = { stale: booleanParameter("Reads this node's own copy") };

/** The routes of the log. */
export function logRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/log",
      access: "operate",
      isData: true,
      summary: "Append an entry",
      body: jsonBody(APPEND_BODY),
      answers: jsonAnswers(LOG_APPEND_RESPONSE, [201]),
      handle: ({ body }, call) => append(context, body, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log",
      access: "read",
      summary: "Read a range of entries",
      query: {
        from: optionalIntegerParameter(1, "The first position", { min: 1 }),
        limit: optionalIntegerParameter(DEFAULT_RANGE, "How many at most", {
          min: 1,
          max: MAX_RANGE,
        }),
        ...STALE,
      },
      answers: jsonAnswers(LOG_ENTRIES_RESPONSE),
      handle: ({ query }) => range(context, query),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log/wait",
      access: "read",
      summary: "Wait until an entry is committed",
      query: {
        index: integerParameter("The entry's index", { min: 1 }),
        timeout_ms: optionalIntegerParameter(
          DEFAULT_WAIT_MS,
          "How long at most",
          {
            max: MAX_WAIT_MS,
          },
        ),
      },
      answers: jsonAnswers(LOG_WAIT_RESPONSE),
      handle: ({ query }, call) => wait(context, query, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log/:index",
      access: "read",
      summary: "Read an entry",
      params: { index: integerParameter("The entry's index", { min: 1 }) },
      query: STALE,
      answers: jsonAnswers(LOG_ENTRY_RESPONSE),
      handle: ({ params, query }) => read(context, params.index, query.stale),
    }),
  ];
}

async function append(
  context: NodeContext,
  body: v.InferOutput<typeof APPEND_BODY>,
  call: RouteCall,
): Promise<RouteResponse> {
  const bytes = parseBytesField("data", body.data, body.data_base64);
  if (bytes === undefined) {
    throw new Problem("bad_request", "data: send data or data_base64");
  }
  const data = encodeLogOperation({
    type: "append",
    data: byteStringToBytes(bytes),
  });
  const result = decodeLogResult(
    await proposeForCall(context, call, "log", data),
  );
  if (result.type === "refused") {
    throw new Problem("bad_request", result.message);
  }
  return respondWith(LOG_APPEND_RESPONSE, { index: result.position }, 201);
}

async function read(
  context: NodeContext,
  index: number,
  stale: boolean,
): Promise<RouteResponse> {
  const { log } = context.machine;
  const { data, first, last } = await readWithConsistency(
    context,
    stale,
    () => ({
      data: log.read(index),
      first: log.firstPosition(),
      last: log.lastPosition(),
    }),
  );
  if (data) {
    return respondWith(
      LOG_ENTRY_RESPONSE,
      entryToJson({ position: index, data }),
    );
  }
  const detail = index < first
    ? `Entry ${index} is no longer kept; the oldest is ${first}`
    : `Entry ${index} does not exist yet; the newest is ${last}`;
  throw new Problem("not_found", detail, {
    extra: { first_index: first, last_index: last },
  });
}

async function range(
  context: NodeContext,
  { from, limit, stale }: {
    readonly from: number;
    readonly limit: number;
    readonly stale: boolean;
  },
): Promise<RouteResponse> {
  const { log } = context.machine;
  const answer = await readWithConsistency(context, stale, () => ({
    entries: log.readRange(from, { limit }).map(entryToJson),
    first_index: log.firstPosition(),
    last_index: log.lastPosition(),
  }));
  return respondWith(LOG_ENTRIES_RESPONSE, answer);
}

async function wait(
  context: NodeContext,
  { index, timeout_ms: timeoutMs }: {
    readonly index: number;
    readonly timeout_ms: number;
  },
  call: RouteCall,
): Promise<RouteResponse> {
  const { log } = context.machine;
  const arrived = await whenApplied(
    context,
    () => log.lastPosition() >= index,
    timeoutMs,
    call.request.signal,
  );
  if (arrived) {
    return respondWith(LOG_WAIT_RESPONSE, {
      index,
      last_index: log.lastPosition(),
    });
  }
  throw new Problem(
    "outcome_unknown",
    `Entry ${index} was not committed here in time; the newest is ${log.lastPosition()}`,
    { extra: { last_index: log.lastPosition() } },
  );
}

function entryToJson({ position, data }: LogEntry): LogEntryJson {
  return { index: position, ...bytesToJson("data", bytesToByteString(data)) };
}

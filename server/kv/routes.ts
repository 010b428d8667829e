import * as v from "valibot";
import { bytesToByteString, byteStringToBytes, textToByteString } from "../../raft/node/mod.ts";
import {
  booleanParameter,
  bytesToJson,
  defineRoute,
  integerParameter,
  jsonAnswers,
  jsonBody,
  optionalIntegerParameter,
  parseBytesField,
  respondWith,
  stringParameter,
} from "../platform/http/define_route.ts";
import { type CallerIdentity, Problem } from "../platform/http/problem.ts";
import type { Route, RouteCall, RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { etcdProblem, isEtcdError } from "./etcd_body.ts";
import type { LogEntry } from "./log_machine.ts";
import {
  decodeKvResult,
  encodeKvOperation,
  type KvExpectation,
  type KvOperation,
  type KvRange,
  type KvRecord,
  type KvResult,
  prefixRange,
} from "./operation.ts";
import {
  KV_DELETE_RESPONSE,
  KV_GET_RESPONSE,
  KV_LIST_RESPONSE,
  KV_PUT_RESPONSE,
  type KvRecordJson,
  LOG_APPEND_RESPONSE,
  LOG_ENTRIES_RESPONSE,
  LOG_ENTRY_RESPONSE,
  LOG_WAIT_RESPONSE,
  type LogEntryJson,
} from "./schemas.ts";
import { appendToLog, KV, REPLICATED_LOG } from "./state.ts";

/** How many keys a list returns at most. */
const MAX_LIST = 10_000;
const DEFAULT_LIST = 100;

const REVISION = v.pipe(v.number(), v.integer(), v.minValue(0));
const KEY = { key: stringParameter("The key; slashes need no escaping") };
const STALE = { stale: booleanParameter("Reads this node's own copy") };
const MAX_RANGE = 1000;
const DEFAULT_RANGE = 100;
const MAX_WAIT_MS = 60_000;
const DEFAULT_WAIT_MS = 5000;

const PUT_BODY = v.strictObject({
  value: v.optional(v.string()),
  value_base64: v.optional(v.string()),
  if_revision: v.optional(REVISION),
  if_value: v.optional(v.string()),
  if_value_base64: v.optional(v.string()),
});

/** The routes of the key-value store. */
export function kvRoutes(node: LocalNode): Route[] {
  return [
    ...logRoutes(node),
    defineRoute({
      method: "GET",
      path: "/v1/kv",
      access: "read",
      isForKeys: true,
      summary: "List keys by prefix",
      query: {
        prefix: stringParameter("The key prefix"),
        limit: optionalIntegerParameter(DEFAULT_LIST, "How many at most; 0 only counts", { max: MAX_LIST }),
        ...STALE,
      },
      answers: jsonAnswers(KV_LIST_RESPONSE),
      handle: ({ query }, { identity }) => {
        requireKeys(identity, { key: textToByteString(query.prefix) });
        return list(node, query);
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/kv/:key*",
      access: "read",
      isForKeys: true,
      summary: "Read a key",
      params: KEY,
      query: STALE,
      answers: jsonAnswers(KV_GET_RESPONSE),
      handle: ({ params, query }, { identity }) => {
        requireKeys(identity, { key: textToByteString(params.key) });
        return get(node, params.key, query.stale);
      },
    }),
    defineRoute({
      method: "PUT",
      path: "/v1/kv/:key*",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Set a key, always or under a condition",
      params: KEY,
      body: jsonBody(PUT_BODY),
      answers: jsonAnswers(KV_PUT_RESPONSE),
      handle: ({ params, body }, call) => put(node, params.key, body, call),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/kv/:key*",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Delete a key, always or under a condition",
      params: KEY,
      query: { if_revision: optionalIntegerParameter(null, "Only if this is the key's mod_revision", { min: 1 }) },
      answers: jsonAnswers(KV_DELETE_RESPONSE),
      handle: ({ params, query }, call) => remove(node, params.key, query.if_revision, call),
    }),
  ];
}

async function get(node: LocalNode, name: string, stale: boolean): Promise<RouteResponse> {
  const kv = node.state(KV);
  const key = textToByteString(name);
  const { record, revision } = await node.readAt(stale, () => ({ record: kv.get(key), revision: kv.revision() }));
  if (record) {
    return respondWith(KV_GET_RESPONSE, { ...kvRecordToJson(record), revision });
  }
  const detail = `The key "${name}" does not exist`;
  throw new Problem("not_found", detail, { extra: { revision } });
}

async function list(
  node: LocalNode,
  { prefix, limit, stale }: { readonly prefix: string; readonly limit: number; readonly stale: boolean },
): Promise<RouteResponse> {
  const kv = node.state(KV);
  const range = prefixRange(textToByteString(prefix));
  const { listing, revision } = await node.readAt(
    stale,
    () => ({ listing: kv.list(range, { limit }), revision: kv.revision() }),
  );
  const { records, count, more } = listing;
  return respondWith(KV_LIST_RESPONSE, { kvs: records.map(kvRecordToJson), count, more, revision });
}

async function put(
  node: LocalNode,
  name: string,
  body: v.InferOutput<typeof PUT_BODY>,
  call: RouteCall,
): Promise<RouteResponse> {
  const value = parseBytesField("value", body.value, body.value_base64);
  if (value === undefined) {
    throw new Problem("bad_request", "value: send value or value_base64");
  }
  const ifValue = parseBytesField("if_value", body.if_value, body.if_value_base64);
  const expected = expectationOf(body.if_revision, ifValue);
  const key = textToByteString(name);
  const atMs = Date.now();
  const operation: KvOperation = expected
    ? { type: "compare_and_set", key, expected, value, atMs }
    : { type: "put", key, value, returnPrevious: false, atMs };
  const result = await commitKvOperation(node, call, operation);
  return respondWith(KV_PUT_RESPONSE, { revision: result.revision });
}

function expectationOf(modRevision: number | undefined, value: string | undefined): KvExpectation | null {
  if (modRevision !== undefined && value !== undefined) {
    throw new Problem("bad_request", "if_revision and if_value exclude each other; send one of them");
  }
  if (modRevision !== undefined) return { type: "mod_revision", modRevision };
  return value === undefined ? null : { type: "value", value };
}

async function remove(
  node: LocalNode,
  name: string,
  modRevision: number | null,
  call: RouteCall,
): Promise<RouteResponse> {
  const key = textToByteString(name);
  if (modRevision === null) {
    const result = await commitKvOperation(node, call, { type: "delete", key, rangeEnd: "", returnPrevious: false });
    const deleted = result.type === "delete" ? result.deleted : 0;
    return respondWith(KV_DELETE_RESPONSE, { revision: result.revision, deleted });
  }
  const result = await commitKvOperation(node, call, {
    type: "compare_and_set",
    key,
    expected: { type: "mod_revision", modRevision },
    value: null,
  });
  return respondWith(KV_DELETE_RESPONSE, { revision: result.revision, deleted: 1 });
}

/** The result of a key-value operation that was not refused. */
type KvSuccess = Exclude<KvResult, { type: "refused" }>;

/** Commits a key-value operation. Throws a problem if it is refused or its condition fails. */
export async function commitKvOperation(node: LocalNode, call: RouteCall, operation: KvOperation): Promise<KvSuccess> {
  requireOperation(node, call.identity, operation);
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(await node.proposer.proposeOnce(KV, data, call));
  if (result.type === "refused") throw refusalProblem(result);
  if (result.type !== "compare_and_set" || result.succeeded) return result;
  const { current, revision } = result;
  const extra = { revision, current: current ? kvRecordToJson(current) : null };
  throw new Problem(
    "precondition_failed",
    current
      ? "The key does not match the condition; check its current value and retry"
      : "The key does not exist, so the condition failed",
    { extra },
  );
}

function refusalProblem(refusal: Extract<KvResult, { type: "refused" }>): Problem {
  if (isEtcdError(refusal.message)) return etcdProblem(refusal.message);
  const code = refusal.reason === "full" ? "busy" : "bad_request";
  return new Problem(code, refusal.message);
}

export function kvRecordToJson(record: KvRecord): KvRecordJson {
  return {
    ...bytesToJson("key", record.key),
    ...bytesToJson("value", record.value),
    create_revision: record.createRevision,
    mod_revision: record.modRevision,
    version: record.version,
  };
}

const APPEND_BODY = v.strictObject({ data: v.optional(v.string()), data_base64: v.optional(v.string()) });

function logRoutes(node: LocalNode): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/log",
      access: "operate",
      isData: true,
      summary: "Append an entry",
      body: jsonBody(APPEND_BODY),
      answers: jsonAnswers(LOG_APPEND_RESPONSE, [201]),
      handle: ({ body }, call) => append(node, body, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log",
      access: "read",
      summary: "Read a range of entries",
      query: {
        from: optionalIntegerParameter(1, "The first position", { min: 1 }),
        limit: optionalIntegerParameter(DEFAULT_RANGE, "How many at most", { min: 1, max: MAX_RANGE }),
        ...STALE,
      },
      answers: jsonAnswers(LOG_ENTRIES_RESPONSE),
      handle: ({ query }) => range(node, query),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log/wait",
      access: "read",
      summary: "Wait until an entry is committed",
      query: {
        index: integerParameter("The entry's index", { min: 1 }),
        timeout_ms: optionalIntegerParameter(DEFAULT_WAIT_MS, "How long at most", { max: MAX_WAIT_MS }),
      },
      answers: jsonAnswers(LOG_WAIT_RESPONSE),
      handle: ({ query }, call) => wait(node, query, call),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/log/:index",
      access: "read",
      summary: "Read an entry",
      params: { index: integerParameter("The entry's index", { min: 1 }) },
      query: STALE,
      answers: jsonAnswers(LOG_ENTRY_RESPONSE),
      handle: ({ params, query }) => read(node, params.index, query.stale),
    }),
  ];
}

async function append(
  node: LocalNode,
  body: v.InferOutput<typeof APPEND_BODY>,
  call: RouteCall,
): Promise<RouteResponse> {
  const bytes = parseBytesField("data", body.data, body.data_base64);
  if (bytes === undefined) {
    throw new Problem("bad_request", "data: send data or data_base64");
  }
  const result = await appendToLog(
    node,
    byteStringToBytes(bytes),
    (data) => node.proposer.proposeOnce(REPLICATED_LOG, data, call),
  );
  if (result.type === "refused") {
    throw new Problem("bad_request", result.message);
  }
  return respondWith(LOG_APPEND_RESPONSE, { index: result.position }, 201);
}

async function read(node: LocalNode, index: number, stale: boolean): Promise<RouteResponse> {
  const { log } = node.state(REPLICATED_LOG);
  const { data, first, last } = await node.readAt(
    stale,
    () => ({ data: log.read(index), first: log.firstPosition(), last: log.lastPosition() }),
  );
  if (data) {
    return respondWith(LOG_ENTRY_RESPONSE, entryToJson({ position: index, data }));
  }
  const detail = index < first
    ? `Entry ${index} is no longer kept; the oldest is ${first}`
    : `Entry ${index} does not exist yet; the newest is ${last}`;
  throw new Problem("not_found", detail, { extra: { first_index: first, last_index: last } });
}

async function range(
  node: LocalNode,
  { from, limit, stale }: { readonly from: number; readonly limit: number; readonly stale: boolean },
): Promise<RouteResponse> {
  const { log } = node.state(REPLICATED_LOG);
  const answer = await node.readAt(stale, () => ({
    entries: log.readRange(from, { limit }).map(entryToJson),
    first_index: log.firstPosition(),
    last_index: log.lastPosition(),
  }));
  return respondWith(LOG_ENTRIES_RESPONSE, answer);
}

async function wait(
  node: LocalNode,
  { index, timeout_ms: timeoutMs }: { readonly index: number; readonly timeout_ms: number },
  call: RouteCall,
): Promise<RouteResponse> {
  const { log } = node.state(REPLICATED_LOG);
  const arrived = await node.waitFor(() => log.lastPosition() >= index, timeoutMs, call.request.signal);
  if (arrived) {
    return respondWith(LOG_WAIT_RESPONSE, { index, last_index: log.lastPosition() });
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

// Keeps a token with the right `keys` within its prefix.

type Keys = { readonly key: string; readonly rangeEnd?: KvRange["rangeEnd"] };

/** @throws {Problem} If a key or range reaches beyond the caller's prefix. */
export function requireKeys({ prefix, caller }: CallerIdentity, ...wanted: readonly Keys[]): void {
  if (!prefix) return;
  const own = prefixRange(textToByteString(prefix));
  // The end "\0" stands for all later keys. No prefix has it, because UTF-8 has no byte 255.
  const isWithin = ({ key, rangeEnd = "" }: Keys): boolean =>
    key.startsWith(own.key) && rangeEnd !== "\0" && rangeEnd <= own.rangeEnd;
  if (wanted.every(isWithin)) return;
  throw new Problem("forbidden", `The ${caller} may use only keys that begin with ${JSON.stringify(prefix)}`);
}

/** @throws {Problem} If a lease has keys beyond the caller's prefix. */
export function requireLease({ machine }: LocalNode, identity: CallerIdentity, id: number): void {
  if (!identity.prefix) return;
  for (const key of machine.get(KV).lease(id)?.keys ?? []) {
    requireKeys(identity, { key });
  }
}

/** @throws {Problem} If an operation reads or changes anything beyond the caller's prefix. */
function requireOperation(node: LocalNode, identity: CallerIdentity, operation: KvOperation): void {
  if (!identity.prefix) return;
  if (operation.type === "lease_revoke" || operation.type === "lease_renew") {
    return requireLease(node, identity, operation.id);
  }
  const parts = operation.type === "transaction"
    ? [...operation.comparisons, ...operation.success, ...operation.failure]
    : [operation];
  for (const part of parts) {
    if ("key" in part) requireKeys(identity, part);
    if ("lease" in part && part.lease) {
      requireLease(node, identity, part.lease);
    }
  }
}

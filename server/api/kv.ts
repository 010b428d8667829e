import * as v from "valibot";
import {
  decodeKvResult,
  encodeKvOperation,
  type KvExpectation,
  type KvOperation,
  type KvRecord,
  type KvResult,
  prefixRange,
  textToByteString,
} from "../../raft/machines/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  KV_DELETE_RESPONSE,
  KV_GET_RESPONSE,
  KV_LIST_RESPONSE,
  KV_PUT_RESPONSE,
  type KvRecordJson,
} from "../schemas/mod.ts";
import { type NodeContext, proposeForCall } from "./context.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  jsonBody,
  optionalIntegerParameter,
  respondWith,
  stringParameter,
} from "./define_route.ts";
import { etcdProblem, isEtcdError } from "./etcd_errors.ts";
import { bytesToJson, parseBytesField } from "./input.ts";
import { requireKeys, requireOperation } from "./key_scope.ts";
import { readWithConsistency } from "./read_consistency.ts";

/** How many keys a list returns at most. */
const MAX_LIST = 10_000;
const DEFAULT_LIST = 100;

const REVISION = v.pipe(v.number(), v.integer(), v.minValue(0));
const PUT_BODY = v.strictObject({
  value: v.optional(v.string()),
  value_base64: v.optional(v.string()),
  if_revision: v.optional(REVISION),
  if_value: v.optional(v.string()),
  if_value_base64: v.optional(v.string()),
});

const KEY = { key: stringParameter("The key; slashes need no escaping") };
const STALE = { stale: booleanParameter("Reads this node's own copy") };

/** The routes of the key-value store. */
export function kvRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/kv",
      access: "read",
      isForKeys: true,
      summary: "List keys by prefix",
      query: {
        prefix: stringParameter("The key prefix"),
        limit: optionalIntegerParameter(
          DEFAULT_LIST,
          "How many at most; 0 only counts",
          {
            max: MAX_LIST,
          },
        ),
        ...STALE,
      },
      answers: jsonAnswers(KV_LIST_RESPONSE),
      handle: ({ query }, { identity }) => {
        requireKeys(identity, { key: textToByteString(query.prefix) });
        return list(context, query);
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
        return get(context, params.key, query.stale);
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
      handle: ({ params, body }, call) => put(context, params.key, body, call),
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/kv/:key*",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Delete a key, always or under a condition",
      params: KEY,
      query: {
        if_revision: optionalIntegerParameter(
          null,
          "Only if this is the key's mod_revision",
          {
            min: 1,
          },
        ),
      },
      answers: jsonAnswers(KV_DELETE_RESPONSE),
      handle: ({ params, query }, call) =>
        remove(context, params.key, query.if_revision, call),
    }),
  ];
}

async function get(
  context: NodeContext,
  name: string,
  stale: boolean,
): Promise<RouteResponse> {
  const { kv } = context.machine;
  const key = textToByteString(name);
  const { record, revision } = await readWithConsistency(
    context,
    stale,
    () => ({
      record: kv.get(key),
      revision: kv.revision(),
    }),
  );
  if (record) {
    return respondWith(KV_GET_RESPONSE, {
      ...kvRecordToJson(record),
      revision,
    });
  }
  const detail = `The key "${name}" does not exist`;
  throw new Problem("not_found", detail, { extra: { revision } });
}

async function list(
  context: NodeContext,
  { prefix, limit, stale }: {
    readonly prefix: string;
    readonly limit: number;
    readonly stale: boolean;
  },
): Promise<RouteResponse> {
  const { kv } = context.machine;
  const range = prefixRange(textToByteString(prefix));
  const { listing, revision } = await readWithConsistency(
    context,
    stale,
    () => ({
      listing: kv.list(range, { limit }),
      revision: kv.revision(),
    }),
  );
  const { records, count, more } = listing;
  return respondWith(KV_LIST_RESPONSE, {
    kvs: records.map(kvRecordToJson),
    count,
    more,
    revision,
  });
}

async function put(
  context: NodeContext,
  name: string,
  body: v.InferOutput<typeof PUT_BODY>,
  call: RouteCall,
): Promise<RouteResponse> {
  const value = parseBytesField("value", body.value, body.value_base64);
  if (value === undefined) {
    throw new Problem("bad_request", "value: send value or value_base64");
  }
  const ifValue = parseBytesField(
    "if_value",
    body.if_value,
    body.if_value_base64,
  );
  const expected = expectationOf(body.if_revision, ifValue);
  const key = textToByteString(name);
  const atMs = Date.now();
  const operation: KvOperation = expected
    ? { type: "compare_and_set", key, expected, value, atMs }
    : { type: "put", key, value, returnPrevious: false, atMs };
  const result = await commitKvOperation(context, call, operation);
  return respondWith(KV_PUT_RESPONSE, { revision: result.revision });
}

function expectationOf(
  modRevision: number | undefined,
  value: string | undefined,
): KvExpectation | null {
  if (modRevision !== undefined && value !== undefined) {
    throw new Problem(
      "bad_request",
      "if_revision and if_value exclude each other; send one of them",
    );
  }
  if (modRevision !== undefined) return { type: "mod_revision", modRevision };
  return value === undefined ? null : { type: "value", value };
}

async function remove(
  context: NodeContext,
  name: string,
  modRevision: number | null,
  call: RouteCall,
): Promise<RouteResponse> {
  const key = textToByteString(name);
  if (modRevision === null) {
    const result = await commitKvOperation(context, call, {
      type: "delete",
      key,
      rangeEnd: "",
      returnPrevious: false,
    });
    const deleted = result.type === "delete" ? result.deleted : 0;
    return respondWith(KV_DELETE_RESPONSE, {
      revision: result.revision,
      deleted,
    });
  }
  const result = await commitKvOperation(context, call, {
    type: "compare_and_set",
    key,
    expected: { type: "mod_revision", modRevision },
    value: null,
  });
  return respondWith(KV_DELETE_RESPONSE, {
    revision: result.revision,
    deleted: 1,
  });
}

/** The result of a key-value operation that was not refused. */
export type KvSuccess = Exclude<KvResult, { type: "refused" }>;

/** Commits a key-value operation. Throws a problem if it is refused or its condition fails. */
export async function commitKvOperation(
  context: NodeContext,
  call: RouteCall,
  operation: KvOperation,
): Promise<KvSuccess> {
  requireOperation(context, call.identity, operation);
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(
    await proposeForCall(context, call, "kv", data),
  );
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

function refusalProblem(
  refusal: Extract<KvResult, { type: "refused" }>,
): Problem {
  if (isEtcdError(refusal.message)) return etcdProblem(refusal.message);
  const code = refusal.reason === "full" ? "busy" : "bad_request";
  return new Problem(code, refusal.message);
}

/** A record in JSON. */
export function kvRecordToJson(record: KvRecord): KvRecordJson {
  return {
    ...bytesToJson("key", record.key),
    ...bytesToJson("value", record.value),
    create_revision: record.createRevision,
    mod_revision: record.modRevision,
    version: record.version,
  };
}

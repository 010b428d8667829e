/**
 * The contracts of the HTTP routes of the key-value store and the replicated log.
 *
 * @module
 */
import * as v from "valibot";
import {
  booleanParameter,
  type Contracts,
  eventStreamResponseSpecs,
  integerParameter,
  type JsonOf,
  optionalIntegerParameter,
  requiredStringParameter,
  stringParameter,
} from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";
import { ETCD_HEADER, ETCD_NUMBER } from "./etcd_schemas.ts";

/** Bytes appear as text if they are valid UTF-8, and otherwise in the matching `_base64` field. */
const RECORD = v.object({
  key: v.optional(v.string()),
  key_base64: v.optional(v.string()),
  value: v.optional(v.string()),
  value_base64: v.optional(v.string()),
  create_revision: UINT,
  mod_revision: UINT,
  version: UINT,
});

const CHANGE = v.object({
  type: v.picklist(["put", "delete"]),
  ...v.partial(RECORD).entries,
  mod_revision: UINT,
  previous: v.optional(v.nullable(RECORD)),
});

/** The event `change` of `/v1/watch`. */
export const KV_CHANGE_EVENT = v.object({ revision: UINT, changes: v.array(CHANGE) });

const LOG_ENTRY_RESPONSE = responseSchema("The entry", {
  index: UINT,
  data: v.optional(v.string()),
  data_base64: v.optional(v.string()),
});
/** An entry of the replicated log. */
export type LogEntryJson = JsonOf<typeof LOG_ENTRY_RESPONSE>;

/** A key with its value. */
export type KvRecordJson = JsonOf<typeof RECORD>;

export const KV_GET_RESPONSE = responseSchema("The key, and the store's revision", {
  ...RECORD.entries,
  revision: UINT,
});

/** The change of one key. */
export type KvChangeJson = JsonOf<typeof CHANGE>;

/** How many keys a list returns at most. */
const MAX_LIST = 10_000;
const DEFAULT_LIST = 100;
/** The size limit for the records of a list. The last record may exceed it. */
export const MAX_LIST_BYTES = 2 * 1024 * 1024;
/** The memory reserved for a list response, with an allowance for that last record. */
const LIST_RESPONSE_BYTES = MAX_LIST_BYTES + 1024 * 1024;
/** How many log entries a read returns at most. */
const MAX_RANGE = 1000;
const DEFAULT_RANGE = 100;
const MAX_WAIT_MS = 60_000;
const DEFAULT_WAIT_MS = 5000;
const KEY = {
  key: requiredStringParameter("The key; slashes need no escaping"),
  exact_key: stringParameter("Overrides the key in the path, which cannot be `.` or `..`"),
};
const STALE = { stale: booleanParameter("Read this node's local state, which may be stale") };

/**
 * The routes. `isData` marks high-volume calls, `isForKeys` admits tokens that are limited to a key prefix, and
 * `isIdempotent` lets `ctl` retry a call whose outcome is unknown. platform/http/contract.ts describes all fields.
 */
export const KV_API = {
  "POST /v1/log": {
    access: "operate",
    isData: true,
    summary: "Append an entry",
    body: v.strictObject({ data: v.optional(v.string()), data_base64: v.optional(v.string()) }),
    status: 201,
    response: responseSchema("The index of the committed entry", { index: UINT }),
    isIdempotent: true,
  },
  "GET /v1/log": {
    access: "read",
    isData: true,
    summary: "Read a range of entries",
    params: {
      from: optionalIntegerParameter(1, "The index of the first entry", { min: 1 }),
      limit: optionalIntegerParameter(DEFAULT_RANGE, "Maximum number of entries", { min: 1, max: MAX_RANGE }),
      ...STALE,
    },
    response: responseSchema("The entries, and the retained range", {
      entries: v.array(v.object(LOG_ENTRY_RESPONSE.entries)),
      first_index: UINT,
      last_index: UINT,
    }),
  },
  // Status 504 is an expected result, and no reason to repeat the call.
  "GET /v1/log/wait": {
    access: "read",
    responseBytes: 0,
    isData: true,
    summary: "Wait until an entry is committed",
    params: {
      index: integerParameter("The log entry's index", { min: 1 }),
      timeout_ms: optionalIntegerParameter(DEFAULT_WAIT_MS, "Maximum time to wait, in milliseconds", {
        max: MAX_WAIT_MS,
      }),
    },
    response: responseSchema("The entry is committed and applied on this node", {
      index: UINT,
      last_index: UINT,
    }),
    isIdempotent: false,
  },
  "GET /v1/log/:index": {
    access: "read",
    isData: true,
    summary: "Read an entry",
    params: { index: integerParameter("The log entry's index", { min: 1 }), ...STALE },
    response: LOG_ENTRY_RESPONSE,
  },
  "GET /v1/kv": {
    access: "read",
    isForKeys: true,
    responseBytes: LIST_RESPONSE_BYTES,
    summary: "List keys by prefix",
    params: {
      prefix: stringParameter("The key prefix"),
      limit: optionalIntegerParameter(DEFAULT_LIST, "Maximum number of keys; 0 returns only the count", {
        max: MAX_LIST,
      }),
      ...STALE,
    },
    response: responseSchema("The keys, in order", {
      kvs: v.array(RECORD),
      count: described(UINT, "Total number of keys with the prefix"),
      more: described(v.boolean(), "Whether the list was truncated"),
      revision: UINT,
    }),
  },
  "GET /v1/kv/:key*": {
    access: "read",
    isForKeys: true,
    summary: "Read a key",
    params: { ...KEY, ...STALE },
    response: KV_GET_RESPONSE,
  },
  "PUT /v1/kv/:key*": {
    access: "operate",
    isForKeys: true,
    isData: true,
    summary: "Set a key, optionally with a condition",
    params: KEY,
    body: v.strictObject({
      value: v.optional(v.string()),
      value_base64: v.optional(v.string()),
      if_revision: v.optional(UINT),
      if_value: v.optional(v.string()),
      if_value_base64: v.optional(v.string()),
    }),
    response: responseSchema("The revision of the change", { revision: UINT }),
    isIdempotent: true,
  },
  "DELETE /v1/kv/:key*": {
    access: "operate",
    isForKeys: true,
    isData: true,
    summary: "Delete a key, optionally with a condition",
    params: {
      ...KEY,
      if_revision: optionalIntegerParameter(null, "Delete only if the key's mod_revision has this value", { min: 1 }),
    },
    response: responseSchema("The store's revision, and how many keys were deleted", {
      revision: UINT,
      deleted: UINT,
    }),
    isIdempotent: true,
  },
  "GET /v1/watch": {
    access: "read",
    isForKeys: true,
    summary: "Stream key changes as server-sent events",
    params: {
      prefix: stringParameter("The key prefix"),
      key: stringParameter("A single key to watch"),
      from: optionalIntegerParameter(
        null,
        "The first revision to send; if omitted, only new changes are sent. The Last-Event-ID header specifies the last revision received and takes precedence",
        { min: 1 },
      ),
      previous: booleanParameter("Include the previous value of each changed key"),
    },
    answers: eventStreamResponseSpecs(["change", "progress", "compacted", "end"]),
  },
  // The only route of etcd that `ctl` calls. Compaction takes effect at once, so `physical` is ignored.
  "POST /v3/kv/compaction": {
    access: "operate",
    summary: "Compact the history up to a revision (etcd-compatible)",
    body: v.object({ revision: v.optional(ETCD_NUMBER, 0) }),
    response: responseSchema("The change is committed", { header: ETCD_HEADER }),
    isIdempotent: true,
  },
} satisfies Contracts;

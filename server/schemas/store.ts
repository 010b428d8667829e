import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

export const LOG_ENTRY_RESPONSE = responseSchema("The entry", {
  index: UINT,
  data: v.optional(v.string()),
  data_base64: v.optional(v.string()),
});
/** An entry of the replicated log. */
export type LogEntryJson = JsonOf<typeof LOG_ENTRY_RESPONSE>;

export const LOG_APPEND_RESPONSE = responseSchema(
  "The index of the committed entry",
  { index: UINT },
);

export const LOG_ENTRIES_RESPONSE = responseSchema(
  "The entries, and the retained range",
  {
    entries: v.array(v.object(LOG_ENTRY_RESPONSE.entries)),
    first_index: UINT,
    last_index: UINT,
  },
);

export const LOG_WAIT_RESPONSE = responseSchema(
  "The entry is committed and applied on this node",
  { index: UINT, last_index: UINT },
);

const RECORD = v.object({
  key: v.optional(v.string()),
  key_base64: v.optional(v.string()),
  value: v.optional(v.string()),
  value_base64: v.optional(v.string()),
  create_revision: UINT,
  mod_revision: UINT,
  version: UINT,
});
/** A key with its value. */
export type KvRecordJson = JsonOf<typeof RECORD>;

export const KV_GET_RESPONSE = responseSchema(
  "The key, and the store's revision",
  { ...RECORD.entries, revision: UINT },
);

export const KV_LIST_RESPONSE = responseSchema("The keys, in order", {
  kvs: v.array(RECORD),
  count: described(UINT, "All keys with the prefix"),
  more: described(v.boolean(), "Whether the limit cut the list"),
  revision: UINT,
});

export const KV_PUT_RESPONSE = responseSchema("The revision of the change", {
  revision: UINT,
});

export const KV_DELETE_RESPONSE = responseSchema(
  "The store's revision, and how many keys were deleted",
  { revision: UINT, deleted: UINT },
);

const CHANGE = v.object({
  type: v.picklist(["put", "delete"]),
  ...v.partial(RECORD).entries,
  mod_revision: UINT,
  previous: v.optional(v.nullable(RECORD)),
});
/** The change of one key. */
export type KvChangeJson = JsonOf<typeof CHANGE>;

/** The event `change` of `/v1/watch`. */
export const KV_CHANGE_EVENT = v.object({
  revision: UINT,
  changes: v.array(CHANGE),
});

const SQL_STATE = {
  raft_index: UINT,
  state: v.picklist(["waiting", "done", "failed"]),
};

export const SQL_OPERATION_RESPONSE = responseSchema(
  "The state of the statements",
  {
    ...SQL_STATE,
    kind: v.string(),
    sqlstate: v.nullable(v.string()),
    error: v.nullable(v.string()),
    database: v.string(),
    role: v.string(),
    sql: described(v.string(), "The statements, with literals redacted"),
    submitted_at: v.string(),
    finished_at: v.nullable(v.string()),
    epoch: v.nullable(UINT),
  },
);

export const SQL_SUBMITTED_RESPONSE = responseSchema(
  "The statements are in the log",
  { ...v.partial(SQL_OPERATION_RESPONSE).entries, ...SQL_STATE },
);

import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "../platform/http/schemas.ts";

export const KV_PUT_RESPONSE = responseSchema("The revision of the change", { revision: UINT });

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

const SQL_STATE = { raft_index: UINT, state: v.picklist(["waiting", "done", "failed"]) };

/** Etcd's JSON sends numbers as strings, and omits zero, empty and false fields. */
const TEXT = v.optional(v.string());

const FLAG = v.optional(v.boolean());

const ETCD_RECORD = v.object({
  key: v.string(),
  create_revision: TEXT,
  mod_revision: v.string(),
  version: TEXT,
  lease: TEXT,
  value: TEXT,
});

const PUT = { prev_kv: v.optional(ETCD_RECORD) };
const RANGE = { kvs: v.optional(v.array(ETCD_RECORD)), more: FLAG, count: TEXT };
const DELETE = { deleted: TEXT, prev_kvs: v.optional(v.array(ETCD_RECORD)) };

const header = v.object({ cluster_id: v.string(), member_id: v.string(), revision: v.string(), raft_term: v.string() });

export const ETCD_PUT_RESPONSE = responseSchema("The key is set", { header, ...PUT });

export const ETCD_RANGE_RESPONSE = responseSchema("The keys", { header, ...RANGE });

export const ETCD_DELETE_RESPONSE = responseSchema("The keys are deleted", { header, ...DELETE });

export const ETCD_DONE_RESPONSE = responseSchema("The change is committed", { header });

const STEP_HEADER = v.pick(header, ["revision"]);

const EVENT = v.object({ type: TEXT, kv: ETCD_RECORD, prev_kv: v.optional(ETCD_RECORD) });

export const LOG_ENTRY_RESPONSE = responseSchema("The entry", {
  index: UINT,
  data: v.optional(v.string()),
  data_base64: v.optional(v.string()),
});
/** An entry of the replicated log. */
export type LogEntryJson = JsonOf<typeof LOG_ENTRY_RESPONSE>;

export const LOG_APPEND_RESPONSE = responseSchema("The index of the committed entry", { index: UINT });

export const LOG_ENTRIES_RESPONSE = responseSchema("The entries, and the retained range", {
  entries: v.array(v.object(LOG_ENTRY_RESPONSE.entries)),
  first_index: UINT,
  last_index: UINT,
});

export const LOG_WAIT_RESPONSE = responseSchema("The entry is committed and applied on this node", {
  index: UINT,
  last_index: UINT,
});

/** A key with its value. */
export type KvRecordJson = JsonOf<typeof RECORD>;

export const KV_GET_RESPONSE = responseSchema("The key, and the store's revision", {
  ...RECORD.entries,
  revision: UINT,
});

export const KV_LIST_RESPONSE = responseSchema("The keys, in order", {
  kvs: v.array(RECORD),
  count: described(UINT, "All keys with the prefix"),
  more: described(v.boolean(), "Whether the limit cut the list"),
  revision: UINT,
});

export const KV_DELETE_RESPONSE = responseSchema("The store's revision, and how many keys were deleted", {
  revision: UINT,
  deleted: UINT,
});

/** The change of one key. */
export type KvChangeJson = JsonOf<typeof CHANGE>;

export const SQL_OPERATION_RESPONSE = responseSchema("The state of the statements", {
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
});

export const SQL_SUBMITTED_RESPONSE = responseSchema("The statements are in the log", {
  ...v.partial(v.object(SQL_OPERATION_RESPONSE.entries)).entries,
  ...SQL_STATE,
});

/** The header of every response. */
export type EtcdHeaderJson = JsonOf<typeof header>;

/** A key with its value. A deleted key has only `key` and `mod_revision`. */
export type EtcdRecordJson = JsonOf<typeof ETCD_RECORD>;

const STEP = v.object({
  response_put: v.optional(v.object({ header: STEP_HEADER, ...PUT })),
  response_range: v.optional(v.object({ header: STEP_HEADER, ...RANGE })),
  response_delete_range: v.optional(v.object({ header: STEP_HEADER, ...DELETE })),
});
/** The result of one step of a transaction. */
export type EtcdStepJson = JsonOf<typeof STEP>;

export const ETCD_TXN_RESPONSE = responseSchema("The results of the branch that ran", {
  header,
  succeeded: FLAG,
  responses: v.optional(v.array(STEP)),
});

export const ETCD_STATUS_RESPONSE = responseSchema("The member's state", {
  header,
  version: v.string(),
  dbSize: v.string(),
  leader: v.string(),
  raftIndex: v.string(),
  raftTerm: v.string(),
  raftAppliedIndex: v.string(),
  dbSizeInUse: v.string(),
  isLearner: FLAG,
});

const MEMBER = v.object({
  ID: v.string(),
  name: TEXT,
  peerURLs: v.array(v.string()),
  clientURLs: v.optional(v.array(v.string())),
  isLearner: FLAG,
});
/** A member of the Raft group. */
export type EtcdMemberJson = JsonOf<typeof MEMBER>;

export const ETCD_MEMBERS_RESPONSE = responseSchema("The members", { header, members: v.array(MEMBER) });

export const ETCD_GRANT_RESPONSE = responseSchema("The lease's ID and TTL in seconds", {
  header,
  ID: v.string(),
  TTL: v.string(),
});

export const ETCD_KEEP_ALIVE_RESPONSE = responseSchema("The lease's TTL; absent if it has expired", {
  result: v.object({ header, ID: v.string(), TTL: TEXT }),
});

export const ETCD_TTL_RESPONSE = responseSchema("The TTL in seconds; -1 if there is no such lease", {
  header,
  ID: v.string(),
  TTL: v.string(),
  grantedTTL: TEXT,
  keys: v.optional(v.array(v.string())),
});

export const ETCD_LEASES_RESPONSE = responseSchema("The lease IDs", {
  header,
  leases: v.optional(v.array(v.object({ ID: v.string() }))),
});

/** The change of one key. */
export type EtcdEventJson = JsonOf<typeof EVENT>;
const WATCH = v.object({
  created: FLAG,
  canceled: FLAG,
  compact_revision: TEXT,
  cancel_reason: TEXT,
  events: v.optional(v.array(EVENT)),
});
/** A message of a watch, without its header. */
export type EtcdWatchJson = JsonOf<typeof WATCH>;

export const ETCD_WATCH_RESPONSE = responseSchema("Lines of JSON, until the client or the node ends the watch", {
  result: v.object({ header, watch_id: TEXT, ...WATCH.entries }),
});

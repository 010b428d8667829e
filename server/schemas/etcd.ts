import * as v from "valibot";
import { type JsonOf, responseSchema } from "./fields.ts";

/** Etcd's JSON sends numbers as strings, and omits zero, empty and false fields. */
const TEXT = v.optional(v.string());

const FLAG = v.optional(v.boolean());

const header = v.object({
  cluster_id: v.string(),
  member_id: v.string(),
  revision: v.string(),
  raft_term: v.string(),
});
/** The header of every response. */
export type EtcdHeaderJson = JsonOf<typeof header>;
const RECORD = v.object({
  key: v.string(),
  create_revision: TEXT,
  mod_revision: v.string(),
  version: TEXT,
  lease: TEXT,
  value: TEXT,
});
/** A key with its value. A deleted key has only `key` and `mod_revision`. */
export type EtcdRecordJson = JsonOf<typeof RECORD>;
const PUT = { prev_kv: v.optional(RECORD) };
const RANGE = { kvs: v.optional(v.array(RECORD)), more: FLAG, count: TEXT };
const DELETE = { deleted: TEXT, prev_kvs: v.optional(v.array(RECORD)) };

export const ETCD_PUT_RESPONSE = responseSchema("The key is set", {
  header,
  ...PUT,
});

export const ETCD_RANGE_RESPONSE = responseSchema("The keys", {
  header,
  ...RANGE,
});

export const ETCD_DELETE_RESPONSE = responseSchema("The keys are deleted", {
  header,
  ...DELETE,
});

export const ETCD_DONE_RESPONSE = responseSchema("The change is committed", {
  header,
});

const STEP_HEADER = v.pick(header, ["revision"]);
const STEP = v.object({
  response_put: v.optional(v.object({ header: STEP_HEADER, ...PUT })),
  response_range: v.optional(v.object({ header: STEP_HEADER, ...RANGE })),
  response_delete_range: v.optional(
    v.object({ header: STEP_HEADER, ...DELETE }),
  ),
});
/** The result of one step of a transaction. */
export type EtcdStepJson = JsonOf<typeof STEP>;

export const ETCD_TXN_RESPONSE = responseSchema(
  "The results of the branch that ran",
  { header, succeeded: FLAG, responses: v.optional(v.array(STEP)) },
);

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

export const ETCD_MEMBERS_RESPONSE = responseSchema("The members", {
  header,
  members: v.array(MEMBER),
});

export const ETCD_GRANT_RESPONSE = responseSchema(
  "The lease's ID and TTL in seconds",
  { header, ID: v.string(), TTL: v.string() },
);

export const ETCD_KEEP_ALIVE_RESPONSE = responseSchema(
  "The lease's TTL; absent if it has expired",
  { result: v.object({ header, ID: v.string(), TTL: TEXT }) },
);

export const ETCD_TTL_RESPONSE = responseSchema(
  "The TTL in seconds; -1 if there is no such lease",
  {
    header,
    ID: v.string(),
    TTL: v.string(),
    grantedTTL: TEXT,
    keys: v.optional(v.array(v.string())),
  },
);

export const ETCD_LEASES_RESPONSE = responseSchema("The lease IDs", {
  header,
  leases: v.optional(v.array(v.object({ ID: v.string() }))),
});

const EVENT = v.object({ type: TEXT, kv: RECORD, prev_kv: v.optional(RECORD) });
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

export const ETCD_WATCH_RESPONSE = responseSchema(
  "Lines of JSON, until the client or the node ends the watch",
  { result: v.object({ header, watch_id: TEXT, ...WATCH.entries }) },
);

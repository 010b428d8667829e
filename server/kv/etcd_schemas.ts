/**
 * The JSON formats of the etcd-compatible routes. The field names are etcd's, and must not change.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../platform/http/contract.ts";
import { responseSchema } from "../platform/http/schemas.ts";

/** Etcd's JSON sends numbers as strings, and omits zero, empty and false fields. */
const OPTIONAL_TEXT = v.optional(v.string());
const OPTIONAL_FLAG = v.optional(v.boolean());
const BAD_NUMBER = "expected a non-negative integer";

/** A non-negative integer in a request, as a string or a number. Any 15 digits fit in a JavaScript number exactly. */
export const ETCD_NUMBER = v.union([
  v.pipe(v.string(), v.regex(/^\d{1,15}$/, BAD_NUMBER)),
  v.pipe(v.number(), v.integer(BAD_NUMBER), v.minValue(0, BAD_NUMBER), v.maxValue(Number.MAX_SAFE_INTEGER, BAD_NUMBER)),
], BAD_NUMBER);

export const ETCD_HEADER = v.object({
  cluster_id: v.string(),
  member_id: v.string(),
  revision: v.string(),
  raft_term: v.string(),
});

/** The header of every response. */
export type EtcdHeaderJson = JsonOf<typeof ETCD_HEADER>;

const ETCD_RECORD = v.object({
  key: v.string(),
  create_revision: v.string(),
  mod_revision: v.string(),
  version: v.string(),
  value: OPTIONAL_TEXT,
});

/** A key with its value. */
export type EtcdRecordJson = JsonOf<typeof ETCD_RECORD>;

const MEMBER = v.object({
  ID: v.string(),
  name: OPTIONAL_TEXT,
  peerURLs: v.array(v.string()),
  clientURLs: v.optional(v.array(v.string())),
  isLearner: OPTIONAL_FLAG,
});

/** A member of the Raft group. */
export type EtcdMemberJson = JsonOf<typeof MEMBER>;

export const ETCD_PUT_RESPONSE = responseSchema("The key is set", {
  header: ETCD_HEADER,
  prev_kv: v.optional(ETCD_RECORD),
});

export const ETCD_STATUS_RESPONSE = responseSchema("This node's status", {
  header: ETCD_HEADER,
  version: v.string(),
  dbSize: v.string(),
  leader: v.string(),
  raftIndex: v.string(),
  raftTerm: v.string(),
  raftAppliedIndex: v.string(),
  dbSizeInUse: v.string(),
  isLearner: OPTIONAL_FLAG,
});

export const ETCD_MEMBERS_RESPONSE = responseSchema("The Raft members", {
  header: ETCD_HEADER,
  members: v.array(MEMBER),
});

import {
  type KvListing,
  type KvRange,
  type KvRecord,
  REVISION_COMPACTED,
  REVISION_IN_FUTURE,
} from "../../raft/machines/mod.ts";
import type {
  ResponseSpecs,
  Route,
  RouteCall,
  RouteResponse,
} from "../http/mod.ts";
import {
  ETCD_DELETE_RESPONSE,
  ETCD_PUT_RESPONSE,
  ETCD_RANGE_RESPONSE,
  ETCD_STATUS_RESPONSE,
  type EtcdHeaderJson,
  type EtcdRecordJson,
} from "../schemas/mod.ts";
import { type NodeContext, raftStatus } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  respondWith,
  type RouteBody,
} from "./define_route.ts";
import {
  BOOLEAN_FIELD,
  BYTES_FIELD,
  etcdBody,
  type EtcdFields,
  type EtcdValues,
  INTEGER_FIELD,
  KEY_FIELD,
  keyRangeOf,
  UNSIGNED_FIELD,
  unsupportedField,
} from "./etcd_body.ts";
import { etcdProblem } from "./etcd_errors.ts";
import { requireKeys } from "./key_scope.ts";
import { commitKvOperation } from "./kv.ts";
import { readWithConsistency } from "./read_consistency.ts";

/** The maximum number of keys that a range returns, and the default limit. */
const MAX_RANGE = 10_000;

/** The fields of a put. */
export const ETCD_PUT_FIELDS = {
  key: KEY_FIELD,
  value: BYTES_FIELD,
  lease: UNSIGNED_FIELD,
  prev_kv: BOOLEAN_FIELD,
  ignore_value: unsupportedField(false),
  ignore_lease: unsupportedField(false),
};
/** The fields of a range. */
export const ETCD_RANGE_FIELDS = {
  key: KEY_FIELD,
  range_end: BYTES_FIELD,
  limit: INTEGER_FIELD,
  revision: INTEGER_FIELD,
  serializable: BOOLEAN_FIELD,
  keys_only: BOOLEAN_FIELD,
  count_only: BOOLEAN_FIELD,
  sort_order: unsupportedField("NONE", "ASCEND", 0, 1),
  sort_target: unsupportedField("KEY", 0),
  min_mod_revision: unsupportedField(0, "0"),
  max_mod_revision: unsupportedField(0, "0"),
  min_create_revision: unsupportedField(0, "0"),
  max_create_revision: unsupportedField(0, "0"),
};
/** The fields of a deletion. */
export const ETCD_DELETE_FIELDS = {
  key: KEY_FIELD,
  range_end: BYTES_FIELD,
  prev_kv: BOOLEAN_FIELD,
};

/** An etcd-compatible route. */
export interface EtcdRoute<F extends EtcdFields> {
  readonly path: string;
  readonly access: Route["access"];
  readonly isData?: boolean;
  readonly isForKeys?: boolean;
  readonly summary: string;
  readonly fields: F;
  readonly answers: ResponseSpecs;
  readonly handle: (
    context: NodeContext,
    body: EtcdValues<F>,
    call: RouteCall,
  ) => Promise<RouteResponse> | RouteResponse;
}

/** Creates a route that follows the conventions of etcd's gateway. */
export function etcdRoute<F extends EtcdFields>(
  context: NodeContext,
  { fields, handle, ...rest }: EtcdRoute<F>,
): Route {
  const body: RouteBody<EtcdValues<F>> = etcdBody(fields);
  return defineRoute({
    ...rest,
    method: "POST",
    anyContentType: true,
    body,
    handle: ({ body }, call) => handle(context, body, call),
  });
}

/**
 * Etcd's JSON routes, so that programs written for its gateway run unchanged. As in etcd, responses omit zero, empty
 * and false fields.
 */
export function etcdRoutes(context: NodeContext): Route[] {
  return [
    etcdRoute(context, {
      path: "/v3/kv/put",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Set a key, as etcd does",
      fields: ETCD_PUT_FIELDS,
      answers: jsonAnswers(ETCD_PUT_RESPONSE),
      handle: put,
    }),
    etcdRoute(context, {
      path: "/v3/kv/range",
      access: "read",
      isForKeys: true,
      summary: "Read keys, as etcd does",
      fields: ETCD_RANGE_FIELDS,
      answers: jsonAnswers(ETCD_RANGE_RESPONSE),
      handle: range,
    }),
    etcdRoute(context, {
      path: "/v3/kv/deleterange",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Delete keys, as etcd does",
      fields: ETCD_DELETE_FIELDS,
      answers: jsonAnswers(ETCD_DELETE_RESPONSE),
      handle: remove,
    }),
    etcdRoute(context, {
      path: "/v3/maintenance/status",
      access: "read",
      summary: "The member's state",
      fields: {},
      answers: jsonAnswers(ETCD_STATUS_RESPONSE),
      handle: status,
    }),
  ];
}

async function put(
  context: NodeContext,
  { key, value, lease, prev_kv: withPrevious }: EtcdValues<
    typeof ETCD_PUT_FIELDS
  >,
  call: RouteCall,
): Promise<RouteResponse> {
  const result = await commitKvOperation(context, call, {
    type: "put",
    key,
    value,
    returnPrevious: withPrevious,
    lease,
    atMs: Date.now(),
  });
  const header = etcdHeader(context, result.revision);
  const previous = result.type === "put" ? result.previous : null;
  if (!previous) return respondWith(ETCD_PUT_RESPONSE, { header });
  return respondWith(ETCD_PUT_RESPONSE, {
    header,
    prev_kv: recordToEtcd(previous),
  });
}

async function range(
  context: NodeContext,
  body: EtcdValues<typeof ETCD_RANGE_FIELDS>,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  const range = keyRangeOf(body);
  requireKeys(identity, range);
  const { count_only: countOnly, keys_only: keysOnly } = body;
  const { kv } = context.machine;
  const limit = rangeLimitOf(body);
  const answer = await readWithConsistency(context, body.serializable, () => ({
    listing: body.revision > 0
      ? listAtRevision(context, range, body.revision, limit)
      : listRange(context, range, limit),
    revision: kv.revision(),
  }));
  const { records, count, more } = answer.listing;
  const header = etcdHeader(context, answer.revision);
  const kvs = records.map((record) => recordToEtcd(record, keysOnly));
  return respondWith(ETCD_RANGE_RESPONSE, {
    header,
    ...(kvs.length > 0 ? { kvs } : {}),
    ...(more && !countOnly ? { more } : {}),
    ...(count > 0 ? { count: String(count) } : {}),
  });
}

/** How many keys a range returns. As in etcd, a limit of 0 or less counts as unset. */
export function rangeLimitOf(
  { limit, count_only: countOnly }: Pick<
    EtcdValues<typeof ETCD_RANGE_FIELDS>,
    "limit" | "count_only"
  >,
): number {
  if (countOnly) return 0;
  return limit > 0 ? Math.min(limit, MAX_RANGE) : MAX_RANGE;
}

/** Reads a range at a revision. Throws if the revision is in the future or compacted. */
function listAtRevision(
  { machine: { kv } }: NodeContext,
  range: KvRange,
  revision: number,
  limit: number,
): KvListing {
  if (revision > kv.revision()) throw etcdProblem(REVISION_IN_FUTURE);
  const listing = kv.listAt(range, revision, { limit });
  if (listing) return listing;
  throw etcdProblem(REVISION_COMPACTED);
}

function listRange(
  { machine: { kv } }: NodeContext,
  range: KvRange,
  limit: number,
): KvListing {
  if (range.rangeEnd !== "") return kv.list(range, { limit });
  const record = kv.get(range.key);
  const records = record && limit > 0 ? [record] : [];
  return { records, count: record ? 1 : 0, more: false };
}

async function remove(
  context: NodeContext,
  body: EtcdValues<typeof ETCD_DELETE_FIELDS>,
  call: RouteCall,
): Promise<RouteResponse> {
  const withPrevious = body.prev_kv;
  const result = await commitKvOperation(context, call, {
    type: "delete",
    ...keyRangeOf(body),
    returnPrevious: withPrevious,
  });
  const header = etcdHeader(context, result.revision);
  if (result.type !== "delete" || result.deleted === 0) {
    return respondWith(ETCD_DELETE_RESPONSE, { header });
  }
  const { deleted, previous } = result;
  return respondWith(ETCD_DELETE_RESPONSE, {
    header,
    deleted: String(deleted),
    ...(withPrevious
      ? { prev_kvs: previous.map((record) => recordToEtcd(record)) }
      : {}),
  });
}

function status(context: NodeContext): RouteResponse {
  const raft = raftStatus(context);
  const size = String(context.machine.kv.sizeBytes());
  const isLearner = raft.members.some(({ id, role }) =>
    id === context.id && role === "learner"
  );
  return respondWith(ETCD_STATUS_RESPONSE, {
    header: etcdHeader(context, context.machine.kv.revision()),
    version: context.version,
    dbSize: size,
    leader: String(raft.leaderId),
    raftIndex: String(raft.commitIndex),
    raftTerm: String(raft.term),
    raftAppliedIndex: String(raft.appliedIndex),
    dbSizeInUse: size,
    ...(isLearner ? { isLearner } : {}),
  });
}

/** The `header` field of every etcd response. */
export function etcdHeader(
  context: NodeContext,
  revision: number,
): EtcdHeaderJson {
  return {
    cluster_id: context.clusterNumber,
    member_id: String(context.id),
    revision: String(revision),
    raft_term: String(context.raft.term()),
  };
}

/** A record in etcd's JSON. */
export function recordToEtcd(
  record: KvRecord,
  keysOnly = false,
): EtcdRecordJson {
  return {
    key: btoa(record.key),
    create_revision: String(record.createRevision),
    mod_revision: String(record.modRevision),
    version: String(record.version),
    ...(record.lease === 0 ? {} : { lease: String(record.lease) }),
    ...(keysOnly || record.value === "" ? {} : { value: btoa(record.value) }),
  };
}

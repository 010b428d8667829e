import type { MemberStatus } from "../../raft/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";
import {
  BOOLEAN_FIELD,
  BYTES_FIELD,
  enumField,
  etcdBody,
  type EtcdField,
  etcdProblem,
  type EtcdValues,
  INTEGER_FIELD,
  KEY_FIELD,
  keyRangeOf,
  listField,
  objectField,
  optionalField,
  UNSIGNED_FIELD,
  unsupportedField,
} from "./etcd_body.ts";
import {
  type KvListing,
  type KvMachine,
  MAX_RETURNED_BYTES,
  REVISION_COMPACTED,
  REVISION_IN_FUTURE,
} from "./machine.ts";
import type { KvComparison, KvRange, KvRecord, KvRelation, KvStep, KvStepResult } from "./operation.ts";
import { commitKvOperation, requireKeys } from "./routes.ts";
import {
  ETCD_DELETE_RESPONSE,
  ETCD_MEMBERS_RESPONSE,
  ETCD_PUT_RESPONSE,
  ETCD_RANGE_RESPONSE,
  ETCD_STATUS_RESPONSE,
  ETCD_TXN_RESPONSE,
  type EtcdHeaderJson,
  type EtcdMemberJson,
  type EtcdRecordJson,
  type EtcdStepJson,
} from "./schemas.ts";
import { KV } from "./state.ts";

/** The maximum number of keys that a range returns, and the default limit. */
const MAX_RANGE = 10_000;
const ETCD_DELETE_FIELDS = { key: KEY_FIELD, range_end: BYTES_FIELD, prev_kv: BOOLEAN_FIELD };

const ETCD_PUT_FIELDS = {
  key: KEY_FIELD,
  value: BYTES_FIELD,
  lease: UNSIGNED_FIELD,
  prev_kv: BOOLEAN_FIELD,
  ignore_value: unsupportedField(false),
  ignore_lease: unsupportedField(false),
};
const ETCD_RANGE_FIELDS = {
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

/** What etcd's routes have in common: those for members, and those that read or write keys. */
export const ETCD_INFO = { access: "read", anyContentType: true } as const;
export const ETCD_READ = { ...ETCD_INFO, isForKeys: true };
export const ETCD_WRITE = { ...ETCD_READ, access: "operate", isData: true } as const;

/**
 * Etcd's JSON routes, so that programs written for its gateway run unchanged. As in etcd, responses omit zero, empty
 * and false fields.
 */
export function etcdRoutes(node: LocalNode): Route[] {
  return [
    ...etcdTransactionRoutes(node),
    defineRoute("POST /v3/cluster/member/list", {
      ...ETCD_INFO,
      summary: "The members, as etcd lists them",
      body: etcdBody({}),
      response: ETCD_MEMBERS_RESPONSE,
    }, () => {
      const { members } = node.status();
      return {
        header: etcdHeader(node, node.state(KV).revision()),
        members: members.map((member) => memberToEtcd(node, member)),
      };
    }),
    defineRoute("POST /v3/kv/put", {
      ...ETCD_WRITE,
      summary: "Set a key, as etcd does",
      body: etcdBody(ETCD_PUT_FIELDS),
      response: ETCD_PUT_RESPONSE,
    }, async ({ body: { key, value, lease, prev_kv: withPrevious } }, call) => {
      const result = await commitKvOperation(node, call, {
        type: "put",
        key,
        value,
        returnPrevious: withPrevious,
        lease,
        atMs: Date.now(),
      });
      const header = etcdHeader(node, result.revision);
      const previous = result.type === "put" ? result.previous : null;
      if (!previous) return { header };
      return { header, prev_kv: recordToEtcd(previous) };
    }),
    defineRoute("POST /v3/kv/range", {
      ...ETCD_READ,
      summary: "Read keys, as etcd does",
      body: etcdBody(ETCD_RANGE_FIELDS),
      response: ETCD_RANGE_RESPONSE,
    }, async ({ body }, { identity }) => {
      const range = keyRangeOf(body);
      requireKeys(identity, range);
      const { count_only: countOnly, keys_only: keysOnly } = body;
      const kv = node.state(KV);
      const limit = rangeLimitOf(body);
      const answer = await node.readAt(body.serializable, () => ({
        listing: body.revision > 0 ? listAtRevision(kv, range, body.revision, limit) : listRange(kv, range, limit),
        revision: kv.revision(),
      }));
      const { records, count, more } = answer.listing;
      const header = etcdHeader(node, answer.revision);
      const kvs = records.map((record) => recordToEtcd(record, keysOnly));
      return {
        header,
        ...kvs.length > 0 && { kvs },
        ...more && !countOnly && { more },
        ...count > 0 && { count: String(count) },
      };
    }),
    defineRoute("POST /v3/kv/deleterange", {
      ...ETCD_WRITE,
      summary: "Delete keys, as etcd does",
      body: etcdBody(ETCD_DELETE_FIELDS),
      response: ETCD_DELETE_RESPONSE,
    }, async ({ body }, call) => {
      const withPrevious = body.prev_kv;
      const result = await commitKvOperation(node, call, {
        type: "delete",
        ...keyRangeOf(body),
        returnPrevious: withPrevious,
      });
      const header = etcdHeader(node, result.revision);
      if (result.type !== "delete" || result.deleted === 0) return { header };
      const { deleted, previous } = result;
      return {
        header,
        deleted: String(deleted),
        ...withPrevious && { prev_kvs: previous.map((record) => recordToEtcd(record)) },
      };
    }),
    defineRoute("POST /v3/maintenance/status", {
      ...ETCD_INFO,
      summary: "The member's state",
      body: etcdBody({}),
      response: ETCD_STATUS_RESPONSE,
    }, () => {
      const raft = node.status();
      const size = String(node.state(KV).sizeBytes());
      const isLearner = raft.members.some(({ id, role }) => id === node.id && role === "learner");
      return {
        header: etcdHeader(node, node.state(KV).revision()),
        version: node.version,
        dbSize: size,
        leader: String(raft.leaderId),
        raftIndex: String(raft.commitIndex),
        raftTerm: String(raft.term),
        raftAppliedIndex: String(raft.appliedIndex),
        dbSizeInUse: size,
        ...isLearner && { isLearner },
      };
    }),
  ];
}

/** How many keys a range returns. As in etcd, a limit of 0 or less counts as unset. */
function rangeLimitOf(
  { limit, count_only: countOnly }: Pick<EtcdValues<typeof ETCD_RANGE_FIELDS>, "limit" | "count_only">,
): number {
  if (countOnly) return 0;
  return limit > 0 ? Math.min(limit, MAX_RANGE) : MAX_RANGE;
}

/** Reads a range at a revision. Throws if the revision is in the future or compacted. */
function listAtRevision(kv: KvMachine, range: KvRange, revision: number, limit: number): KvListing {
  if (revision > kv.revision()) throw etcdProblem(REVISION_IN_FUTURE);
  const listing = kv.listAt(range, revision, { limit, maxBytes: MAX_RETURNED_BYTES });
  if (listing) return listing;
  throw etcdProblem(REVISION_COMPACTED);
}

function listRange(kv: KvMachine, range: KvRange, limit: number): KvListing {
  if (range.rangeEnd !== "") return kv.list(range, { limit, maxBytes: MAX_RETURNED_BYTES });
  const record = kv.get(range.key);
  const records = record && limit > 0 ? [record] : [];
  return { records, count: record ? 1 : 0, more: false };
}

/** The `header` field of every etcd response. */
export function etcdHeader(node: LocalNode, revision: number): EtcdHeaderJson {
  return {
    cluster_id: node.clusterNumber,
    member_id: String(node.id),
    revision: String(revision),
    raft_term: String(node.raft.term()),
  };
}

export function recordToEtcd(record: KvRecord, keysOnly = false): EtcdRecordJson {
  return {
    key: btoa(record.key),
    create_revision: String(record.createRevision),
    mod_revision: String(record.modRevision),
    version: String(record.version),
    ...(record.lease === 0 ? {} : { lease: String(record.lease) }),
    ...(keysOnly || record.value === "" ? {} : { value: btoa(record.value) }),
  };
}

const COMPARE = {
  key: KEY_FIELD,
  range_end: BYTES_FIELD,
  result: enumField("EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
  target: enumField("VERSION", "CREATE", "MOD", "VALUE"),
  version: UNSIGNED_FIELD,
  create_revision: UNSIGNED_FIELD,
  mod_revision: UNSIGNED_FIELD,
  value: BYTES_FIELD,
};
const STEP = {
  request_put: optionalField(objectField(ETCD_PUT_FIELDS)),
  request_range: optionalField(objectField({ ...ETCD_RANGE_FIELDS, revision: unsupportedField(0, "0") })),
  request_delete_range: optionalField(objectField(ETCD_DELETE_FIELDS)),
  request_txn: nestedTransactionField(),
};
const TRANSACTION = {
  compare: listField(objectField(COMPARE)),
  success: listField(objectField(STEP)),
  failure: listField(objectField(STEP)),
};

type Step = EtcdValues<typeof STEP>;

const RELATIONS: Readonly<Record<EtcdValues<typeof COMPARE>["result"], KvRelation>> = {
  EQUAL: "equal",
  GREATER: "greater",
  LESS: "less",
  NOT_EQUAL: "not_equal",
};

function etcdTransactionRoutes(node: LocalNode): Route[] {
  return [
    defineRoute("POST /v3/kv/txn", {
      ...ETCD_WRITE,
      summary: "Run a transaction, as etcd does",
      body: etcdBody(TRANSACTION),
      response: ETCD_TXN_RESPONSE,
    }, async ({ body }, call) => {
      const result = await commitKvOperation(node, call, {
        type: "transaction",
        comparisons: body.compare.map(comparisonOf),
        success: body.success.map((step, at) => stepOf(step, `success[${at}]`)),
        failure: body.failure.map((step, at) => stepOf(step, `failure[${at}]`)),
        atMs: Date.now(),
      });
      const header = etcdHeader(node, result.revision);
      if (result.type !== "transaction") return { header };
      const { succeeded, answers } = result;
      const steps = succeeded ? body.success : body.failure;
      const responses = answers.map((answer, at) => responseOf(answer, steps[at] ?? null));
      return {
        header,
        ...succeeded && { succeeded },
        ...responses.length > 0 && { responses },
      };
    }),
  ];
}

function nestedTransactionField(): EtcdField<null> {
  return {
    schema: { type: "null" },
    read(name, value): null {
      if (value === undefined || value === null) return null;
      throw new Problem("bad_request", `${name}: nested transactions are not supported; list their steps instead`);
    },
  };
}

function comparisonOf(compare: EtcdValues<typeof COMPARE>): KvComparison {
  const { target } = compare;
  return {
    ...keyRangeOf(compare),
    relation: RELATIONS[compare.result],
    operand: target === "VALUE" ? { type: "value", value: compare.value } : numberOperand(compare, target),
  };
}

function numberOperand(
  compare: EtcdValues<typeof COMPARE>,
  target: "VERSION" | "CREATE" | "MOD",
): KvComparison["operand"] {
  switch (target) {
    case "VERSION":
      return { type: "version", number: compare.version };
    case "CREATE":
      return { type: "create_revision", number: compare.create_revision };
    case "MOD":
      return { type: "mod_revision", number: compare.mod_revision };
  }
}

function stepOf(step: Step, name: string): KvStep {
  const { request_put: put, request_range: range } = step;
  const { request_delete_range: remove } = step;
  if ([put, range, remove].filter((one) => one !== null).length > 1) {
    throw new Problem("bad_request", `${name}: send one request`);
  }
  if (put) {
    const { key, value, lease, prev_kv: returnPrevious } = put;
    return { type: "put", key, value, returnPrevious, lease };
  }
  if (range) return { type: "range", ...keyRangeOf(range), limit: rangeLimitOf(range) };
  if (remove) {
    const returnPrevious = remove.prev_kv;
    return { type: "delete", ...keyRangeOf(remove), returnPrevious };
  }
  throw new Problem("bad_request", `${name}: send request_put, request_range or request_delete_range`);
}

function responseOf(answer: KvStepResult, step: Step | null): EtcdStepJson {
  const header = { revision: String(answer.revision) };
  switch (answer.type) {
    case "put": {
      const { previous } = answer;
      const previousKv = previous ? { prev_kv: recordToEtcd(previous) } : {};
      return { response_put: { header, ...previousKv } };
    }
    case "delete":
      return {
        response_delete_range: {
          header,
          ...answer.deleted > 0 && { deleted: String(answer.deleted) },
          ...answer.previous.length > 0 && { prev_kvs: answer.previous.map((one) => recordToEtcd(one)) },
        },
      };
    case "range": {
      const { records, count } = answer;
      const asked = step?.request_range;
      const kvs = records.map((one) => recordToEtcd(one, asked?.keys_only));
      const more = records.length < count && !asked?.count_only;
      return {
        response_range: {
          header,
          ...kvs.length > 0 && { kvs },
          ...more && { more },
          ...count > 0 && { count: String(count) },
        },
      };
    }
  }
}

/** As in etcd, a member that has not started yet has no name and no client URL. */
function memberToEtcd({ machine, schemes }: LocalNode, { id, address, role }: MemberStatus): EtcdMemberJson {
  const info = machine.get(MEMBER_TABLE).get(id);
  return {
    ID: String(id),
    ...info && { name: info.name },
    peerURLs: [`${schemes.peers}://${address}`],
    ...info && { clientURLs: [`${schemes.api}://${info.api}`] },
    ...role === "learner" && { isLearner: true },
  };
}

import type {
  KvComparison,
  KvRelation,
  KvStep,
  KvStepResult,
} from "../../raft/machines/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import { ETCD_TXN_RESPONSE, type EtcdStepJson } from "../schemas/mod.ts";
import type { NodeContext } from "./context.ts";
import { jsonAnswers, respondWith } from "./define_route.ts";
import {
  ETCD_DELETE_FIELDS,
  ETCD_PUT_FIELDS,
  ETCD_RANGE_FIELDS,
  etcdHeader,
  etcdRoute,
  rangeLimitOf,
  recordToEtcd,
} from "./etcd.ts";
import {
  BYTES_FIELD,
  enumField,
  type EtcdField,
  type EtcdValues,
  KEY_FIELD,
  keyRangeOf,
  listField,
  objectField,
  optionalField,
  UNSIGNED_FIELD,
  unsupportedField,
} from "./etcd_body.ts";
import { commitKvOperation } from "./kv.ts";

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
  request_range: optionalField(
    objectField({ ...ETCD_RANGE_FIELDS, revision: unsupportedField(0, "0") }),
  ),
  request_delete_range: optionalField(objectField(ETCD_DELETE_FIELDS)),
  request_txn: nestedTransactionField(),
};
const TRANSACTION = {
  compare: listField(objectField(COMPARE)),
  success: listField(objectField(STEP)),
  failure: listField(objectField(STEP)),
};

type Step = EtcdValues<typeof STEP>;
type TransactionBody = EtcdValues<typeof TRANSACTION>;

const RELATIONS: Readonly<
  Record<EtcdValues<typeof COMPARE>["result"], KvRelation>
> = {
  EQUAL: "equal",
  GREATER: "greater",
  LESS: "less",
  NOT_EQUAL: "not_equal",
};

/** Etcd's transaction route. */
export function etcdTransactionRoutes(context: NodeContext): Route[] {
  return [
    etcdRoute(context, {
      path: "/v3/kv/txn",
      access: "operate",
      isForKeys: true,
      isData: true,
      summary: "Run a transaction, as etcd does",
      fields: TRANSACTION,
      answers: jsonAnswers(ETCD_TXN_RESPONSE),
      handle: transact,
    }),
  ];
}

function nestedTransactionField(): EtcdField<null> {
  return {
    schema: { type: "null" },
    read(name, value): null {
      if (value === undefined || value === null) return null;
      throw new Problem(
        "bad_request",
        `${name}: nested transactions are not supported; list their steps instead`,
      );
    },
  };
}

async function transact(
  context: NodeContext,
  body: TransactionBody,
  call: RouteCall,
): Promise<RouteResponse> {
  const result = await commitKvOperation(context, call, {
    type: "transaction",
    comparisons: body.compare.map(comparisonOf),
    success: body.success.map((step, at) => stepOf(step, `success[${at}]`)),
    failure: body.failure.map((step, at) => stepOf(step, `failure[${at}]`)),
    atMs: Date.now(),
  });
  const header = etcdHeader(context, result.revision);
  if (result.type !== "transaction") {
    return respondWith(ETCD_TXN_RESPONSE, { header });
  }
  const { succeeded, answers } = result;
  const steps = succeeded ? body.success : body.failure;
  const responses = answers.map((answer, at) =>
    responseOf(answer, steps[at] ?? null)
  );
  return respondWith(ETCD_TXN_RESPONSE, {
    header,
    ...(succeeded ? { succeeded } : {}),
    ...(responses.length > 0 ? { responses } : {}),
  });
}

function comparisonOf(compare: EtcdValues<typeof COMPARE>): KvComparison {
  const { target } = compare;
  return {
    ...keyRangeOf(compare),
    relation: RELATIONS[compare.result],
    operand: target === "VALUE"
      ? { type: "value", value: compare.value }
      : numberOperand(compare, target),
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
      return {
        type: "create_revision",
        number: compare.create_revision,
      };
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
  if (range) {
    return { type: "range", ...keyRangeOf(range), limit: rangeLimitOf(range) };
  }
  if (remove) {
    const returnPrevious = remove.prev_kv;
    return { type: "delete", ...keyRangeOf(remove), returnPrevious };
  }
  throw new Problem(
    "bad_request",
    `${name}: send request_put, request_range or request_delete_range`,
  );
}

function responseOf(
  answer: KvStepResult,
  step: Step | null,
): EtcdStepJson {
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
          ...(answer.deleted > 0 ? { deleted: String(answer.deleted) } : {}),
          ...(answer.previous.length > 0
            ? { prev_kvs: answer.previous.map((one) => recordToEtcd(one)) }
            : {}),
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
          ...(kvs.length > 0 ? { kvs } : {}),
          ...(more ? { more } : {}),
          ...(count > 0 ? { count: String(count) } : {}),
        },
      };
    }
  }
}

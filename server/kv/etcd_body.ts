import { isObject, present } from "../../base/mod.ts";
import type { JsonSchema, RouteBody } from "../platform/http/contract.ts";
import { Problem, type ProblemCode } from "../platform/http/problem.ts";
import { parseJsonObject } from "../platform/http/route.ts";
import { REVISION_COMPACTED, REVISION_IN_FUTURE } from "./machine.ts";
import type { KvRange } from "./operation.ts";

/** The description and the parser of a field in an etcd request. */
export interface EtcdField<T> {
  readonly schema: JsonSchema;
  readonly required?: boolean;
  /** Parses the value, which is undefined if absent. Throws a problem that names the field if it is invalid. */
  read(name: string, value: unknown): T;
}

/** The fields of a body. */
type EtcdFields = Readonly<Record<string, EtcdField<unknown>>>;

/** The parsed values of the fields. */
export type EtcdValues<F extends EtcdFields> = { readonly [K in keyof F]: F[K] extends EtcdField<infer T> ? T : never };

function invalidField(name: string, detail: string): Problem {
  return new Problem("bad_request", `${name}: ${detail}`);
}

/** Bytes in base64; empty if absent. */
export const BYTES_FIELD: EtcdField<string> = {
  schema: { type: "string", contentEncoding: "base64" },
  read(name, value): string {
    if (value === undefined) return "";
    if (typeof value === "string") return fromBase64(name, value);
    throw invalidField(name, "send base64 text");
  },
};

/** A key, which is not empty. */
export const KEY_FIELD: EtcdField<string> = {
  ...BYTES_FIELD,
  required: true,
  read(name, value): string {
    const key = BYTES_FIELD.read(name, value);
    if (key !== "") return key;
    throw invalidField(name, "a key must not be empty");
  },
};

/** An integer, as a number or a string; 0 if absent. */
export const INTEGER_FIELD: EtcdField<number> = {
  schema: { anyOf: [{ type: "string", format: "int64" }, { type: "integer" }] },
  read(name, value = 0): number {
    const number = typeof value === "string" ? Number(value) : value;
    if (typeof number === "number" && Number.isSafeInteger(number)) return number;
    throw invalidField(name, "send a whole number");
  },
};

/** A non-negative integer; 0 if absent. */
export const UNSIGNED_FIELD: EtcdField<number> = {
  schema: INTEGER_FIELD.schema,
  read(name, value): number {
    const number = INTEGER_FIELD.read(name, value);
    if (number >= 0) return number;
    throw invalidField(name, "this must not be negative");
  },
};

/** A boolean; false if absent. */
export const BOOLEAN_FIELD: EtcdField<boolean> = {
  schema: { type: "boolean" },
  read(name, value = false): boolean {
    if (typeof value === "boolean") return value;
    throw invalidField(name, "send true or false");
  },
};

/** An etcd field that pgraft does not support. Only values without effect are accepted. */
export function unsupportedField(...accepted: readonly unknown[]): EtcdField<null> {
  return {
    schema: { enum: accepted },
    read(name, value): null {
      if (value === undefined || accepted.includes(value)) return null;
      throw invalidField(name, "this option is not supported; leave it out");
    },
  };
}

/** A body in etcd's JSON. As in etcd, unknown fields are ignored. */
export function etcdBody<F extends EtcdFields>(fields: F): RouteBody<EtcdValues<F>> {
  const field = objectField(fields);
  return {
    schema: field.schema,
    optional: Object.values(fields).every(({ required }) => !required),
    read: (text) => field.read("", parseJsonObject(text)),
  };
}

/** A nested object. Errors name its fields by their full path. */
export function objectField<F extends EtcdFields>(fields: F): EtcdField<EtcdValues<F>> {
  const entries = Object.entries(fields).map(([name, field]) => {
    const camel = camelCase(name);
    return [name, field, camel === name ? null : camel] as const;
  });
  const required = entries.filter(([, { required }]) => required).map(([name]) => name);
  return {
    schema: {
      type: "object",
      properties: Object.fromEntries(entries.map(([name, { schema }]) => [name, schema])),
      ...(required.length > 0 ? { required } : {}),
    },
    read(path, value): EtcdValues<F> {
      if (!isObject(value)) throw invalidField(path, "send an object");
      const prefix = path === "" ? "" : `${path}.`;
      const read: Record<string, unknown> = {};
      for (const [name, field, other] of entries) {
        // Accept snake_case and camelCase, as etcd's gateway does.
        const given = other === null ? value[name] : value[name] ?? value[other];
        read[name] = field.read(prefix + name, given);
      }
      return read as EtcdValues<F>;
    },
  };
}

function camelCase(name: string): string {
  return name.replaceAll(/_(\w)/g, (_, letter) => letter.toUpperCase());
}

/** A field that is null if absent. */
export function optionalField<T>({ schema, read }: EtcdField<T>): EtcdField<T | null> {
  return { schema, read: (name, value) => value === undefined ? null : read(name, value) };
}

/** A list; empty if absent. */
export function listField<T>(item: EtcdField<T>): EtcdField<readonly T[]> {
  return {
    schema: { type: "array", items: item.schema },
    read(name, value = []): readonly T[] {
      if (!Array.isArray(value)) throw invalidField(name, "send a list");
      return value.map((one: unknown, at) => item.read(`${name}[${at}]`, one));
    },
  };
}

/** An enum, given by name or by number; the first value if absent. */
export function enumField<const T extends string>(...names: readonly [T, ...T[]]): EtcdField<T> {
  return {
    schema: { enum: [...names, ...names.keys()] },
    read(name, value = names[0]): T {
      const found = names.find((one, at) => one === value || at === value);
      if (found !== undefined) return found;
      throw invalidField(name, `send one of ${names.join(", ")}`);
    },
  };
}

/** The range that `key` and `range_end` mean. */
export function keyRangeOf(
  { key, range_end: rangeEnd }: { readonly key: string; readonly range_end: string },
): KvRange {
  // A key of one zero byte starts the range at the first key.
  return { key: key === "\0" && rangeEnd !== "" ? "" : key, rangeEnd };
}

/** The gRPC status code and the problem code of each etcd error. */
const KINDS: ReadonlyMap<string, readonly [grpc: number, code: ProblemCode]> = new Map([
  ["etcdserver: key is not provided", [3, "bad_request"]],
  ["etcdserver: duplicate key given in txn request", [3, "bad_request"]],
  ["etcdserver: too many operations in txn request", [3, "bad_request"]],
  ["etcdserver: requested lease not found", [5, "not_found"]],
  ["etcdserver: lease already exists", [9, "bad_request"]],
  ["etcdserver: too large lease TTL", [11, "bad_request"]],
  [REVISION_COMPACTED, [11, "bad_request"]],
  [REVISION_IN_FUTURE, [11, "bad_request"]],
]);

/** Whether a message is one of etcd's errors. */
export function isEtcdError(sentence: string): boolean {
  return KINDS.has(sentence);
}

/**
 * Creates the problem for an etcd error message, with etcd's `error`, `message` and gRPC code added to the usual
 * fields.
 */
export function etcdProblem(sentence: string): Problem {
  const [grpc, code] = present(KINDS.get(sentence), `etcd's "${sentence}"`);
  const extra = { error: sentence, message: sentence, code: grpc };
  return new Problem(code, sentence, { extra });
}

/** Decodes base64 into a byte string. */
export function fromBase64(name: string, base64: string): string {
  try {
    return atob(base64);
  } catch {
    throw new Problem("bad_request", `${name}: this is not base64`);
  }
}

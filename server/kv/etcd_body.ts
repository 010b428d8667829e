import type { JsonSchema, RouteBody } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { parseJsonObject } from "../platform/http/route.ts";

/** The description and the parser of a field in an etcd request. */
interface EtcdField<T> {
  readonly schema: JsonSchema;
  readonly required?: boolean;
  /** Parses the value, which is undefined if absent. Throws a problem that names the field if it is invalid. */
  read(name: string, value: unknown): T;
}

/** The fields of a body. */
type EtcdFields = Readonly<Record<string, EtcdField<unknown>>>;

/** The parsed values of the fields. */
type EtcdValues<F extends EtcdFields> = { readonly [K in keyof F]: F[K] extends EtcdField<infer T> ? T : never };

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

/** A non-negative integer, as a number or a string; 0 if absent. */
export const UNSIGNED_FIELD: EtcdField<number> = {
  schema: { anyOf: [{ type: "string", format: "int64" }, { type: "integer" }] },
  read(name, value = 0): number {
    const number = typeof value === "string" ? Number(value) : value;
    if (typeof number !== "number" || !Number.isSafeInteger(number)) throw invalidField(name, "send a whole number");
    if (number < 0) throw invalidField(name, "this must not be negative");
    return number;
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
    optional: required.length === 0,
    read(text): EtcdValues<F> {
      const value = parseJsonObject(text);
      const read: Record<string, unknown> = {};
      for (const [name, field, other] of entries) {
        // Accept snake_case and camelCase, as etcd's gateway does.
        const given = other === null ? value[name] : value[name] ?? value[other];
        read[name] = field.read(name, given);
      }
      return read as EtcdValues<F>;
    },
  };
}

function camelCase(name: string): string {
  return name.replaceAll(/_(\w)/g, (_, letter) => letter.toUpperCase());
}

/** Decodes base64 into a byte string. */
export function fromBase64(name: string, base64: string): string {
  try {
    return atob(base64);
  } catch {
    throw new Problem("bad_request", `${name}: this is not base64`);
  }
}

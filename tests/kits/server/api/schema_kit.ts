import type { JsonSchema } from "../../../../server/platform/http/contract.ts";

/**
 * Validates a value against a JSON Schema. Supports only the keywords that the OpenAPI document uses, and reports any
 * other keyword as a violation.
 *
 * @param path The value's JSON path, for messages.
 * @param root The schema against which `$ref` is resolved.
 * @returns The violations. Empty if the value is valid.
 */
export function schemaViolations(schema: JsonSchema, value: unknown, path = "$", root: JsonSchema = schema): string[] {
  return Object.entries(schema).flatMap(([keyword, rule]) => {
    const check = CHECKS[keyword];
    if (!check) return [`${path}: the keyword ${keyword} is unknown`];
    return check({ rule, value, path, schema, root });
  });
}

interface Check {
  readonly rule: unknown;
  readonly value: unknown;
  readonly path: string;
  readonly schema: JsonSchema;
  readonly root: JsonSchema;
}

const CHECKS: Readonly<Record<string, (check: Check) => string[]>> = {
  description: () => [],
  default: () => [],
  format: () => [],
  contentEncoding: () => [],
  $ref: ({ rule, value, path, root }) => schemaViolations(at(root, String(rule)), value, path, root),
  type: ({ rule, value, path }) => isOfType(value, String(rule)) ? [] : [`${path}: this is no ${rule}`],
  enum: ({ rule, value, path }) =>
    Array.isArray(rule) && rule.includes(value) ? [] : [`${path}: ${value} is none of ${rule}`],
  pattern: ({ rule, value, path }) => new RegExp(String(rule)).test(String(value)) ? [] : [`${path}: it is no ${rule}`],
  const: ({ rule, value, path }) => rule === value ? [] : [`${path}: ${value} is not ${rule}`],
  minimum: ({ rule, value, path }) => Number(value) >= Number(rule) ? [] : [`${path}: ${value} < ${rule}`],
  maximum: ({ rule, value, path }) => Number(value) <= Number(rule) ? [] : [`${path}: ${value} > ${rule}`],
  minLength: ({ rule, value, path }) => String(value).length >= Number(rule) ? [] : [`${path}: too short`],
  maxLength: ({ rule, value, path }) => String(value).length <= Number(rule) ? [] : [`${path}: too long`],
  anyOf: ({ rule, value, path, root }) => {
    const found = schemasOf(rule).map((one) => schemaViolations(one, value, path, root));
    return found.some(({ length }) => length === 0) ? [] : found.flat();
  },
  items: ({ rule, value, path, root }) =>
    Array.isArray(value) ? value.flatMap((one, i) => schemaViolations(schemaOf(rule), one, `${path}[${i}]`, root)) : [],
  required: ({ rule, value, path }) =>
    (Array.isArray(rule) ? rule : []).filter((name) => !(name in objectOf(value))).map((name) =>
      `${path}.${name}: this is missing`
    ),
  properties: ({ rule, value, path, root }) =>
    Object.entries(objectOf(rule)).flatMap(([name, schema]) =>
      name in objectOf(value) ? schemaViolations(schemaOf(schema), objectOf(value)[name], `${path}.${name}`, root) : []
    ),
  additionalProperties: ({ rule, value, path, schema, root }) => {
    const known = objectOf(schema.properties);
    const others = Object.entries(objectOf(value)).filter(([name]) => !(name in known));
    return others.flatMap(([name, one]) =>
      rule === false
        ? [`${path}.${name}: this is too much`]
        : schemaViolations(schemaOf(rule), one, `${path}.${name}`, root)
    );
  },
};

function isOfType(value: unknown, type: string): boolean {
  if (type === "null") return value === null;
  if (type === "array") return Array.isArray(value);
  if (type === "integer") return Number.isInteger(value);
  if (type === "string") return typeof value === "string";
  if (type === "number") return typeof value === "number";
  if (type === "boolean") return typeof value === "boolean";
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function at(root: JsonSchema, reference: string): JsonSchema {
  let found: JsonSchema = root;
  for (const name of reference.split("/").slice(1)) {
    if (!(name in found)) throw new Error(`${reference} leads nowhere`);
    found = schemaOf(found[name]);
  }
  return found;
}

function schemaOf(value: unknown): JsonSchema {
  return objectOf(value);
}

function schemasOf(value: unknown): JsonSchema[] {
  return Array.isArray(value) ? value.map(schemaOf) : [];
}

function objectOf(value: unknown): JsonSchema {
  return typeof value === "object" && value !== null ? value as JsonSchema : {};
}

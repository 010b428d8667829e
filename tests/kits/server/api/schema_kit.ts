import { isObject } from "../../../../base/mod.ts";
import type { JsonSchema } from "../../../../server/platform/http/contract.ts";

/** The keywords that lead to further schemas. */
interface Structure {
  readonly $ref?: string;
  readonly anyOf?: readonly JsonSchema[];
  readonly items?: JsonSchema;
  readonly required?: readonly string[];
  readonly properties?: Readonly<Record<string, JsonSchema>>;
  readonly additionalProperties?: JsonSchema | boolean;
}

const ANNOTATIONS = ["description", "default", "format", "contentEncoding"];

/** The keywords that judge the value itself. */
const RULES: Readonly<Record<string, (value: unknown, rule: unknown) => boolean>> = {
  type: (value, rule) => rule === "integer" ? Number.isInteger(value) : rule === typeOf(value),
  enum: (value, rule) => Array.isArray(rule) && rule.includes(value),
  const: (value, rule) => value === rule,
  pattern: (value, rule) => new RegExp(String(rule)).test(String(value)),
  minimum: (value, rule) => Number(value) >= Number(rule),
  maximum: (value, rule) => Number(value) <= Number(rule),
  minLength: (value, rule) => String(value).length >= Number(rule),
  maxLength: (value, rule) => String(value).length <= Number(rule),
};

function typeOf(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}

function resolve(root: JsonSchema, reference: string): JsonSchema {
  return reference.split("/").slice(1).reduce((schema, name) => {
    const found = schema[name];
    if (!isObject(found)) throw new Error(`${reference} leads nowhere`);
    return found;
  }, root);
}

/**
 * Validates a value against a JSON Schema. Supports only the keywords that the OpenAPI document uses, and reports any
 * other keyword as a violation.
 *
 * @param path The value's JSON path, for messages.
 * @param root The schema against which `$ref` is resolved.
 * @returns The violations. Empty if the value is valid.
 */
export function schemaViolations(schema: JsonSchema, value: unknown, path = "$", root: JsonSchema = schema): string[] {
  const { $ref, anyOf, items, required = [], properties = {}, additionalProperties = true, ...rules }: Structure =
    schema;
  const violations = Object.entries(rules)
    .filter(([keyword, rule]) => !ANNOTATIONS.includes(keyword) && !RULES[keyword]?.(value, rule))
    .map(([keyword, rule]) => `${path}: ${JSON.stringify(value)} does not meet ${keyword} ${rule}`);
  const descend = (inner: JsonSchema, part: unknown, suffix = ""): void => {
    violations.push(...schemaViolations(inner, part, path + suffix, root));
  };
  if ($ref) descend(resolve(root, $ref), value);
  const choices = anyOf?.map((choice) => schemaViolations(choice, value, path, root)) ?? [];
  if (choices.every(({ length }) => length > 0)) violations.push(...choices.flat());
  if (items && Array.isArray(value)) value.forEach((item, at) => descend(items, item, `[${at}]`));
  const fields = isObject(value) ? value : {};
  violations.push(...required.filter((name) => !(name in fields)).map((name) => `${path}.${name}: this is missing`));
  for (const [name, field] of Object.entries(fields)) {
    const inner = Object.hasOwn(properties, name) ? properties[name] : additionalProperties;
    if (inner === false) violations.push(`${path}.${name}: this is too much`);
    if (isObject(inner)) descend(inner, field, `.${name}`);
  }
  return violations;
}

/**
 * The responses that show versions of the cluster configuration, and the requests that change it.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../../platform/http/schemas.ts";
import { AUTHOR_FIELDS, FLAG } from "./fields.ts";
import { MEMBER_CONFIG_SCHEMA } from "./member.ts";

const VERSION_NUMBER = v.pipe(v.number(), v.integer(), v.minValue(1));

const CONFIG_HEAD = v.object({ version: UINT, author: v.string(), comment: v.string(), at_ms: v.number() });
/** The number, author and time of a version. */
export type ConfigHeadJson = JsonOf<typeof CONFIG_HEAD>;

const CHANGED_VALUE = v.object({
  name: v.string(),
  from: described(v.optional(v.nullable(v.string())), "The old value; null if unset. Only administrators see it"),
  to: described(v.optional(v.nullable(v.string())), "The new value; null if unset. Only administrators see it"),
});
/** One changed value. */
export type ConfigChangeJson = JsonOf<typeof CHANGED_VALUE>;

export const CONFIG_RESPONSE = responseSchema("The cluster-wide configuration", {
  ...CONFIG_HEAD.entries,
  parameters: described(
    v.record(v.string(), v.nullable(v.string())),
    "PostgreSQL's parameters. Only administrators see the values",
  ),
  hba: described(
    v.array(v.object({ name: v.string(), rule: v.nullable(v.string()) })),
    "The pg_hba rules in order. Only administrators see their text",
  ),
  cluster: described(v.record(v.string(), v.string()), "The cluster settings"),
  members: v.array(v.object({ id: UINT, ...MEMBER_CONFIG_SCHEMA.entries })),
});
/** A version of the configuration. */
export type ConfigJson = JsonOf<typeof CONFIG_RESPONSE>;

export const CONFIG_CHANGED_RESPONSE = responseSchema("The new configuration, and what changed", {
  ...CONFIG_RESPONSE.entries,
  changes: v.array(CHANGED_VALUE),
  missing: described(v.optional(MISSING), "The nodes that have not applied this version yet"),
  needs_restart: described(
    v.optional(v.nullable(v.array(v.string()))),
    "For a dry run: the changed parameters that require a restart; null if PostgreSQL could not be queried",
  ),
});

export const CONFIG_VERSIONS_RESPONSE = responseSchema("The retained versions, newest first", {
  versions: v.array(v.object({
    ...CONFIG_HEAD.entries,
    changes: described(
      v.nullable(v.array(CHANGED_VALUE)),
      "Changes from the previous version; null if that version is no longer retained",
    ),
  })),
});

/** PostgreSQL parameters by name, as a request sets them. A null value resets the parameter. */
export const PARAMETER_VALUES = v.record(v.string(), v.nullable(v.union([v.string(), v.number(), v.boolean()])));

/** The options of every change. With `expected_version`, it fails if another change came first. */
export const CHANGE_FIELDS = {
  ...AUTHOR_FIELDS,
  expected_version: v.optional(VERSION_NUMBER),
  dry_run: FLAG,
};

/** A request to restore the values of an earlier `version`. */
export const ROLLBACK_BODY = v.strictObject({
  version: VERSION_NUMBER,
  ...CHANGE_FIELDS,
});

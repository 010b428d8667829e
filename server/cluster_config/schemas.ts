/**
 * The routes that show and change the cluster configuration, with their requests and responses.
 *
 * @module
 */
import * as v from "valibot";
import { AUTHOR_FIELDS, FLAG, MEMBER_CONFIG_SCHEMA } from "../ha/schemas.ts";
import { type Contracts, type JsonOf, optionalIntegerParameter } from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";
import { SYNC_MODE_SCHEMA } from "../status/schemas.ts";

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

const CONFIG_RESPONSE = responseSchema("The cluster-wide configuration", {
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
const CHANGE_FIELDS = {
  ...AUTHOR_FIELDS,
  expected_version: v.optional(VERSION_NUMBER),
  dry_run: FLAG,
};

/** A request to restore the values of an earlier `version`. */
export const ROLLBACK_BODY = v.strictObject({
  version: VERSION_NUMBER,
  ...CHANGE_FIELDS,
});

/** Matches the unparsed body of a request that asks for a dry run. */
const DRY_RUN_TEXT = v.pipe(v.string(), v.parseJson(), v.object({ dry_run: v.literal(true) }));

/** Common to the routes that create a configuration version. Each accepts `dry_run` in its body. */
const CONFIG_CHANGE = {
  access: "administer",
  response: CONFIG_CHANGED_RESPONSE,
  isLong: true,
  isDryRun: (text: string) => v.safeParse(DRY_RUN_TEXT, text).success,
} as const;

/** The routes of the cluster configuration. */
export const CLUSTER_CONFIG_API = {
  "GET /v1/config": {
    access: "read",
    summary: "Get the PostgreSQL parameters and cluster settings",
    params: { version: optionalIntegerParameter(null, "An earlier configuration version", { min: 1 }) },
    response: CONFIG_RESPONSE,
  },
  "GET /v1/config/history": {
    access: "read",
    summary: "List configuration versions, newest first",
    response: CONFIG_VERSIONS_RESPONSE,
  },
  "POST /v1/config": {
    ...CONFIG_CHANGE,
    summary: "Change PostgreSQL parameters and cluster settings",
    body: v.strictObject({
      parameters: v.optional(PARAMETER_VALUES, {}),
      cluster: v.optional(PARAMETER_VALUES, {}),
      hba: v.optional(v.record(v.string(), v.nullable(v.string()))),
      hba_order: v.optional(v.array(v.string())),
      tuned: v.optional(described(v.boolean(), "Whether later tuning may replace these parameters"), false),
      ...CHANGE_FIELDS,
    }),
  },
  "POST /v1/config/adopt": {
    ...CONFIG_CHANGE,
    summary: "Adopt ALTER SYSTEM values from any node into the cluster configuration, or discard them",
    body: v.strictObject({ discard: FLAG, ...CHANGE_FIELDS }),
    response: responseSchema("The new configuration, and what changed", {
      ...CONFIG_CHANGED_RESPONSE.entries,
      altered: described(v.record(v.string(), v.string()), "The values that were set with ALTER SYSTEM"),
    }),
  },
  "POST /v1/config/rollback": {
    ...CONFIG_CHANGE,
    summary: "Roll back to an earlier configuration version",
    body: ROLLBACK_BODY,
  },
  "PUT /v1/synchronous-mode": {
    access: "administer",
    summary: "Set the synchronous replication mode",
    body: v.strictObject({ mode: SYNC_MODE_SCHEMA, ...AUTHOR_FIELDS }),
    response: responseSchema("The new value", { mode: SYNC_MODE_SCHEMA }),
    isIdempotent: true,
  },
} satisfies Contracts;

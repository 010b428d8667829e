import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

/** How far a member has applied the configuration. */
export const MEMBER_CONFIG_SCHEMA = v.object({
  version: described(UINT, "The version that the member has applied"),
  pending_restart: described(
    v.array(v.string()),
    "Parameters that need a restart",
  ),
  pending_primary: described(
    v.array(v.string()),
    "Limits that the primary must lower first",
  ),
  fault: described(
    v.nullable(v.string()),
    "Why PostgreSQL refused the configuration",
  ),
});
/** How far a member has applied the configuration. */
export type MemberConfigJson = JsonOf<typeof MEMBER_CONFIG_SCHEMA>;
const HEAD = v.object({
  version: UINT,
  author: v.string(),
  comment: v.string(),
  at_ms: v.number(),
});
/** The number, author and time of a version. */
export type ConfigHeadJson = JsonOf<typeof HEAD>;
const CHANGE = v.object({
  name: v.string(),
  from: described(
    v.optional(v.nullable(v.string())),
    "Null if it was unset. Only for administrators",
  ),
  to: described(
    v.optional(v.nullable(v.string())),
    "Null if it is unset now. Only for administrators",
  ),
});
/** One changed value. */
export type ConfigChangeJson = JsonOf<typeof CHANGE>;

export const CONFIG_RESPONSE = responseSchema(
  "The configuration of all members",
  {
    ...HEAD.entries,
    parameters: described(
      v.record(v.string(), v.nullable(v.string())),
      "PostgreSQL's parameters. Only administrators see the values",
    ),
    hba: described(
      v.nullable(
        v.array(v.object({ name: v.string(), rule: v.nullable(v.string()) })),
      ),
      "The pg_hba rules in order. Only administrators see their text",
    ),
    cluster: described(
      v.record(v.string(), v.string()),
      "The cluster settings",
    ),
    members: v.array(v.object({ id: UINT, ...MEMBER_CONFIG_SCHEMA.entries })),
  },
);
/** A version of the configuration. */
export type ConfigJson = JsonOf<typeof CONFIG_RESPONSE>;

export const CONFIG_CHANGED_RESPONSE = responseSchema(
  "The new configuration, and what changed",
  {
    ...CONFIG_RESPONSE.entries,
    changes: v.array(CHANGE),
    needs_restart: described(
      v.optional(v.nullable(v.array(v.string()))),
      "For a dry run: the changed parameters that wait for a restart; null if PostgreSQL could not be asked",
    ),
  },
);

export const CONFIG_VERSIONS_RESPONSE = responseSchema(
  "The retained versions, newest first",
  {
    versions: v.array(v.object({
      ...HEAD.entries,
      changes: described(
        v.nullable(v.array(CHANGE)),
        "Null if the previous version is no longer retained",
      ),
    })),
  },
);

const TOKEN = v.object({
  name: v.string(),
  right: v.picklist(["read", "operate", "administer", "keys", "route"]),
  prefix: described(
    v.string(),
    "With the right keys, what every key must begin with",
  ),
  created_at_ms: v.number(),
  expires_at_ms: described(
    v.nullable(v.number()),
    "Null if the token never expires",
  ),
});
/** A named token, without its secret. */
export type TokenJson = JsonOf<typeof TOKEN>;

export const TOKEN_CREATED_RESPONSE = responseSchema(
  "The token, which is shown only once",
  { ...TOKEN.entries, token: v.string() },
);

export const TOKENS_RESPONSE = responseSchema(
  "All tokens, including expired ones, without their secrets",
  { tokens: v.array(TOKEN) },
);

export const TOKEN_REVOKED_RESPONSE = responseSchema("The token is revoked", {
  name: v.string(),
  revoked: v.boolean(),
});

export const SECRET_RESPONSE = responseSchema("The secret", {
  secret: v.string(),
});

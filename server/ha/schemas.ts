/**
 * The API fields that the status, the configuration and the operations share.
 *
 * @module
 */
import * as v from "valibot";
import { type JsonOf, MEMBER_ID_FIELD } from "../platform/http/contract.ts";
import { described, UINT } from "../platform/http/schemas.ts";

const MAX_AUTHOR_CHARS = 100;
const MAX_COMMENT_CHARS = 500;
/** A boolean that is false unless the caller sets it. */
export const FLAG = v.optional(v.boolean(), false);
/** The author and the comment of a configuration change. */
export const AUTHOR_FIELDS = {
  author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
  comment: v.optional(v.pipe(v.string(), v.maxLength(MAX_COMMENT_CHARS)), ""),
};

export const OPTIONAL_MEMBER_ID = v.optional(v.nullable(MEMBER_ID_FIELD), null);

export const ALLOW_DOWNTIME = v.optional(
  described(v.boolean(), "Proceed even if commits would block waiting for a synchronous standby"),
);

/** How far a member has applied the configuration. */
export const MEMBER_CONFIG_SCHEMA = v.object({
  version: described(UINT, "The configuration version that the node has applied"),
  pending_restart: described(v.array(v.string()), "Parameters that need a restart"),
  pending_on_primary: described(v.array(v.string()), "Parameters that must be lowered on the primary first"),
  error: described(v.nullable(v.string()), "Why PostgreSQL rejected the configuration"),
});

/** How far a member has applied the configuration. */
export type MemberConfigJson = JsonOf<typeof MEMBER_CONFIG_SCHEMA>;

/**
 * The fields that several request bodies share.
 *
 * @module
 */
import * as v from "valibot";
import { MEMBER_ID_FIELD } from "../../platform/http/contract.ts";
import { described } from "../../platform/http/schemas.ts";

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

/**
 * The response of `GET /v1/router/risks`, which move_risks.ts computes.
 *
 * @module
 */
import * as v from "valibot";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";

export const MOVE_RISKS_RESPONSE = responseSchema(
  "What a change of primary would empty, and what keeps all sessions of a database from moving",
  {
    unlogged: described(
      v.array(v.object({
        database: v.string(),
        relation: v.string(),
        bytes: UINT,
        cache: described(v.boolean(), "Whether pgraft.unlogged_caches names it"),
      })),
      "The unlogged relations that have content, the largest first",
    ),
    blockers: v.array(v.object({
      database: v.string(),
      reason: v.string(),
      text: described(v.string(), 'It continues the words "a session that"'),
    })),
    unexamined: v.array(v.object({ database: v.string(), reason: v.string() })),
    next: described(v.nullable(v.string()), "The first database for which no time was left; ask again with it as from"),
  },
);

/**
 * The response of `GET /v1/router/risks`, which move_risks.ts computes.
 *
 * @module
 */
import * as v from "valibot";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";

export const MOVE_RISKS_RESPONSE = responseSchema(
  "Relations that a primary change would empty, and database-wide session migration blockers",
  {
    unlogged: described(
      v.array(v.object({
        database: v.string(),
        relation: v.string(),
        bytes: UINT,
        cache: described(v.boolean(), "Whether the relation is listed in pgraft.unlogged_caches"),
      })),
      "Non-empty unlogged relations, largest first",
    ),
    migration_blockers: v.array(v.object({
      database: v.string(),
      reason: v.string(),
      text: described(v.string(), "Why the sessions cannot be moved to another server"),
    })),
    unchecked: v.array(v.object({ database: v.string(), reason: v.string() })),
    next_database: described(
      v.nullable(v.string()),
      "First database not examined before the timeout; pass it as `from` to continue",
    ),
  },
);

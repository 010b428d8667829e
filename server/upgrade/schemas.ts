/**
 * The API contract for major upgrades of PostgreSQL, and for raising pgraft's feature level.
 *
 * @module
 */
import * as v from "valibot";
import { type Contracts, EMPTY_BODY, type JsonOf } from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

/** The bounds and the default of the downtime after which an upgrade is aborted. */
const MIN_PAUSE_MS = 1000;
const MAX_PAUSE_MS = 86_400_000;
const DEFAULT_PAUSE_MS = 300_000;

const MAX_SETTINGS = 20;
const MAX_AUTHOR_CHARS = 100;

/** Five stages in order, then four outcomes. `UpgradeStage` in pg/cluster/upgrade_state.ts explains each. */
const STAGE = v.picklist([
  "preparing",
  "holding",
  "paused",
  "committed",
  "open",
  "rehearsed",
  "failed",
  "finished",
  "rolled_back",
]);
const UPGRADE = v.object({
  number: UINT,
  stage: described(STAGE, "It has ended with rehearsed, failed, finished or rolled_back"),
  from: described(UINT, "The old major version"),
  to: described(v.nullable(UINT), "The new one; null until a member has looked into the directory"),
  dry_run: v.boolean(),
  author: v.string(),
  rehearsal_ms: described(v.nullable(UINT), "How long pg_upgrade took on a copy of the schema"),
  expected_pause_ms: described(v.nullable(UINT), "How long clients will wait, by that"),
  pause_ms: described(v.nullable(UINT), "How long clients waited; null until the new version is open"),
  kept: described(v.nullable(UINT), "The member that is still on the old version"),
  analyzed: v.boolean(),
  analyzing: described(v.boolean(), "Whether the primary still gathers the planner's statistics"),
  notes: described(v.array(v.string()), "What does not come along, and what is left to do"),
  steps: v.array(v.object({ stage: STAGE, text: v.string(), at_ms: UINT })),
});
/** An upgrade, or a rehearsal: a dry run that tries pg_upgrade on a copy of the schema. */
export type UpgradeJson = JsonOf<typeof UPGRADE>;

const RESPONSE = responseSchema("The latest major upgrade or rehearsal", { upgrade: v.nullable(UPGRADE) });

/** For example, `18` or `/usr/lib/postgresql/18/bin`. */
const TARGET_VERSION = v.pipe(
  v.string(),
  v.regex(/^(?:\d\d|\/[^\0\n]{1,1000})$/, "it must be a major version or an absolute path"),
);

/** Settings are written to a configuration file, so they must not be `include` directives or span lines. */
const SETTING_NAME = v.pipe(
  v.string(),
  v.regex(/^(?!include)[a-z_]{1,63}$/, "it must be a parameter's name in lower case"),
);
const SETTING_VALUE = v.pipe(v.string(), v.regex(/^[ -~]{0,1000}$/, "it must be a short line of ASCII"));

/** The contracts of the routes that `routes.ts` implements. */
export const UPGRADE_API = {
  "GET /v1/upgrade": {
    access: "read",
    summary: "How far the latest major upgrade of PostgreSQL is",
    response: RESPONSE,
  },
  "POST /v1/upgrade": {
    access: "administer",
    summary: "Begin a major upgrade, or its rehearsal",
    body: v.strictObject({
      to: described(
        TARGET_VERSION,
        "The major version, or the directory of its programs on every member",
      ),
      dry_run: v.optional(v.boolean(), false),
      keep_old: described(
        v.optional(v.boolean(), false),
        "Keep a standby on the old version until the upgrade is finished",
      ),
      max_pause_ms: described(
        v.optional(v.pipe(UINT, v.minValue(MIN_PAUSE_MS), v.maxValue(MAX_PAUSE_MS)), DEFAULT_PAUSE_MS),
        "A longer pause brings the old version back",
      ),
      settings: described(
        v.optional(v.pipe(v.record(SETTING_NAME, SETTING_VALUE), v.maxEntries(MAX_SETTINGS)), {}),
        "Parameters that only the new version knows, which each member sets as with ALTER SYSTEM",
      ),
      author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
    }),
    response: RESPONSE,
  },
  "POST /v1/upgrade/level": {
    access: "administer",
    summary: "Raise the cluster's feature level, once all members have a new version of pgraft",
    body: v.strictObject({ dry_run: v.optional(v.boolean(), false) }),
    response: responseSchema("The feature level before and after", { from: UINT, to: UINT }),
  },
  "POST /v1/upgrade/cancel": {
    access: "administer",
    summary: "Give up an upgrade that is not committed",
    body: EMPTY_BODY,
    response: RESPONSE,
  },
  "POST /v1/upgrade/finish": {
    access: "administer",
    summary: "Give up the way back, and remove the old version's files",
    body: EMPTY_BODY,
    response: RESPONSE,
  },
  "POST /v1/upgrade/rollback": {
    access: "administer",
    summary: "Return to the member that has kept the old version, and discard all commits since",
    body: v.strictObject({ dry_run: v.optional(v.boolean(), false) }),
    response: responseSchema("What is discarded", {
      since_ms: described(v.nullable(UINT), "When the new version opened; null if it has not"),
      commits: described(v.nullable(UINT), "Null if they can't be counted"),
    }),
  },
} as const satisfies Contracts;

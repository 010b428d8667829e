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
const MAX_TRUSTED_OWNERS = 1000;
const MAX_ROLE_CHARS = 63;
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
  stage: described(
    STAGE,
    "Current stage: the nodes check the new version (preparing), the routers pause their sessions (holding), " +
      "PostgreSQL is stopped for pg_upgrade (paused), and the new version starts (committed) and accepts connections " +
      "(open). The final stages are rehearsed, failed, finished and rolled_back",
  ),
  from: described(UINT, "The old major version"),
  to: described(v.nullable(UINT), "The new major version; null until a node has inspected the binaries"),
  dry_run: v.boolean(),
  author: v.string(),
  rehearsal_ms: described(v.nullable(UINT), "How long pg_upgrade took on a copy of the schema"),
  expected_pause_ms: described(v.nullable(UINT), "Estimated downtime, based on the trial run of pg_upgrade"),
  pause_ms: described(v.nullable(UINT), "Actual downtime; null until the new version accepts connections"),
  rollback_node_id: described(v.nullable(UINT), "ID of the standby kept on the old version for a rollback"),
  analyzed: v.boolean(),
  analyzing: described(v.boolean(), "Whether the primary is still collecting planner statistics"),
  notes: described(v.array(v.string()), "Items that are not migrated, and remaining manual steps"),
  steps: v.array(v.object({ stage: STAGE, text: v.string(), at_ms: UINT })),
});
/** An upgrade, or a rehearsal: a dry run that tries pg_upgrade on a copy of the schema. */
export type UpgradeJson = JsonOf<typeof UPGRADE>;

const RESPONSE = responseSchema("The latest major upgrade or dry run", { upgrade: v.nullable(UPGRADE) });

/** For example, `18` or `/usr/lib/postgresql/18/bin`. */
const TARGET_VERSION = v.pipe(
  v.string(),
  v.regex(/^(?:\d\d|\/[^\0\n]{1,1000})$/, "must be a major version or an absolute path"),
);

/** Settings are written to a configuration file, so they must not be `include` directives or span lines. */
const SETTING_NAME = v.pipe(
  v.string(),
  v.regex(/^(?!include)[a-z_]{1,63}$/, "must be a lowercase parameter name"),
);
const SETTING_VALUE = v.pipe(
  v.string(),
  v.regex(/^[ -~]{0,1000}$/, "must contain at most 1000 printable ASCII characters"),
);
const ROLE_NAME = v.pipe(v.string(), v.nonEmpty(), v.maxLength(MAX_ROLE_CHARS));

/** The contracts of the routes that `routes.ts` implements. */
export const UPGRADE_API = {
  "GET /v1/upgrade": {
    access: "read",
    summary: "Get the status of the latest PostgreSQL major upgrade",
    response: RESPONSE,
  },
  "POST /v1/upgrade": {
    access: "administer",
    summary: "Start a major upgrade or a dry run",
    body: v.strictObject({
      to: described(
        TARGET_VERSION,
        "The target major version, or the directory of its binaries on every database node",
      ),
      dry_run: v.optional(v.boolean(), false),
      keep_old: described(
        v.optional(v.boolean(), false),
        "Keep a standby on the old version until the upgrade is finished",
      ),
      max_pause_ms: described(
        v.optional(v.pipe(UINT, v.minValue(MIN_PAUSE_MS), v.maxValue(MAX_PAUSE_MS)), DEFAULT_PAUSE_MS),
        "Maximum downtime, after which the upgrade is aborted and the old version is restarted",
      ),
      settings: described(
        v.optional(v.pipe(v.record(SETTING_NAME, SETTING_VALUE), v.maxEntries(MAX_SETTINGS)), {}),
        "Parameters that exist only in the new version; each node sets them as with ALTER SYSTEM",
      ),
      trusted_owners: described(
        v.optional(v.pipe(v.array(ROLE_NAME), v.maxLength(MAX_TRUSTED_OWNERS)), []),
        "Roles whose functions and domain constraints pg_upgrade may run as a superuser",
      ),
      author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
    }),
    response: RESPONSE,
  },
  "POST /v1/upgrade/level": {
    access: "administer",
    summary: "Raise the cluster's feature level after pgraft has been upgraded on all nodes",
    body: v.strictObject({ dry_run: v.optional(v.boolean(), false) }),
    response: responseSchema("The cluster's previous and new feature level", { from: UINT, to: UINT }),
  },
  "POST /v1/upgrade/cancel": {
    access: "administer",
    summary: "Cancel an upgrade that is not yet committed",
    body: EMPTY_BODY,
    response: RESPONSE,
  },
  "POST /v1/upgrade/finish": {
    access: "administer",
    summary: "Finish the upgrade and delete the old version's files, which prevents a rollback",
    body: EMPTY_BODY,
    response: RESPONSE,
  },
  "POST /v1/upgrade/rollback": {
    access: "administer",
    summary: "Roll back to the standby kept on the old version, discarding all commits since the upgrade",
    body: v.strictObject({ dry_run: v.optional(v.boolean(), false) }),
    response: responseSchema("The commits that the rollback discards", {
      since_ms: described(v.nullable(UINT), "When the new version started accepting connections; null if it has not"),
      commits: described(v.nullable(UINT), "Number of commits; null if they could not be counted"),
    }),
  },
} as const satisfies Contracts;

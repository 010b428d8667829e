/**
 * The JSON schemas that several features share, and the contracts of the platform's own routes.
 *
 * @module
 */
import * as v from "valibot";
import { type Contracts, EMPTY_BODY, type JsonOf, PERMISSIONS, requiredStringParameter } from "./contract.ts";

/** A schema whose description can be read without searching its pipe. */
type Described<S extends v.GenericSchema> =
  & v.SchemaWithPipe<readonly [S, v.DescriptionAction<v.InferOutput<S>, string>]>
  & { readonly description: string };

/** Adds the text that OpenAPI and `docs/reference/http-api.md` show for a field. */
export function described<S extends v.GenericSchema>(schema: S, description: string): Described<S> {
  return Object.assign(v.pipe(schema, v.description(description)), { description });
}

/** Describes the body of a response. */
export function responseSchema<E extends v.ObjectEntries>(
  description: string,
  entries: E,
): Described<v.ObjectSchema<E, undefined>> {
  return described(v.object(entries), description);
}

/** An ID, an index or a count. */
export const UINT = v.pipe(v.number(), v.integer(), v.minValue(0));
/** How much of the primary's hot set a standby has in its shared buffers. */
export const WARMING = v.object({
  state: described(
    v.picklist(["loading", "loaded", "unknown"]),
    "A loaded standby has loaded as much as it can, which may be less than the whole hot set",
  ),
  share: described(v.nullable(v.number()), "From 0 to 1, or null if unknown. While loading, it is the progress"),
  error: described(v.nullable(v.string()), "Why the last attempt failed"),
});
export type WarmingJson = JsonOf<typeof WARMING>;
/** How a node is deployed. */
export const RUNS_AS = v.picklist(["systemd", "container", "kubernetes", "manual"]);
/** How a node is deployed. Hints use it to suggest the right command. */
export type RunsAs = JsonOf<typeof RUNS_AS>;
/** The stage of a node's life cycle. */
const STAGE = v.picklist(["bootstrapping", "joining", "starting", "running", "removed"]);
/** The fields that all kinds of events in a node's journal have. */
export const JOURNAL_EVENT = v.object({ node: UINT, at_ms: v.number(), text: v.string() });

/** The field that the events `lost`, `compacted` and `end` have in common. */
export const NOTICE_EVENT = v.object({ detail: v.string() });
/** The fields that name the member which a record is about. */
export const OF_NODE = { node_id: UINT, node: v.string() };

/** A problem (RFC 9457). */
export const PROBLEM_RESPONSE = v.object({
  type: v.string(),
  title: v.string(),
  status: UINT,
  code: described(v.union([v.string(), UINT]), "The error code; etcd-compatible routes may return a numeric gRPC code"),
  detail: v.string(),
  request_id: v.string(),
  leader: described(
    v.optional(v.object({ id: UINT, api: v.string() })),
    "The Raft leader, if it can serve the request",
  ),
  missing: described(
    v.optional(v.array(UINT)),
    "If a failover was rejected to prevent data loss: the IDs of the nodes whose WAL position is unknown",
  ),
  rules: described(
    v.optional(v.array(v.string())),
    "If a failover was rejected to prevent data loss: the synchronous standby sets with too few available nodes",
  ),
  current: described(v.optional(v.unknown()), "The current value, if a conditional write was rejected"),
});

export const STATUS_RESPONSE = responseSchema("This node", {
  id: UINT,
  incarnation: described(UINT, "Identifies the node's data directory"),
  name: v.string(),
  version: v.string(),
  cluster: v.string(),
  state: STAGE,
  waiting_for: described(v.nullable(v.string()), "Why the node is not running yet"),
  uptime_ms: UINT,
  disk_full: v.boolean(),
  raft_address: v.string(),
  api: v.string(),
  server_log: described(v.nullable(v.string()), "PostgreSQL's log file; null for a witness"),
  raft: v.nullable(v.object({
    role: v.picklist(["follower", "pre_candidate", "candidate", "leader"]),
    term: UINT,
    leader_id: UINT,
    commit_index: UINT,
    applied_index: UINT,
    last_index: UINT,
    durable_index: UINT,
    first_index: UINT,
    snapshot_index: UINT,
    log_bytes: UINT,
    configuration_index: UINT,
  })),
});
/** The state of one node. */
export type StatusJson = JsonOf<typeof STATUS_RESPONSE>;

export const LIVE_RESPONSE = responseSchema("The process is alive", { live: v.boolean() });

export const READY_RESPONSE = responseSchema("Whether the node is ready", {
  ready: v.boolean(),
  reason: v.optional(v.string()),
});

export const ROLE_RESPONSE = responseSchema("Whether the node has the role that the endpoint checks", {
  ok: v.boolean(),
});

export const HEALTH_RESPONSE = responseSchema("This node's health, in etcd's format", {
  health: v.picklist(["true", "false"]),
  reason: v.string(),
});

export const LOG_LEVEL_RESPONSE = responseSchema("The current and the configured log level", {
  level: v.string(),
  configured: v.string(),
});

/** The first event of `/v1/events`: the current state. */
export const NOW_EVENT = v.object({
  node: UINT,
  stage: v.string(),
  leader_id: UINT,
  term: UINT,
  role: v.nullable(v.string()),
  members: v.array(UINT),
  disk_full: v.boolean(),
  phase: v.string(),
  epoch: UINT,
  primary: UINT,
  paused: v.boolean(),
  mode: v.string(),
});

/** A change is a request with an idempotency key. `ChangeState` in ../state/idempotency.ts explains each state. */
const CHANGE_RESPONSE = responseSchema("The state of the change", {
  id: v.string(),
  state: v.picklist(["unknown", "committed", "started", "refused", "cancelled", "expired"]),
  reason: described(v.optional(v.string()), "Why the change was rejected"),
});

const TOKEN = v.object({
  name: v.string(),
  permission: v.picklist(PERMISSIONS),
  prefix: described(v.string(), "The key prefix that a token with the keys permission is restricted to"),
  created_at_ms: v.number(),
  expires_at_ms: described(v.nullable(v.number()), "When the token expires; null if it never does"),
});
/** A named token, without its secret. */
export type TokenJson = JsonOf<typeof TOKEN>;

/** The response field that lists the members which a cluster-wide query did not reach. */
export const MISSING = described(
  v.array(v.object({ ...OF_NODE, reason: v.string() })),
  "The nodes that could not be queried",
);
/** The members that did not respond to a cluster-wide query. */
export type MissingMembersJson = JsonOf<typeof MISSING>;

/** How many calls an audit trail remembers. */
export const MAX_AUDIT_ENTRIES = 1000;
const MAX_TOKEN_PREFIX_CHARS = 500;
/** A hundred years, so that every expiry is a valid date. */
const MAX_TOKEN_LIFETIME_MS = 36_500 * 86_400_000;
const CHANGE_ID = { id: requiredStringParameter("The Idempotency-Key of the change") };

/** The routes for the log level, metrics, the outcome of changes, and API tokens. */
export const PLATFORM_API = {
  "GET /v1/log-level": { access: "read", summary: "Get this node's log level", response: LOG_LEVEL_RESPONSE },
  "PUT /v1/log-level": {
    access: "operate",
    summary: "Set this node's log level until pgraft restarts; null restores the configured level",
    body: v.strictObject({ level: v.nullable(v.picklist(["debug", "info", "warning", "error"])) }),
    response: LOG_LEVEL_RESPONSE,
    isIdempotent: true,
    isLocal: true,
  },
  "POST /v1/metrics/reset": {
    access: "operate",
    summary: "Reset this node's counters and histograms",
    body: EMPTY_BODY,
    response: responseSchema("The metrics were reset", { reset: v.boolean() }),
    isIdempotent: true,
    isLocal: true,
  },
  "GET /v1/changes/:id": {
    access: "read",
    summary: "Get the outcome of a change",
    params: CHANGE_ID,
    response: CHANGE_RESPONSE,
  },
  "DELETE /v1/changes/:id": {
    access: "operate",
    summary: "Cancel a change that is not committed yet",
    params: CHANGE_ID,
    response: CHANGE_RESPONSE,
    isIdempotent: true,
  },
  "POST /v1/tokens": {
    access: "administer",
    summary: "Create an API token",
    body: v.strictObject({
      name: v.string(),
      permission: v.picklist(PERMISSIONS),
      prefix: v.optional(v.pipe(v.string(), v.maxLength(MAX_TOKEN_PREFIX_CHARS))),
      expires_in_ms: v.optional(v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_TOKEN_LIFETIME_MS))),
    }),
    status: 201,
    response: responseSchema("The token, which is shown only once", {
      ...TOKEN.entries,
      token: v.string(),
    }),
  },
  "GET /v1/tokens": {
    access: "administer",
    summary: "List the tokens and their permissions",
    response: responseSchema("All tokens, including expired ones, without their secrets", {
      tokens: v.array(TOKEN),
    }),
  },
  "DELETE /v1/tokens/:name": {
    access: "administer",
    summary: "Revoke a token",
    params: { name: requiredStringParameter("The token's name") },
    response: responseSchema("The token is revoked", {
      name: v.string(),
      revoked: v.boolean(),
    }),
    isIdempotent: true,
  },
} satisfies Contracts;

/** The outcome of a change. */
export type ChangeJson = JsonOf<typeof CHANGE_RESPONSE>;

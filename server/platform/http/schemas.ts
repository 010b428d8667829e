import * as v from "valibot";

/** An ID, an index or a count. */
export const UINT = v.pipe(v.number(), v.integer(), v.minValue(0));
const STAGE = v.picklist(["founding", "joining", "starting", "running", "removed"]);
/** The fields that all kinds of events in a node's journal have. */
export const JOURNAL_EVENT = v.object({ node: UINT, at_ms: v.number(), text: v.string() });

/** The field that the events `lost`, `compacted` and `end` have in common. */
export const NOTICE_EVENT = v.object({ detail: v.string() });
export const OF_MEMBER = { member_id: UINT, member: v.string() };

type DeepReadonly<T> = { readonly [K in keyof T]: DeepReadonly<T[K]> };

/** The type of the JSON that a schema describes. */
export type JsonOf<S extends v.GenericSchema> = DeepReadonly<v.InferOutput<S>>;

type Described<S extends v.GenericSchema> =
  & v.SchemaWithPipe<readonly [S, v.DescriptionAction<v.InferOutput<S>, string>]>
  & { readonly description: string };

/** Adds the text that OpenAPI and `docs/api.md` show for a field. */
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

/** A problem (RFC 9457). */
export const PROBLEM_RESPONSE = v.object({
  type: v.string(),
  title: v.string(),
  status: UINT,
  code: described(v.union([v.string(), UINT]), "What went wrong; etcd's routes may name gRPC's number"),
  detail: v.string(),
  request_id: v.string(),
  leader: described(
    v.optional(v.object({ id: UINT, api: v.string() })),
    "The Raft leader, if it can serve the request",
  ),
  missing: described(v.optional(v.array(UINT)), "The members that a refused failover cannot seal"),
  rules: described(v.optional(v.array(v.string())), "The sync rules that a refused failover would abandon"),
  current: described(v.optional(v.unknown()), "The current value after a failed condition"),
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

export const ROLE_RESPONSE = responseSchema("Whether the node has this role", { ok: v.boolean() });

export const HEALTH_RESPONSE = responseSchema("Whether the cluster can commit", {
  health: v.picklist(["true", "false"]),
  reason: v.string(),
});

export const LOG_LEVEL_RESPONSE = responseSchema("The level in force, and that of the configuration", {
  level: v.string(),
  configured: v.string(),
});

export const METRICS_RESET_RESPONSE = responseSchema("The metrics were reset", { reset: v.boolean() });

export const SNAPSHOT_RESPONSE = responseSchema("The snapshot was started", { started: v.boolean() });

export const ROUTER_RESPONSE = responseSchema("The router of this node", {
  threads: described(v.array(UINT), "The number of clients of each thread"),
  drained: v.boolean(),
  in_contact: described(v.boolean(), "Whether a majority confirmed this node's state within the election timeout"),
  epoch: described(UINT, "The epoch of the read-write sessions; 0 for none"),
  why_waiting: described(v.nullable(v.string()), "Why read-write clients wait"),
  sessions: v.array(v.object({
    port: v.picklist(["read_write", "read_only"]),
    node: UINT,
    role: v.picklist(["primary", "standby"]),
    epoch: UINT,
    count: UINT,
  })),
  opening: described(UINT, "Clients that have not finished their startup"),
  waiting: UINT,
  longest_wait_ms: UINT,
  longest_wait_ever_ms: described(UINT, "The longest wait that ended in a connection"),
  accepted: UINT,
  refused: described(v.record(v.string(), UINT), "Refused clients by reason"),
  ended: described(v.record(v.string(), UINT), "Sessions that the router ended, by reason"),
  moved: described(UINT, "Sessions that went on with another server after a planned stop"),
  cancels: described(UINT, "Cancel requests that are held or in progress"),
  held_cancels: described(UINT, "Cancel requests that were held because a commit waited for standbys"),
  dropped_cancels: described(UINT, "Cancel requests with an unknown key, or over the limit"),
  bytes_from_clients: UINT,
  bytes_from_servers: UINT,
});
/** A router's state and statistics. */
export type RouterJson = JsonOf<typeof ROUTER_RESPONSE>;

export const EXTENSION_RESPONSE = responseSchema("The extension is installed", {
  database: v.string(),
  action: v.picklist(["created", "current", "newer", "standby"]),
  form: v.nullable(v.string()),
  version: v.nullable(v.string()),
  files: v.object({
    kind: v.picklist(["installed", "newer", "not_writable"]),
    directory: v.string(),
    version: v.nullable(v.string()),
    why: v.optional(v.string()),
  }),
});
/** The result of installing the extension. */
export type ExtensionJson = JsonOf<typeof EXTENSION_RESPONSE>;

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

export const CHANGE_RESPONSE = responseSchema("The state of the change", {
  id: v.string(),
  state: v.picklist(["unknown", "committed", "begun", "refused", "cancelled", "over"]),
  why: described(v.optional(v.string()), "The reason for a refusal"),
});

const TOKEN = v.object({
  name: v.string(),
  right: v.picklist(["read", "operate", "administer", "keys", "route"]),
  prefix: described(v.string(), "With the right keys, what every key must begin with"),
  created_at_ms: v.number(),
  expires_at_ms: described(v.nullable(v.number()), "Null if the token never expires"),
});
/** A named token, without its secret. */
export type TokenJson = JsonOf<typeof TOKEN>;

export const TOKEN_CREATED_RESPONSE = responseSchema("The token, which is shown only once", {
  ...TOKEN.entries,
  token: v.string(),
});

export const TOKENS_RESPONSE = responseSchema("All tokens, including expired ones, without their secrets", {
  tokens: v.array(TOKEN),
});

export const TOKEN_REVOKED_RESPONSE = responseSchema("The token is revoked", {
  name: v.string(),
  revoked: v.boolean(),
});

export const MISSING = described(
  v.array(v.object({ ...OF_MEMBER, why: v.string() })),
  "The members that could not be asked",
);
/** The members that could not be asked. */
export type MissingMembersJson = JsonOf<typeof MISSING>;

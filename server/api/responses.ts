import * as v from "valibot";
import type { ResponseSpecs } from "../http/mod.ts";
import { METRICS_CONTENT_TYPE } from "../observe/mod.ts";
import { RIGHTS } from "../request/mod.ts";
import { jsonResponseSpec } from "./define_route.ts";

/**
 * The response schemas. Objects are open: a later version may add fields, and clients ignore unknown ones.
 */

const COUNT = v.pipe(v.number(), v.integer(), v.minValue(0));
const NULLABLE_COUNT = v.nullable(COUNT);
const TEXT = v.string();
const FLAG = v.boolean();
const ANY_OBJECT = v.looseObject({});

/** Describes the response for one HTTP status. */
function singleResponse(
  summary: string,
  schema: v.GenericSchema,
  status = 200,
): ResponseSpecs {
  return { [status]: jsonResponseSpec(summary, schema) };
}

const LEADER = v.looseObject({ leader_id: COUNT, term: COUNT });
const NODE = v.looseObject({
  id: COUNT,
  incarnation: COUNT,
  name: TEXT,
  role: v.picklist(["voter", "witness", "learner"]),
  raft_address: TEXT,
  api: TEXT,
  version: TEXT,
  leader: FLAG,
  match_index: NULLABLE_COUNT,
  last_contact_ms: NULLABLE_COUNT,
  active: FLAG,
});
const MEMBER = v.looseObject({
  id: COUNT,
  name: TEXT,
  kind: v.picklist(["data", "witness"]),
  role: v.picklist(["primary", "standby", "none"]),
  state: TEXT,
  raft: v.picklist(["leader", "follower", "learner"]),
  raft_address: TEXT,
  api: TEXT,
  last_contact_ms: NULLABLE_COUNT,
  tags: ANY_OBJECT,
  host: v.optional(TEXT),
  port: v.optional(COUNT),
  timeline: v.optional(COUNT),
  lsn: v.optional(v.nullable(TEXT)),
  lag_bytes: v.optional(NULLABLE_COUNT),
  open: v.optional(FLAG),
  trouble: v.optional(v.nullable(TEXT)),
  maintenance: v.optional(FLAG),
});

/** The service that a PostgreSQL client would get if it connected now. */
const SERVICE = v.nullable(v.looseObject({
  code: TEXT,
  writable: FLAG,
  spare_nodes: COUNT,
  text: TEXT,
  next: v.nullable(TEXT),
}));

/** This node. */
export const STATUS_RESPONSE = singleResponse(
  "This node",
  v.looseObject({
    id: COUNT,
    incarnation: COUNT,
    name: TEXT,
    version: TEXT,
    cluster: TEXT,
    state: v.picklist(["founding", "joining", "running", "removed"]),
    waiting_for: v.nullable(TEXT),
    uptime_ms: COUNT,
    disk_full: FLAG,
    raft_address: TEXT,
    api: TEXT,
    raft: v.nullable(v.looseObject({
      role: v.picklist(["follower", "pre_candidate", "candidate", "leader"]),
      term: COUNT,
      leader_id: COUNT,
      commit_index: COUNT,
      applied_index: COUNT,
      last_index: COUNT,
      durable_index: COUNT,
      first_index: COUNT,
      snapshot_index: COUNT,
      log_bytes: COUNT,
      configuration_index: COUNT,
    })),
  }),
);

/** The cluster. */
export const CLUSTER_RESPONSE = singleResponse(
  "The cluster as this node sees it",
  v.looseObject({
    name: TEXT,
    leader_id: COUNT,
    term: COUNT,
    has_quorum: FLAG,
    paused: FLAG,
    service: SERVICE,
    primary: v.nullable(v.looseObject({
      id: COUNT,
      epoch: COUNT,
      timeline: COUNT,
      lsn: TEXT,
    })),
    sync: v.nullable(v.looseObject({
      mode: TEXT,
      standbys: v.array(COUNT),
      required: COUNT,
      degraded: FLAG,
    })),
    members: v.array(MEMBER),
  }),
);

/** A node's log level. */
export const LOG_LEVEL_RESPONSE = singleResponse(
  "The level in force, and that of the configuration",
  v.looseObject({ level: TEXT, configured: TEXT }),
);

/** The metrics were reset. */
export const METRICS_RESET_RESPONSE = singleResponse(
  "Done",
  v.looseObject({ reset: FLAG }),
);

/** All members. */
export const NODES_RESPONSE = singleResponse(
  "The members",
  v.looseObject({ nodes: v.array(NODE), configuration_index: COUNT }),
);

/** One member. */
export const NODE_RESPONSE = singleResponse("The member", NODE);

/** A member was added. */
export const NODE_ADDED_RESPONSE = singleResponse(
  "The member was added",
  v.looseObject({ id: COUNT, added: FLAG }),
  201,
);

/** A member was removed. */
export const NODE_REMOVED_RESPONSE = singleResponse(
  "The member was removed",
  v.looseObject({ id: COUNT, removed: FLAG }),
);

/** The secret that a new node needs to join. */
export const SECRET_RESPONSE = singleResponse(
  "The secret",
  v.looseObject({ secret: TEXT }),
);

/** A learner was promoted. */
export const NODE_PROMOTED_RESPONSE = singleResponse(
  "The learner is now a voter",
  v.looseObject({ id: COUNT, promoted: FLAG }),
);

/** A member has a new key. */
export const KEY_RENEWED_RESPONSE = singleResponse(
  "The member has a new key",
  v.looseObject({ id: COUNT, renewed: FLAG }),
);

/** The current Raft leader. */
export const NEW_LEADER_RESPONSE = singleResponse("The new leader", LEADER);

/** A snapshot was started. */
export const SNAPSHOT_RESPONSE = singleResponse(
  "The snapshot was started",
  v.looseObject({ started: FLAG }),
  202,
);

/** The process is alive. */
export const LIVE_RESPONSE = singleResponse(
  "The process is alive",
  v.looseObject({ live: FLAG }),
);

const READINESS = v.looseObject({ ready: FLAG, reason: v.optional(TEXT) });

/** Whether the node can serve. */
export const READY_RESPONSE: ResponseSpecs = {
  ...singleResponse("The node is ready", READINESS),
  ...singleResponse("The check failed, with the reason", READINESS, 503),
};

const ROLE_STATE = v.looseObject({ ok: FLAG });

/** Whether a node has a role. */
export const ROLE_RESPONSE: ResponseSpecs = {
  ...singleResponse("The node has this role", ROLE_STATE),
  ...singleResponse("The node does not have this role", ROLE_STATE, 503),
};

const ETCD_HEALTH = v.looseObject({ health: TEXT, reason: TEXT });

/** Whether the cluster can commit, in etcd's format. */
export const HEALTH_RESPONSE: ResponseSpecs = {
  ...singleResponse("The cluster can commit", ETCD_HEALTH),
  ...singleResponse("The check failed, with the reason", ETCD_HEALTH, 503),
};

/** The Prometheus metrics. */
export const METRICS_RESPONSE: ResponseSpecs = {
  200: {
    summary: "Metrics in Prometheus's text format",
    contentType: METRICS_CONTENT_TYPE,
    schema: null,
  },
};

const LOG_ENTRY = v.looseObject({
  index: COUNT,
  data: v.optional(TEXT),
  data_base64: v.optional(TEXT),
});

/** An entry was committed. */
export const LOG_APPEND_RESPONSE = singleResponse(
  "The index of the committed entry",
  v.looseObject({ index: COUNT }),
  201,
);

/** An entry. */
export const LOG_ENTRY_RESPONSE = singleResponse("The entry", LOG_ENTRY);

/** Entries. */
export const LOG_ENTRIES_RESPONSE = singleResponse(
  "The entries, and the retained range",
  v.looseObject({
    entries: v.array(LOG_ENTRY),
    first_index: COUNT,
    last_index: COUNT,
  }),
);

/** The awaited entry is committed. */
export const LOG_WAIT_RESPONSE = singleResponse(
  "The entry is committed and applied on this node",
  v.looseObject({ index: COUNT, last_index: COUNT }),
);

const RECORD = {
  key: v.optional(TEXT),
  key_base64: v.optional(TEXT),
  value: v.optional(TEXT),
  value_base64: v.optional(TEXT),
  create_revision: COUNT,
  mod_revision: COUNT,
  version: COUNT,
};

/** A key. */
export const KV_GET_RESPONSE = singleResponse(
  "The key, and the store's revision",
  v.looseObject({ ...RECORD, revision: COUNT }),
);

/** Keys. */
export const KV_LIST_RESPONSE = singleResponse(
  "The keys, in order",
  v.looseObject({
    kvs: v.array(v.looseObject(RECORD)),
    count: COUNT,
    more: FLAG,
    revision: COUNT,
  }),
);

/** The revision of a change. */
export const KV_PUT_RESPONSE = singleResponse(
  "The revision of the change",
  v.looseObject({ revision: COUNT }),
);

/** The result of a deletion. */
export const KV_DELETE_RESPONSE = singleResponse(
  "The store's revision, and how many keys are gone",
  v.looseObject({ revision: COUNT, deleted: COUNT }),
);

const HEADER = v.looseObject({
  cluster_id: TEXT,
  member_id: TEXT,
  revision: TEXT,
  raft_term: TEXT,
});

/** Describes a response in etcd's JSON, which omits zero and empty fields. */
export function etcdResponseSpec(
  summary: string,
  fields: Readonly<Record<string, v.GenericSchema>> = {},
): ResponseSpecs {
  const optional = Object.entries(fields).map(([name, field]) => [
    name,
    v.optional(field),
  ]);
  return singleResponse(
    summary,
    v.looseObject({ header: HEADER, ...Object.fromEntries(optional) }),
  );
}

const HISTORY_RECORD = v.looseObject({
  epoch: COUNT,
  kind: TEXT,
  reason: TEXT,
  detail: TEXT,
  from: COUNT,
  to: COUNT,
  timeline: COUNT,
  start_lsn: TEXT,
});

/** An explanation of the cluster's state. */
export const EXPLAIN_RESPONSE = singleResponse(
  "An explanation of the cluster state",
  v.looseObject({
    service: SERVICE,
    phase: TEXT,
    epoch: COUNT,
    paused: FLAG,
    mode: TEXT,
    rules: v.array(TEXT),
    next: v.nullable(TEXT),
    findings: v.array(ANY_OBJECT),
    members: v.array(ANY_OBJECT),
  }),
);

/** Whether a node may be restarted. */
export const RESTART_CHECK_RESPONSE = singleResponse(
  "A node may be restarted now",
  v.looseObject({ allowed: FLAG }),
);

/** The changes of primary. */
export const HISTORY_RESPONSE = singleResponse(
  "The last changes of primary, newest first",
  v.looseObject({ history: v.array(HISTORY_RECORD) }),
);

/** The new primary. */
export const NEW_PRIMARY_RESPONSE = singleResponse(
  "The new primary, once it is open",
  v.looseObject({
    primary: COUNT,
    epoch: COUNT,
    record: v.nullable(HISTORY_RECORD),
  }),
);

/** Whether failover is suspended. */
export const PAUSE_RESPONSE = singleResponse(
  "The new value",
  v.looseObject({ paused: FLAG }),
);

/** The synchronous mode. */
export const SYNC_MODE_RESPONSE = singleResponse(
  "The new value",
  v.looseObject({ mode: TEXT }),
);

/** Tags of a member. */
export const TAGS_RESPONSE = singleResponse(
  "All tags of the member",
  v.looseObject({ id: COUNT, tags: ANY_OBJECT }),
);

/** Whether a member is in maintenance. */
export const MAINTENANCE_RESPONSE = singleResponse(
  "The new value",
  v.looseObject({ id: COUNT, maintenance: FLAG }),
);

/** A task was assigned to a member. */
export const MEMBER_TASK_RESPONSE = singleResponse(
  "The task's number; GET /v1/cluster shows its outcome",
  v.looseObject({ id: COUNT, kind: TEXT, order: COUNT }),
);

const CONFIG_HEAD = {
  version: COUNT,
  author: TEXT,
  comment: TEXT,
  at_ms: v.number(),
};
const CONFIG_FIELDS = {
  ...CONFIG_HEAD,
  parameters: v.record(TEXT, v.nullable(TEXT)),
  cluster: v.nullable(v.record(TEXT, TEXT)),
  hba: v.nullable(v.array(v.object({ name: TEXT, rule: v.nullable(TEXT) }))),
  members: v.array(v.looseObject({ id: COUNT, version: COUNT })),
};
const CHANGES = v.array(v.looseObject({ name: TEXT }));

/** Parameters of PostgreSQL. */
export const CONFIG_RESPONSE = singleResponse(
  "The parameters",
  v.looseObject(CONFIG_FIELDS),
);

/** Changed parameters of PostgreSQL. */
export const CONFIG_CHANGED_RESPONSE = singleResponse(
  "The parameters, and what changed",
  v.looseObject({ ...CONFIG_FIELDS, changes: CHANGES }),
);

/** Versions of the parameters. */
export const CONFIG_VERSIONS_RESPONSE = singleResponse(
  "The versions that are remembered",
  v.looseObject({
    versions: v.array(
      v.looseObject({ ...CONFIG_HEAD, changes: v.nullable(CHANGES) }),
    ),
  }),
);

const TOKEN_FIELDS = {
  name: TEXT,
  right: v.picklist(RIGHTS),
  created_at_ms: v.number(),
  expires_at_ms: v.nullable(v.number()),
};
/** A new token. */
export const TOKEN_CREATED_RESPONSE: ResponseSpecs = singleResponse(
  "The token, which is shown only once",
  v.looseObject({ ...TOKEN_FIELDS, token: TEXT }),
  201,
);
/** The named tokens. */
export const TOKENS_RESPONSE: ResponseSpecs = singleResponse(
  "All tokens, including expired ones, without their secrets",
  v.looseObject({ tokens: v.array(v.looseObject(TOKEN_FIELDS)) }),
);
/** A revoked token. */
export const TOKEN_REVOKED_RESPONSE: ResponseSpecs = singleResponse(
  "The token is revoked",
  v.looseObject({ name: TEXT, revoked: FLAG }),
);

/** The outcome of a change. */
export const CHANGE_RESPONSE: ResponseSpecs = singleResponse(
  "The state of the change",
  v.looseObject({
    id: TEXT,
    state: v.picklist([
      "unknown",
      "committed",
      "begun",
      "refused",
      "cancelled",
      "over",
    ]),
    why: v.optional(TEXT),
  }),
);

const SQL_STATE = v.looseObject({ raft_index: COUNT, state: TEXT });
/** The state of replicated statements after submission. */
export const SQL_SUBMITTED_RESPONSE: ResponseSpecs = singleResponse(
  "The statements are in the log",
  SQL_STATE,
  201,
);
/** The state of replicated statements that were submitted earlier. */
export const SQL_OPERATION_RESPONSE: ResponseSpecs = singleResponse(
  "The state of the statements",
  SQL_STATE,
);
/** The extension that was installed. */
export const EXTENSION_RESPONSE: ResponseSpecs = singleResponse(
  "The extension is installed",
  v.looseObject({ database: TEXT, action: TEXT, form: TEXT, version: TEXT }),
);
/** A router's state and statistics. */
export const ROUTER_RESPONSE: ResponseSpecs = singleResponse(
  "The router of this node",
  ANY_OBJECT,
);

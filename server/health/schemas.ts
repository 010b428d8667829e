/**
 * The API contract for status, health and diagnosis: the schemas of responses and request bodies, followed by the
 * routes in `HEALTH_API`. The server, `pgraft ctl`, the web UI and the API reference all derive their types from it.
 *
 * @module
 */
import * as v from "valibot";
import {
  booleanParameter,
  type Contracts,
  eventStreamResponseSpecs,
  type JsonOf,
  jsonResponseSpecs,
  MEMBER_ID,
  optionalIntegerParameter,
  PERMISSIONS,
  stringParameter,
} from "../platform/http/contract.ts";
import {
  described,
  MAX_AUDIT_ENTRIES,
  MISSING,
  OF_NODE,
  responseSchema,
  RUNS_AS,
  STATUS_RESPONSE,
  UINT,
} from "../platform/http/schemas.ts";
import { EVENT_KINDS, MAX_EVENTS } from "../platform/observe/event_journal.ts";
import { FINDING_SCHEMA } from "../status/finding_schemas.ts";
import { CLUSTER_RESPONSE, HISTORY_RECORD_SCHEMA, NODE_RESPONSE, NODES_RESPONSE } from "../status/schemas.ts";

/** The most lines that one request returns. */
export const MAX_LOG_PAGE_LINES = 10_000;

/** A measured value; null if it could not be measured. */
const MEASURED = v.nullable(v.number());

const LOG_PAGE_RESPONSE = responseSchema("Log lines, oldest first", {
  lines: v.array(v.string()),
  cursor: described(v.string(), "Pass as `after` to get the next lines"),
  may_lack_lines: described(v.boolean(), "Whether requested lines may be missing before these"),
});
/** A part of the agent's or PostgreSQL's log. */
export type LogPageJson = JsonOf<typeof LOG_PAGE_RESPONSE>;

const SESSION = v.object({
  ...OF_NODE,
  pid: UINT,
  user: v.nullable(v.string()),
  database: v.nullable(v.string()),
  application: v.string(),
  client: described(v.nullable(v.string()), "The client's address, even behind a router"),
  router: described(v.nullable(v.string()), "The address of the router; null for a direct session"),
  state: described(v.nullable(v.string()), "As in pg_stat_activity"),
  state_ms: described(v.nullable(UINT), "Time in this state, in milliseconds"),
  transaction_ms: v.nullable(UINT),
  wait_event: described(v.nullable(v.string()), "The wait event, as TYPE:NAME"),
  waits_for_standbys: v.boolean(),
  blocked_by: described(v.array(UINT), "PIDs of the blocking sessions; 0 means a prepared transaction"),
  blocking: described(v.boolean(), "Whether this session blocks another"),
  session_start: described(v.string(), "When the session started, as Unix time in seconds"),
  statement_start: v.nullable(v.string()),
  statement: described(
    v.nullable(v.string()),
    "The first 1024 characters of the statement. Requires the administer permission",
  ),
});
/** A session of PostgreSQL. */
export type SessionJson = JsonOf<typeof SESSION>;

export const SESSIONS_RESPONSE = responseSchema("Client and autovacuum sessions", {
  sessions: described(v.array(SESSION), "At most 500 sessions per node: blocking ones first, idle ones last"),
  totals: v.array(v.object({ ...OF_NODE, sessions: UINT })),
  missing: MISSING,
});

const SIGNAL_RESPONSE = responseSchema("The signal was sent", {
  pid: UINT,
  ended: described(v.boolean(), "Whether the statement or the session is confirmed to have ended"),
  waited_for_standbys: described(
    v.boolean(),
    "The terminated session had committed on the primary, but no standby had confirmed it",
  ),
});
/** The result of cancel or terminate. */
export type SignalJson = JsonOf<typeof SIGNAL_RESPONSE>;

const SLOT = v.object({
  ...OF_NODE,
  name: v.string(),
  type: v.string(),
  database: v.nullable(v.string()),
  managed: described(v.boolean(), "Whether pgraft manages the slot"),
  active: v.boolean(),
  wal_status: described(v.nullable(v.string()), "As in pg_replication_slots"),
  restart_lsn: v.nullable(v.string()),
  retained_bytes: described(UINT, "Bytes of WAL retained by the slot"),
  safe_bytes: described(v.nullable(v.number()), "Bytes of WAL that can be written before the slot is lost"),
});
/** A replication slot. */
export type SlotJson = JsonOf<typeof SLOT>;

const DOCTOR_RESPONSE = responseSchema("The checks and their findings", {
  checks: v.array(v.object({
    name: v.string(),
    status: described(
      v.picklist(["ok", "incomplete", "warning", "problem"]),
      "Incomplete: no findings, but not every node could be checked",
    ),
    findings: v.array(FINDING_SCHEMA),
  })),
});
/** The doctor's checks. */
export type DoctorJson = JsonOf<typeof DOCTOR_RESPONSE>;

export const AUDIT_RESPONSE = responseSchema("Recent audit log entries of all nodes", {
  calls: described(
    v.array(v.object({
      ...OF_NODE,
      at_ms: v.number(),
      caller: v.string(),
      from: v.string(),
      call: v.string(),
      request: described(v.string(), "The request, with secrets redacted"),
      outcome: described(v.string(), "`done`, or the error code"),
    })),
    "Newest first",
  ),
  missing: MISSING,
});

export const BUG_REPORT_RESPONSE = responseSchema("Diagnostic data for a bug report, with secrets redacted", {
  created_at: v.string(),
  created_by: described(v.string(), "The node that created the report"),
  version: v.string(),
  missing: described(v.array(v.string()), "Data that could not be collected"),
  parts: described(v.object({}), "Human-readable data; the format may change with any version"),
});

const SAMPLE = v.object({
  at_ms: v.number(),
  writes_per_second: described(MEASURED, "Write transactions per second"),
  commit_ms: described(MEASURED, "Latency of a small commit in milliseconds, including synchronous replication"),
  lag_bytes: described(MEASURED, "Replay lag of the slowest standby, in bytes"),
  sessions: described(MEASURED, "Client sessions on all nodes"),
});
/** The cluster at one moment. A value is null if it could not be measured. */
export type ChartSampleJson = JsonOf<typeof SAMPLE>;

const MEMBER_VITALS = v.object({
  id: UINT,
  version: described(v.string(), "The pgraft version"),
  deployment: described(RUNS_AS, "How the node is deployed"),
  is_reachable: described(v.boolean(), "Whether pgraft on the node is reachable"),
  sessions: v.nullable(UINT),
  connection_limit: v.nullable(UINT),
  disks: v.array(v.object({ path: v.string(), free_bytes: UINT, size_bytes: UINT })),
  router: described(
    v.nullable(v.object({
      waiting: described(UINT, "Clients waiting for a primary"),
      read_write: UINT,
      read_only: v.array(v.object({ node: UINT, count: UINT })),
    })),
    "Router sessions; null without a router",
  ),
});
/** A member's last measurements. */
export type MemberVitalsJson = JsonOf<typeof MEMBER_VITALS>;

const OVERVIEW_RESPONSE = responseSchema("The data for the web UI's overview", {
  node: described(UINT, "The responding node"),
  at_ms: v.number(),
  permission: described(v.picklist(PERMISSIONS), "The caller's permission"),
  summary: v.object({
    level: described(
      v.picklist(["ok", "warning", "down"]),
      "Overall cluster health; with a warning, clients can still write",
    ),
    text: v.string(),
    detail: v.string(),
  }),
  cluster: v.object(CLUSTER_RESPONSE.entries),
  members: v.array(MEMBER_VITALS),
  dsn: described(v.nullable(v.string()), "The connection string for applications; null without routers"),
  api_origins: described(v.array(v.string()), "The API origins of the nodes, for browsers"),
  primary_change: described(v.nullable(HISTORY_RECORD_SCHEMA), "The latest primary change, which may be in progress"),
  sample: described(v.nullable(SAMPLE), "The latest chart sample"),
});
/** Everything on the web UI's first screen. */
export type OverviewJson = JsonOf<typeof OVERVIEW_RESPONSE>;

const WEBHOOK_RESPONSE = responseSchema("The webhook, without its URL", {
  enabled: v.boolean(),
  host: described(v.nullable(v.string()), "Requires the administer permission"),
  waiting: described(UINT, "Number of queued notifications"),
  dropped: described(UINT, "Number of notifications dropped because the queue was full"),
  failure: described(v.nullable(v.string()), "Why the last delivery failed"),
});
export type WebhookJson = JsonOf<typeof WEBHOOK_RESPONSE>;

const WEBHOOK_BODY = v.strictObject({
  url: v.pipe(
    v.string(),
    v.regex(/^https?:\/\/\S{1,2000}$/, "must begin with https:// or http:// and contain no spaces"),
    v.url("must be a valid URL"),
  ),
  secret: v.optional(v.pipe(
    v.string(),
    v.regex(/^whsec_[A-Za-z0-9+/]{32,86}={0,2}$/, "must be whsec_ followed by 24 to 64 bytes in base64"),
  )),
});

/** What the routes that change or test the webhook have in common. */
const WEBHOOK_CHANGE = { access: "administer", response: WEBHOOK_RESPONSE, isIdempotent: true, isLong: true } as const;

const STATISTICS_RESPONSE = responseSchema("Statistics from the primary, up to 15 seconds old", {
  database_bytes: described(MEASURED, "Total size of all databases in bytes; null if the query timed out"),
  statements: described(
    v.nullable(v.array(v.object({
      statement: v.nullable(v.string()),
      database: v.nullable(v.string()),
      calls: UINT,
      mean_ms: v.number(),
      total_ms: v.number(),
    }))),
    "Top statements by total execution time; null without pg_stat_statements",
  ),
});
export type StatisticsJson = JsonOf<typeof STATISTICS_RESPONSE>;

const MAX_REPORT_LINES = 1000;
const DEFAULT_LINES = 50;
const DEFAULT_AUDIT_ENTRIES = 50;
/** PostgreSQL takes a PID as a 32-bit signed integer. */
const MAX_PID = 2 ** 31 - 1;
const MAX_START_CHARS = 32;
const NODE_FILTER = optionalIntegerParameter(null, "Filter by node ID", { min: 1 });

/**
 * The target of a cancel or terminate. `start` is its `statement_start` or `session_start` from `/v1/sessions`, which
 * keeps the signal from reaching a later statement, or another session that has reused the PID.
 */
const SIGNAL_BODY = v.strictObject({
  pid: v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_PID)),
  start: v.pipe(v.string(), v.maxLength(MAX_START_CHARS)),
});

const SIGNAL_ROUTE = {
  access: "operate",
  params: MEMBER_ID,
  body: SIGNAL_BODY,
  response: SIGNAL_RESPONSE,
  isLocal: true,
} as const;

/** The routes by method and path. Handlers are attached to them with `bindRoutes`. */
export const HEALTH_API = {
  // Status and monitoring
  "GET /v1/status": { access: "read", summary: "Get this node's status", response: STATUS_RESPONSE },
  "GET /v1/cluster": {
    access: "read",
    summary: "Get the cluster status as seen by this node",
    response: CLUSTER_RESPONSE,
  },
  "GET /v1/nodes": { access: "read", summary: "List nodes", response: NODES_RESPONSE },
  "GET /v1/nodes/:id": { access: "read", summary: "Get a node", params: MEMBER_ID, response: NODE_RESPONSE },
  "GET /v1/restart": {
    access: "read",
    summary: "Check whether a node can safely be restarted now",
    params: {
      node: optionalIntegerParameter(null, "The node to restart; any node if omitted", { min: 1, max: 1000 }),
    },
    response: responseSchema("A node may be restarted now", { allowed: v.boolean() }),
  },
  "GET /v1/overview": {
    access: "read",
    maxOpen: 50,
    summary: "Get a cluster summary with health findings",
    params: { follow: booleanParameter("Stream an update after each event and every two seconds, for a minute") },
    response: OVERVIEW_RESPONSE,
    answers: jsonResponseSpecs(OVERVIEW_RESPONSE),
  },
  "GET /v1/charts": {
    access: "read",
    summary: "Get write rate, commit latency, replication lag and sessions for the last hour",
    response: responseSchema("The last hour, with a sample every five seconds", {
      samples: described(v.array(SAMPLE), "Oldest first"),
    }),
  },
  "GET /v1/events": {
    access: "read",
    maxOpen: 50,
    summary: "Stream node and cluster events",
    params: {
      last: optionalIntegerParameter(
        0,
        "Number of past events to send first. The Last-Event-ID header takes precedence",
        { max: MAX_EVENTS },
      ),
      kinds: stringParameter("The kinds of events to send, separated by commas; all when empty"),
      once: booleanParameter("End the stream after the past events"),
    },
    answers: eventStreamResponseSpecs(["now", "lost", "end", ...EVENT_KINDS]),
  },

  // The webhook
  "GET /v1/webhook": { access: "read", summary: "Get the webhook's delivery status", response: WEBHOOK_RESPONSE },
  "PUT /v1/webhook": {
    ...WEBHOOK_CHANGE,
    summary: "Set the webhook after a successful test message",
    body: WEBHOOK_BODY,
    response: responseSchema("The webhook and its signing secret", { ...WEBHOOK_RESPONSE.entries, secret: v.string() }),
  },
  "DELETE /v1/webhook": { ...WEBHOOK_CHANGE, summary: "Disable the webhook" },
  "POST /v1/webhook/test": { ...WEBHOOK_CHANGE, access: "operate", summary: "Send a test message from this node" },

  // Diagnosis
  "GET /v1/doctor": {
    access: "administer",
    summary: "Check all nodes for potential problems",
    response: DOCTOR_RESPONSE,
    isLong: true,
  },
  "GET /v1/tuning": {
    access: "administer",
    summary: "Recommend parameters for the smallest database node",
    response: responseSchema("Recommended parameters, which `POST /v1/config` can apply", {
      version: described(UINT, "The configuration version used for comparison"),
      smallest_node: described(v.string(), "The resources for which the parameters are sized"),
      parameters: v.array(v.object({
        name: v.string(),
        value: v.string(),
        reason: v.string(),
        current: v.nullable(v.string()),
        by_operator: described(v.boolean(), "Whether the current value was set manually or restored"),
      })),
    }),
  },
  "GET /v1/report": {
    access: "administer",
    summary: "Collect state, settings and logs from all nodes for a bug report",
    params: {
      lines: optionalIntegerParameter(MAX_REPORT_LINES, "Maximum number of lines per log", { max: MAX_REPORT_LINES }),
    },
    response: BUG_REPORT_RESPONSE,
    isLong: true,
  },
  "GET /v1/nodes/:id/logs": {
    access: "administer",
    summary: "Get a node's pgraft or PostgreSQL log",
    params: {
      ...MEMBER_ID,
      postgresql: booleanParameter("Return the PostgreSQL log instead of the pgraft log"),
      lines: optionalIntegerParameter(DEFAULT_LINES, "Maximum number of lines", { max: MAX_LOG_PAGE_LINES }),
      after: stringParameter("Cursor from a previous response; omit to get the last lines"),
    },
    response: LOG_PAGE_RESPONSE,
    isLong: true,
  },
  "GET /v1/slots": {
    access: "read",
    summary: "List replication slots",
    params: { node: NODE_FILTER },
    response: responseSchema("The replication slots", { slots: v.array(SLOT), missing: MISSING }),
    isLong: true,
  },
  "GET /v1/sessions": {
    access: "read",
    summary: "List sessions; statement text requires the administer permission",
    params: {
      node: NODE_FILTER,
      pid: optionalIntegerParameter(null, "Filter by PID", { max: MAX_PID }),
      shared: booleanParameter("Allow a briefly cached response; ignored if node or pid is set"),
    },
    response: SESSIONS_RESPONSE,
    isLong: true,
  },
  "GET /v1/statistics": {
    access: "read",
    summary: "Get database size and top statements; statement text requires the administer permission",
    response: STATISTICS_RESPONSE,
    isLong: true,
  },
  "GET /v1/audit": {
    access: "administer",
    summary: "List audit log entries from all nodes",
    params: {
      limit: optionalIntegerParameter(DEFAULT_AUDIT_ENTRIES, "Maximum number of entries", {
        min: 1,
        max: MAX_AUDIT_ENTRIES,
      }),
    },
    response: AUDIT_RESPONSE,
  },

  // Signals to sessions
  "POST /v1/nodes/:id/cancel": {
    ...SIGNAL_ROUTE,
    summary: "Cancel the statement with this PID and statement_start, unless it is waiting for synchronous standbys",
  },
  "POST /v1/nodes/:id/terminate": { ...SIGNAL_ROUTE, summary: "Terminate the session with this PID and session_start" },
} satisfies Contracts;

/**
 * The API contract for status, health and diagnosis: the schemas of responses and request bodies, followed by the
 * routes in `HEALTH_API`. The server, `pgraft ctl`, the web UI and the API reference all derive their types from it.
 *
 * @module
 */
import * as v from "valibot";
import {
  CLUSTER_RESPONSE,
  FINDING_SCHEMA,
  HISTORY_RECORD_SCHEMA,
  NODE_RESPONSE,
  NODES_RESPONSE,
} from "../ha/schemas.ts";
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

/** The most lines that one request returns. */
export const MAX_LOG_PAGE_LINES = 10_000;

/** A measured value; null if it could not be measured. */
const MEASURED = v.nullable(v.number());

const LOG_PAGE_RESPONSE = responseSchema("Lines, oldest first", {
  lines: v.array(v.string()),
  cursor: described(v.string(), "Give it as `after` to get the next lines"),
  gap: described(v.boolean(), "Whether lines that were asked for may be missing before these"),
});
/** A part of the agent's or PostgreSQL's log. */
export type LogPageJson = JsonOf<typeof LOG_PAGE_RESPONSE>;

const SESSION = v.object({
  ...OF_NODE,
  pid: UINT,
  user: v.nullable(v.string()),
  database: v.nullable(v.string()),
  application: v.string(),
  client: described(v.nullable(v.string()), "The client's own address, also behind a router"),
  router: described(v.nullable(v.string()), "The address of its router; null for a direct session"),
  state: described(v.nullable(v.string()), "As in pg_stat_activity"),
  state_ms: described(v.nullable(UINT), "The time in this state"),
  transaction_ms: v.nullable(UINT),
  wait: described(v.nullable(v.string()), "The wait event, as TYPE:NAME"),
  waits_for_standbys: v.boolean(),
  blocked_by: described(v.array(UINT), "0 stands for a prepared transaction"),
  blocking: described(v.boolean(), "Whether a session waits for this one"),
  session_start: described(v.string(), "Seconds since 1970"),
  statement_start: v.nullable(v.string()),
  statement: described(v.nullable(v.string()), "Its first 1024 characters. Only for administrators"),
});
/** A session of PostgreSQL. */
export type SessionJson = JsonOf<typeof SESSION>;

export const SESSIONS_RESPONSE = responseSchema("The sessions of clients and of autovacuum", {
  sessions: described(v.array(SESSION), "At most 500 for each member: blocking ones first, idle ones last"),
  totals: v.array(v.object({ ...OF_NODE, sessions: UINT })),
  missing: MISSING,
});

const SIGNAL_RESPONSE = responseSchema("The signal was sent", {
  pid: UINT,
  ended: described(v.boolean(), "Whether the statement or the session was seen to end"),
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
  managed: described(v.boolean(), "Whether pgraft creates and drops it"),
  active: v.boolean(),
  wal_status: described(v.nullable(v.string()), "As in pg_replication_slots"),
  restart_lsn: v.nullable(v.string()),
  retained_bytes: described(UINT, "The WAL that the slot keeps"),
  safe_bytes: described(v.nullable(v.number()), "How much more WAL may be written before the slot is lost"),
});
/** A replication slot. */
export type SlotJson = JsonOf<typeof SLOT>;

const DOCTOR_RESPONSE = responseSchema("The checks and their findings", {
  checks: v.array(v.object({
    name: v.string(),
    status: described(
      v.picklist(["ok", "incomplete", "warning", "problem"]),
      "Incomplete: nothing was found, but not every member could be checked",
    ),
    findings: v.array(FINDING_SCHEMA),
  })),
});
/** The doctor's checks. */
export type DoctorJson = JsonOf<typeof DOCTOR_RESPONSE>;

export const AUDIT_RESPONSE = responseSchema("The changing calls that the members have answered lately", {
  calls: described(
    v.array(v.object({
      ...OF_NODE,
      at_ms: v.number(),
      caller: v.string(),
      from: v.string(),
      call: v.string(),
      request: described(v.string(), "Without its secrets"),
      outcome: described(v.string(), "`done`, or the problem's code"),
    })),
    "Newest first",
  ),
  missing: MISSING,
});

export const BUG_REPORT_RESPONSE = responseSchema("What a bug report needs, with secrets redacted", {
  created_at: v.string(),
  created_by: described(v.string(), "The contacted node"),
  version: v.string(),
  missing: described(v.array(v.string()), "What could not be gathered"),
  parts: described(v.object({}), "For people to read; the form may change with any version"),
});

const SAMPLE = v.object({
  at_ms: v.number(),
  writes: described(MEASURED, "Transactions that write, per second"),
  commit_ms: described(MEASURED, "The time for a small commit, with the wait for standbys"),
  lag_bytes: described(MEASURED, "How far the slowest standby's replay is behind"),
  sessions: described(MEASURED, "The clients' sessions on all members"),
});
/** The cluster at one moment. A value is null if it could not be measured. */
export type ChartSampleJson = JsonOf<typeof SAMPLE>;

const MEMBER_VITALS = v.object({
  id: UINT,
  version: described(v.string(), "Of pgraft"),
  runs: described(RUNS_AS, "What starts it"),
  answers: described(v.boolean(), "Whether this node hears its pgraft"),
  sessions: v.nullable(UINT),
  connection_limit: v.nullable(UINT),
  disks: v.array(v.object({ path: v.string(), free_bytes: UINT, size_bytes: UINT })),
  router: described(
    v.nullable(v.object({
      waiting: described(UINT, "Clients that wait for a primary"),
      read_write: UINT,
      read_only: v.array(v.object({ node: UINT, count: UINT })),
    })),
    "Its sessions; null without a router",
  ),
});
/** A member's last measurements. */
export type MemberVitalsJson = JsonOf<typeof MEMBER_VITALS>;

const OVERVIEW_RESPONSE = responseSchema("All that the page's first screen shows", {
  node: described(UINT, "The node that answers"),
  at_ms: v.number(),
  permission: described(v.picklist(PERMISSIONS), "The caller's right"),
  summary: v.object({
    level: described(v.picklist(["ok", "warning", "down"]), "With a warning, clients can still write"),
    text: v.string(),
    detail: v.string(),
  }),
  cluster: v.object(CLUSTER_RESPONSE.entries),
  members: v.array(MEMBER_VITALS),
  dsn: described(v.nullable(v.string()), "The connection string for applications; null without routers"),
  origins: described(v.array(v.string()), "The members' APIs, as a browser can call them"),
  change: described(v.nullable(HISTORY_RECORD_SCHEMA), "The newest change of primary, also while it is under way"),
  sample: described(v.nullable(SAMPLE), "The newest sample of the charts"),
});
/** Everything on the web UI's first screen. */
export type OverviewJson = JsonOf<typeof OVERVIEW_RESPONSE>;

const WEBHOOK_RESPONSE = responseSchema("The webhook, without its URL", {
  enabled: v.boolean(),
  host: described(v.nullable(v.string()), "Only for administrators"),
  waiting: described(UINT, "Messages that are not delivered yet"),
  dropped: described(UINT, "Messages that were given up, because too many were waiting"),
  failure: described(v.nullable(v.string()), "Why the last delivery failed"),
});
export type WebhookJson = JsonOf<typeof WEBHOOK_RESPONSE>;

const WEBHOOK_BODY = v.strictObject({
  url: v.pipe(
    v.string(),
    v.regex(/^https?:\/\/\S{1,2000}$/, "it must begin with https:// or http://, and have no spaces"),
    v.url("it is no valid URL"),
  ),
  secret: v.optional(v.pipe(
    v.string(),
    v.regex(/^whsec_[A-Za-z0-9+/]{32,86}={0,2}$/, "it must be whsec_ and 24 to 64 bytes in base64"),
  )),
});

/** What the routes that change or test the webhook have in common. */
const WEBHOOK_CHANGE = { access: "administer", response: WEBHOOK_RESPONSE, isIdempotent: true, isLong: true } as const;

const STATISTICS_RESPONSE = responseSchema("Figures of the primary, up to 15 seconds old", {
  database_bytes: described(MEASURED, "All databases; null if adding them up takes too long"),
  statements: described(
    v.nullable(v.array(v.object({
      statement: v.nullable(v.string()),
      database: v.nullable(v.string()),
      calls: UINT,
      mean_ms: v.number(),
      total_ms: v.number(),
    }))),
    "Those with the most total time; null without pg_stat_statements",
  ),
});
export type StatisticsJson = JsonOf<typeof STATISTICS_RESPONSE>;

const MAX_REPORT_LINES = 1000;
const DEFAULT_LINES = 50;
const DEFAULT_AUDIT_ENTRIES = 50;
/** PostgreSQL takes a PID as a 32-bit signed integer. */
const MAX_PID = 2 ** 31 - 1;
const MAX_START_CHARS = 32;
const NODE_FILTER = optionalIntegerParameter(null, "Only this member", { min: 1 });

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
  "GET /v1/status": { access: "read", summary: "This node", response: STATUS_RESPONSE },
  "GET /v1/cluster": { access: "read", summary: "The cluster as this node sees it", response: CLUSTER_RESPONSE },
  "GET /v1/nodes": { access: "read", summary: "The members", response: NODES_RESPONSE },
  "GET /v1/nodes/:id": { access: "read", summary: "One member", params: MEMBER_ID, response: NODE_RESPONSE },
  "GET /v1/restart": {
    access: "read",
    summary: "Whether a node may be restarted now",
    params: {
      node: optionalIntegerParameter(null, "The node to restart; any node if omitted", { min: 1, max: 1000 }),
    },
    response: responseSchema("A node may be restarted now", { allowed: v.boolean() }),
  },
  "GET /v1/overview": {
    access: "read",
    maxOpen: 50,
    summary: "The cluster in one sentence, what is wrong, and what helps",
    params: { follow: booleanParameter("Send a line after each event and every two seconds, for a minute") },
    response: OVERVIEW_RESPONSE,
    answers: jsonResponseSpecs(OVERVIEW_RESPONSE),
  },
  "GET /v1/charts": {
    access: "read",
    summary: "Writes, commit latency, lag and sessions of the last hour",
    response: responseSchema("The last hour, with a sample every five seconds", {
      samples: described(v.array(SAMPLE), "Oldest first"),
    }),
  },
  "GET /v1/events": {
    access: "read",
    maxOpen: 50,
    summary: "Follow what happens on this node and in its cluster",
    params: {
      last: optionalIntegerParameter(
        0,
        "How many past events are sent first. The Last-Event-ID header takes precedence",
        { max: MAX_EVENTS },
      ),
      kinds: stringParameter("The kinds of events to send, separated by commas; all when empty"),
      once: booleanParameter("End the stream after the past events"),
    },
    answers: eventStreamResponseSpecs(["now", "lost", "end", ...EVENT_KINDS]),
  },

  // The webhook
  "GET /v1/webhook": { access: "read", summary: "Whether the webhook takes its messages", response: WEBHOOK_RESPONSE },
  "PUT /v1/webhook": {
    ...WEBHOOK_CHANGE,
    summary: "Set the cluster's webhook, if it takes a test message",
    body: WEBHOOK_BODY,
    response: responseSchema("The webhook and its signing secret", { ...WEBHOOK_RESPONSE.entries, secret: v.string() }),
  },
  "DELETE /v1/webhook": { ...WEBHOOK_CHANGE, summary: "Turn the webhook off" },
  "POST /v1/webhook/test": { ...WEBHOOK_CHANGE, access: "operate", summary: "Send a test message from this node" },

  // Diagnosis
  "GET /v1/doctor": {
    access: "administer",
    summary: "Check all members for what will cause trouble later",
    response: DOCTOR_RESPONSE,
    isLong: true,
  },
  "GET /v1/tuning": {
    access: "administer",
    summary: "The parameters that suit the smallest data member",
    response: responseSchema("A proposal, which `POST /v1/config` can apply", {
      version: described(UINT, "The version of the configuration that it was compared with"),
      machine: v.string(),
      parameters: v.array(v.object({
        name: v.string(),
        value: v.string(),
        reason: v.string(),
        current: v.nullable(v.string()),
        by_operator: described(v.boolean(), "Whether the current value was set by hand, or restored"),
      })),
    }),
  },
  "GET /v1/report": {
    access: "administer",
    summary: "State, settings and logs of all members, for a bug report",
    params: {
      lines: optionalIntegerParameter(MAX_REPORT_LINES, "The most lines of each log", { max: MAX_REPORT_LINES }),
    },
    response: BUG_REPORT_RESPONSE,
    isLong: true,
  },
  "GET /v1/nodes/:id/logs": {
    access: "administer",
    summary: "The log of a member's agent or PostgreSQL",
    params: {
      ...MEMBER_ID,
      postgresql: booleanParameter("PostgreSQL's log instead of the agent's"),
      lines: optionalIntegerParameter(DEFAULT_LINES, "The most lines", { max: MAX_LOG_PAGE_LINES }),
      after: stringParameter("A cursor; without one, the last lines"),
    },
    response: LOG_PAGE_RESPONSE,
    isLong: true,
  },
  "GET /v1/slots": {
    access: "read",
    summary: "The members' replication slots",
    params: { node: NODE_FILTER },
    response: responseSchema("The replication slots", { slots: v.array(SLOT), missing: MISSING }),
    isLong: true,
  },
  "GET /v1/sessions": {
    access: "read",
    summary: "The members' sessions; only administrators see the statements",
    params: {
      node: NODE_FILTER,
      pid: optionalIntegerParameter(null, "Only this session", { max: MAX_PID }),
      shared: booleanParameter("Accept the answer that another caller got a moment ago; only without node and pid"),
    },
    response: SESSIONS_RESPONSE,
    isLong: true,
  },
  "GET /v1/statistics": {
    access: "read",
    summary: "The primary's size and its statements by total time; only administrators see their texts",
    response: STATISTICS_RESPONSE,
    isLong: true,
  },
  "GET /v1/audit": {
    access: "administer",
    summary: "Who did what, from the audit logs of all members",
    params: {
      limit: optionalIntegerParameter(DEFAULT_AUDIT_ENTRIES, "The most calls", { min: 1, max: MAX_AUDIT_ENTRIES }),
    },
    response: AUDIT_RESPONSE,
  },

  // Signals to sessions
  "POST /v1/nodes/:id/cancel": {
    ...SIGNAL_ROUTE,
    summary: "Cancel the statement with this PID and statement_start, unless it waits for standbys",
  },
  "POST /v1/nodes/:id/terminate": { ...SIGNAL_ROUTE, summary: "End the session with this PID and session_start" },
} satisfies Contracts;

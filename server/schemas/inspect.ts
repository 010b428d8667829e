import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

const OF_MEMBER = { member_id: UINT, member: v.string() };
const MISSING = described(
  v.array(v.object({ ...OF_MEMBER, why: v.string() })),
  "The members that could not be asked",
);
/** The members that could not be asked. */
export type MissingMembersJson = JsonOf<typeof MISSING>;

/** The most lines that one request returns. */
export const MAX_LOG_PAGE_LINES = 10_000;

export const LOG_PAGE_RESPONSE = responseSchema("Lines, oldest first", {
  lines: v.array(v.string()),
  cursor: described(v.string(), "Give it as `after` to get the next lines"),
  gap: described(
    v.boolean(),
    "Whether lines that were asked for may be missing before these",
  ),
});
/** A part of the agent's or PostgreSQL's log. */
export type LogPageJson = JsonOf<typeof LOG_PAGE_RESPONSE>;

const SESSION = v.object({
  ...OF_MEMBER,
  pid: UINT,
  user: v.nullable(v.string()),
  database: v.nullable(v.string()),
  application: v.string(),
  client: described(
    v.nullable(v.string()),
    "The client's own address, also behind a router",
  ),
  router: described(
    v.nullable(v.string()),
    "The address of its router; null for a direct session",
  ),
  state: described(v.nullable(v.string()), "As in pg_stat_activity"),
  state_ms: described(v.nullable(UINT), "The time in this state"),
  transaction_ms: v.nullable(UINT),
  wait: described(v.nullable(v.string()), "The wait event, as TYPE:NAME"),
  waits_for_standbys: v.boolean(),
  blocked_by: described(v.array(UINT), "0 stands for a prepared transaction"),
  blocking: described(v.boolean(), "Whether a session waits for this one"),
  session_start: described(v.string(), "Seconds since 1970"),
  statement_start: v.nullable(v.string()),
  statement: described(
    v.nullable(v.string()),
    "Its first 1024 characters. Only for administrators",
  ),
});
/** A session of PostgreSQL. */
export type SessionJson = JsonOf<typeof SESSION>;

export const SESSIONS_RESPONSE = responseSchema(
  "The sessions of clients and of autovacuum",
  {
    sessions: described(
      v.array(SESSION),
      "At most 500 for each member: blocking ones first, idle ones last",
    ),
    totals: v.array(v.object({ ...OF_MEMBER, sessions: UINT })),
    missing: MISSING,
  },
);
/** The sessions of the members. */
export type SessionsJson = JsonOf<typeof SESSIONS_RESPONSE>;

export const SIGNAL_RESPONSE = responseSchema("The signal was sent", {
  pid: UINT,
  ended: described(
    v.boolean(),
    "Whether the statement or the session was seen to end",
  ),
  waited_for_standbys: described(
    v.boolean(),
    "The terminated session had committed on the primary, but no standby had confirmed it",
  ),
});
/** The result of cancel or terminate. */
export type SignalJson = JsonOf<typeof SIGNAL_RESPONSE>;

const SLOT = v.object({
  ...OF_MEMBER,
  name: v.string(),
  type: v.string(),
  database: v.nullable(v.string()),
  managed: described(v.boolean(), "Whether pgraft creates and drops it"),
  active: v.boolean(),
  wal_status: described(v.nullable(v.string()), "As in pg_replication_slots"),
  restart_lsn: v.nullable(v.string()),
  retained_bytes: described(UINT, "The WAL that the slot keeps"),
  safe_bytes: described(
    v.nullable(v.number()),
    "How much more WAL may be written before the slot is lost",
  ),
});
/** A replication slot. */
export type SlotJson = JsonOf<typeof SLOT>;

export const SLOTS_RESPONSE = responseSchema("The replication slots", {
  slots: v.array(SLOT),
  missing: MISSING,
});

const DIAGNOSIS = v.object({
  severity: v.picklist(["warning", "problem"]),
  member: described(v.nullable(v.string()), "Null for the whole cluster"),
  text: v.string(),
  command: described(
    v.string(),
    "What mends it, or finds its cause. Words in capitals are to be filled in",
  ),
});
/** One finding of the doctor. */
export type DiagnosisJson = JsonOf<typeof DIAGNOSIS>;

export const DOCTOR_RESPONSE = responseSchema("The checks and their findings", {
  checks: v.array(v.object({
    name: v.string(),
    status: described(
      v.picklist(["ok", "incomplete", "warning", "problem"]),
      "Incomplete: nothing was found, but not every member could be checked",
    ),
    findings: v.array(DIAGNOSIS),
  })),
});
/** The doctor's checks. */
export type DoctorJson = JsonOf<typeof DOCTOR_RESPONSE>;

export const AUDIT_RESPONSE = responseSchema(
  "The changing calls that the members have answered since their start",
  {
    calls: described(
      v.array(v.object({
        ...OF_MEMBER,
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
  },
);

export const BUG_REPORT_RESPONSE = responseSchema(
  "What a bug report needs, with secrets redacted",
  {
    created_at: v.string(),
    created_by: described(v.string(), "The contacted node"),
    version: v.string(),
    missing: described(v.array(v.string()), "What could not be gathered"),
    parts: described(
      v.object({}),
      "For people to read; the form may change with any version",
    ),
  },
);

/** The answer of `POST /v1/router/survey`. */
export const SURVEY_RESPONSE = responseSchema(
  "What a switchover would do to the primary's sessions",
  {
    movable: described(UINT, "Sessions that would go on with the new primary"),
    ending: v.array(v.object({
      reason: v.string(),
      text: described(v.string(), 'It continues the words "a session that"'),
      count: UINT,
    })),
    missing: MISSING,
  },
);

/** The answer of `GET /v1/router/risks`. */
export const MOVE_RISKS_RESPONSE = responseSchema(
  "What a change of primary would empty, and what keeps all sessions of a database from moving",
  {
    unlogged: described(
      v.array(v.object({
        database: v.string(),
        relation: v.string(),
        bytes: UINT,
        cache: described(
          v.boolean(),
          "Whether pgraft.unlogged_caches names it",
        ),
      })),
      "The unlogged relations that have content, the largest first",
    ),
    obstacles: v.array(v.object({
      database: v.string(),
      reason: v.string(),
      text: described(v.string(), 'It continues the words "a session that"'),
    })),
    unexamined: v.array(v.object({ database: v.string(), why: v.string() })),
    next: described(
      v.nullable(v.string()),
      "The first database for which no time was left; ask again with it as from",
    ),
  },
);

/**
 * The SQL with which the agent polls its server. It is a single statement, for one point in time and one round trip,
 * and returns one JSON object. observation.ts documents the keys and parses the result.
 *
 * @module
 */
import { SLOT_SYNC_MAJOR } from "../../cluster/mod.ts";
import { impersonatesMemberSql, memberRoleSql, revocableImpersonatorSql, usableVerifierSql } from "./member_roles.ts";
import { IS_SESSION, WAITS_FOR_SESSIONS } from "./sessions.ts";

/** The query's parameters. The first two are comma-separated lists. */
const AGENT_PIDS = "$1";
const SETTING_NAMES = "$2";
const MEMBER_GROUP = "$3";

/** Maps the keys of a JSON object to SQL expressions. */
type JsonFields = Readonly<Record<string, string>>;

function jsonObject(fields: JsonFields): string {
  const pairs = Object.entries(fields).map(([key, value]) => `'${key}', ${value}`);
  return `pg_catalog.json_build_object(${pairs.join(", ")})`;
}

/** A subquery for an array with one item per row. Without rows, the array is empty instead of NULL. */
function jsonArray(item: string, fromClause: string): string {
  return `(select coalesce(pg_catalog.json_agg(${item}), '[]') from ${fromClause})`;
}

/** A subquery for an object with one entry per row. */
function jsonMap(key: string, value: string, fromClause: string): string {
  return `(select coalesce(pg_catalog.json_object_agg(${key}, ${value}), '{}') from ${fromClause})`;
}

const IN_RECOVERY = "pg_catalog.pg_is_in_recovery()";

/** Each of these sources may lag, so the newest counts. */
const STANDBY_TIMELINE = `greatest(
  (select timeline_id from pg_catalog.pg_control_checkpoint()),
  (select min_recovery_end_timeline from pg_catalog.pg_control_recovery()),
  (select received_tli from pg_catalog.pg_stat_wal_receiver))`;

/** The first eight hexadecimal digits of the current WAL file's name. */
const PRIMARY_TIMELINE =
  "('x' || pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int";

const WAL_FIELDS: JsonFields = {
  inRecovery: IN_RECOVERY,
  timeline: `case when ${IN_RECOVERY} then ${STANDBY_TIMELINE} else ${PRIMARY_TIMELINE} end`,
  receiveLsn: "pg_catalog.pg_last_wal_receive_lsn()::pg_catalog.text",
  replayLsn: "pg_catalog.pg_last_wal_replay_lsn()::pg_catalog.text",
  flushLsn: `case when ${IN_RECOVERY} then null else pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text end`,
  replayPaused: `case when ${IN_RECOVERY} then pg_catalog.pg_is_wal_replay_paused() else false end`,
};

const RECEIVER = jsonObject({
  pid: "pid",
  status: "status",
  // Until the first message arrives, both times are the start of the walreceiver.
  lastMessageAt: "nullif(last_msg_receipt_time, last_msg_send_time)::pg_catalog.text",
  heardAgoMs: "1000 * extract(epoch from pg_catalog.clock_timestamp() - last_msg_receipt_time)",
  receivedTli: "received_tli",
});

const STANDBY = jsonObject({
  name: "application_name",
  state: "state",
  flushLsn: "flush_lsn::pg_catalog.text",
  replayLsn: "replay_lsn::pg_catalog.text",
  pid: "pid",
});

const SUBSCRIPTION = jsonObject({
  name: "subname",
  database: "(select datname from pg_catalog.pg_database where oid = subdbid)",
});

const REPLICATION_FIELDS: JsonFields = {
  receiver: `(select ${RECEIVER} from pg_catalog.pg_stat_wal_receiver where pid is not null)`,
  // A connection that impersonates a member is not trusted, so it is listed in `replicationUsers` and not here.
  replication: jsonArray(STANDBY, `pg_catalog.pg_stat_replication where not (${impersonatesMemberSql(MEMBER_GROUP)})`),
  replicationRoles: jsonMap(
    "rolname",
    `coalesce(${usableVerifierSql(MEMBER_GROUP)}, '')`,
    `pg_catalog.pg_authid
      where rolcanlogin and (rolname = ${MEMBER_GROUP} or rolname ~ ('^' || ${MEMBER_GROUP} || '_[0-9]+$'))`,
  ),
  // With any other `synchronous_commit`, a subscription confirms rows before a standby has flushed them.
  unsafeSubscriptions: jsonArray(
    `${SUBSCRIPTION} order by subname`,
    "pg_catalog.pg_subscription where subenabled and subsynccommit !~* '^(on|true|yes|1|remote_apply)$'",
  ),
};

const SLOTS = "pg_catalog.pg_replication_slots";

const SLOT_FIELDS: JsonFields = {
  slots: jsonArray("slot_name", `${SLOTS} where slot_type = 'physical' and not temporary and wal_status <> 'lost'`),
  consumerPids: jsonArray("active_pid", `${SLOTS} where slot_type = 'logical' and active`),
  idleSlots: jsonArray(
    "slot_name",
    `${SLOTS} where slot_type = 'physical' and not active and (xmin is not null or catalog_xmin is not null)`,
  ),
};

const FAILOVER_SLOT = jsonObject({
  name: "slot_name",
  isSynced: "synced",
  isUsable: "not temporary and invalidation_reason is null and confirmed_flush_lsn is not null",
});

/**
 * From PostgreSQL 19 on, dropping the last logical slot turns logical decoding off at `wal_level = replica`. That stops
 * the slot sync worker, possibly before it has dropped its copy, and keeping the synchronization on cannot remove it.
 */
const IS_ORPHANED_COPY = "synced and invalidation_reason is not distinct from 'wal_level_insufficient'";

/** These need PostgreSQL 17. */
const FAILOVER_SLOT_FIELDS: JsonFields = {
  failoverSlots: jsonArray(
    `${FAILOVER_SLOT} order by slot_name`,
    `${SLOTS} where failover and not (${IS_ORPHANED_COPY})`,
  ),
  slotReaderPids: jsonArray("active_pid", `${SLOTS} where failover and active`),
};

const MEMBER_ROLE = memberRoleSql(MEMBER_GROUP);
/** A session of a member, or of a role that impersonates one. Only a primary can revoke the latter's privilege. */
const IS_REPLICATION_USER = `${MEMBER_ROLE} is not null
  or (not ${IN_RECOVERY} and ${revocableImpersonatorSql(MEMBER_GROUP)})`;

/** Aggregates over `pg_stat_activity`. They are nested in one object, so that the view is scanned only once. */
const ACTIVITY = jsonObject({
  sessions: `pg_catalog.count(*) filter (where ${IS_SESSION} and pid <> pg_catalog.pg_backend_pid()
    and pid <> all (pg_catalog.string_to_array(${AGENT_PIDS}, ',')::int[]))`,
  replicationUsers: `coalesce(pg_catalog.json_agg(distinct coalesce(${MEMBER_ROLE}, usename)) filter (
    where ${IS_REPLICATION_USER}), '[]')`,
  syncWaiters: "pg_catalog.count(*) filter (where wait_event = 'SyncRep')",
  startupPid: "pg_catalog.max(pid) filter (where backend_type = 'startup')",
  slotSyncPid: "pg_catalog.max(pid) filter (where backend_type = 'slotsync worker')",
  isReplayBlocked: `coalesce(pg_catalog.bool_or(backend_type = 'startup' and ${WAITS_FOR_SESSIONS}), false)`,
  startupWaits: `coalesce(pg_catalog.bool_or(backend_type = 'startup'
    and wait_event in ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')), false)`,
});

const COMMON_FIELDS: JsonFields = {
  ...WAL_FIELDS,
  ...REPLICATION_FIELDS,
  ...SLOT_FIELDS,
  activity: `(select ${ACTIVITY} from pg_catalog.pg_stat_activity)`,
  settings: jsonMap(
    "name",
    "pg_catalog.current_setting(name, true)",
    `pg_catalog.unnest(pg_catalog.string_to_array(${SETTING_NAMES}, ',')) as name`,
  ),
  systemId: "(select system_identifier::pg_catalog.text from pg_catalog.pg_control_system())",
  version: "pg_catalog.split_part(pg_catalog.current_setting('server_version'), ' ', 1)",
  loadedAt: "pg_catalog.pg_conf_load_time()::pg_catalog.text",
};

const STATUS = jsonObject(COMMON_FIELDS);
const STATUS_WITH_FAILOVER_SLOTS = jsonObject({ ...FAILOVER_SLOT_FIELDS, ...COMMON_FIELDS });

/**
 * The status query for a major version. Its only column, `view`, is the JSON as text. Its parameters are the PIDs of
 * the agent's own sessions, the names of the settings to read, and the name of the members' group role.
 */
export function observeSql(major: number): string {
  const status = major >= SLOT_SYNC_MAJOR ? STATUS_WITH_FAILOVER_SLOTS : STATUS;
  return `select ${status}::pg_catalog.text as view`;
}

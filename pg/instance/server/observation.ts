/**
 * The status query with which the agent polls its server, and the parsed result. To observe something new, add a key to
 * the query and a field of the same name to {@linkcode ServerObservation}.
 *
 * @module
 */
import { type Lsn, parseLsn } from "../../../base/mod.ts";
import { type FailoverSlot, SLOT_SYNC_MAJOR } from "../../cluster/mod.ts";
import { impersonatesMemberSql, memberRoleSql, revocableImpersonatorSql, usableVerifierSql } from "./member_roles.ts";
import { IS_SESSION, WAITS_FOR_SESSIONS } from "./sessions.ts";

/** One observation of a running server. */
export interface ServerObservation extends SlotObservation {
  /** Whether it is a standby. */
  readonly inRecovery: boolean;
  /** A primary's current timeline, or the newest that a standby is known to have reached. */
  readonly timeline: number;
  /** A standby's flushed receive LSN; may be behind `replayLsn` (T12). */
  readonly receiveLsn: Lsn | null;
  /** A standby's replay LSN. */
  readonly replayLsn: Lsn | null;
  /** A primary's flush LSN. */
  readonly flushLsn: Lsn | null;
  /** A standby's walreceiver; null when there is none. */
  readonly receiver: ReceiverView | null;
  /** Whether the startup process waits for more WAL (R13). */
  readonly startupWaits: boolean;
  /** Whether replay waits for sessions that conflict with it. */
  readonly isReplayBlocked: boolean;
  /** The startup process; null on a primary. */
  readonly startupPid: number | null;
  /** Whether somebody has paused replay. */
  readonly replayPaused: boolean;
  /** The standbys that stream from this server. */
  readonly replication: readonly ReplicationView[];
  /** Maps each replication role that may log in to its password verifier. */
  readonly replicationRoles: ReadonlyMap<string, string>;
  /** The connected replication roles, and other roles that impersonate a member. */
  readonly replicationUsers: readonly string[];
  /** Client sessions other than ours. */
  readonly sessions: number;
  /** Sessions that wait for standbys to confirm. */
  readonly syncWaiters: number;
  /** The enabled subscriptions that confirm rows to their publisher before a standby has them (T40). */
  readonly unsafeSubscriptions: readonly { readonly name: string; readonly database: string }[];
  /** The owned settings as the server has them. */
  readonly settings: ReadonlyMap<string, string>;
  /** Those that differ from what was rendered last; also between a rendering and its reload (R27). */
  readonly drift: readonly Drift[];
  /** Which cluster the data belongs to. */
  readonly systemId: string;
  /** The version that runs, such as `15.18`. A newer one may be installed. */
  readonly version: string;
  /** When it last read its configuration files, by its own clock. */
  readonly loadedAt: string;
}

/** The replication slots of a running server. */
export interface SlotObservation {
  /** Physical slots that can be streamed from. */
  readonly slots: readonly string[];
  /** Those of them that hold back vacuum while nobody streams from them. */
  readonly idleSlots: readonly string[];
  /** Logical slots with `failover = true`; none before PostgreSQL 17. */
  readonly failoverSlots: readonly FailoverSlot[];
  /** The processes that use them. */
  readonly slotReaderPids: readonly number[];
  /** The processes that use any logical slot. */
  readonly consumerPids: readonly number[];
  /** The worker that copies failover slots to this standby; null if none runs. */
  readonly slotSyncPid: number | null;
}

/** The walreceiver of a standby. */
interface ReceiverView {
  readonly pid: number;
  /** Such as `streaming`. */
  readonly status: string;
  /**
   * When the last message arrived, by the server's clock; null before the first. Until then, a walreceiver shows its
   * start as both the send and the receipt time.
   */
  readonly lastMessageAt: string | null;
  /** How long ago that was by the server's clock, which may jump. */
  readonly heardAgoMs: number | null;
  /** The timeline it receives. */
  readonly receivedTli: number;
}

/** A row of pg_stat_replication. */
interface ReplicationView {
  /** Its application_name. */
  readonly name: string;
  /** Such as `streaming`. */
  readonly state: string;
  /** The standby's flush LSN. */
  readonly flushLsn: Lsn | null;
  /** The standby's replay LSN. */
  readonly replayLsn: Lsn | null;
  readonly pid: number;
}

/** An owned setting whose value differs from the rendered one. */
export interface Drift {
  readonly name: string;
  /** What was rendered last. */
  readonly expected: string;
  /** What the server has. */
  readonly actual: string;
}

/** The part of the query that needs PostgreSQL 17. */
const FAILOVER_SLOTS = `
  'failoverSlots', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object('name', slot_name, 'isSynced', synced,
      'isUsable', not temporary and invalidation_reason is null and confirmed_flush_lsn is not null) order by slot_name), '[]')
    from pg_catalog.pg_replication_slots where failover),
  'slotReaderPids', (select coalesce(pg_catalog.json_agg(active_pid), '[]')
    from pg_catalog.pg_replication_slots where failover and active),`;

const NO_FAILOVER_SLOTS = { failoverSlots: [], slotReaderPids: [] };

/**
 * The status query. A single statement gives one point in time and one round trip. Its parameters are the agent's
 * backend PIDs, the names of the settings to read, and the members' group role.
 *
 * A connection that impersonates a member is not trusted, so it is listed as a user and not as a standby.
 */
export const observeSql = (major: number): string => `
select pg_catalog.json_build_object(${major < SLOT_SYNC_MAJOR ? "" : FAILOVER_SLOTS}
  'inRecovery', pg_catalog.pg_is_in_recovery(),
  'timeline', case when pg_catalog.pg_is_in_recovery() then greatest(
      (select timeline_id from pg_catalog.pg_control_checkpoint()),
      (select min_recovery_end_timeline from pg_catalog.pg_control_recovery()),
      (select received_tli from pg_catalog.pg_stat_wal_receiver))
    else ('x' || pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int end,
  'receiveLsn', pg_catalog.pg_last_wal_receive_lsn()::pg_catalog.text,
  'replayLsn', pg_catalog.pg_last_wal_replay_lsn()::pg_catalog.text,
  'flushLsn', case when pg_catalog.pg_is_in_recovery() then null else pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text end,
  'replayPaused', case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_is_wal_replay_paused() else false end,
  'receiver', (select pg_catalog.json_build_object(
      'pid', pid, 'status', status, 'lastMessageAt', nullif(last_msg_receipt_time, last_msg_send_time)::pg_catalog.text,
      'heardAgoMs', 1000 * extract(epoch from pg_catalog.clock_timestamp() - last_msg_receipt_time), 'receivedTli', received_tli)
    from pg_catalog.pg_stat_wal_receiver where pid is not null),
  'replication', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object(
      'name', application_name, 'state', state, 'flushLsn', flush_lsn::pg_catalog.text,
      'replayLsn', replay_lsn::pg_catalog.text, 'pid', pid)), '[]')
    from pg_catalog.pg_stat_replication where not (${impersonatesMemberSql("$3")})),
  'replicationRoles', (select coalesce(pg_catalog.json_object_agg(rolname,
    coalesce(${usableVerifierSql("$3")}, '')), '{}')
    from pg_catalog.pg_authid where rolcanlogin and (rolname = $3 or rolname ~ ('^' || $3 || '_[0-9]+$'))),
  'unsafeSubscriptions', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object('name', subname,
      'database', (select datname from pg_catalog.pg_database where oid = subdbid)) order by subname), '[]')
    from pg_catalog.pg_subscription where subenabled and subsynccommit !~* '^(on|true|yes|1|remote_apply)$'),
  'slots', (select coalesce(pg_catalog.json_agg(slot_name), '[]') from pg_catalog.pg_replication_slots
    where slot_type = 'physical' and not temporary and wal_status <> 'lost'),
  'consumerPids', (select coalesce(pg_catalog.json_agg(active_pid), '[]')
    from pg_catalog.pg_replication_slots where slot_type = 'logical' and active),
  'idleSlots', (select coalesce(pg_catalog.json_agg(slot_name), '[]') from pg_catalog.pg_replication_slots
    where slot_type = 'physical' and not active and (xmin is not null or catalog_xmin is not null)),
  'activity', (select pg_catalog.json_build_object(
      'sessions', pg_catalog.count(*) filter (
        where ${IS_SESSION} and pid <> pg_catalog.pg_backend_pid()
          and pid <> all (pg_catalog.string_to_array($1, ',')::int[])),
      'replicationUsers', coalesce(pg_catalog.json_agg(distinct coalesce(${memberRoleSql("$3")}, usename)) filter (
        where ${memberRoleSql("$3")} is not null
          or (not pg_catalog.pg_is_in_recovery() and ${revocableImpersonatorSql("$3")})), '[]'),
      'syncWaiters', pg_catalog.count(*) filter (where wait_event = 'SyncRep'),
      'startupPid', pg_catalog.max(pid) filter (where backend_type = 'startup'),
      'slotSyncPid', pg_catalog.max(pid) filter (where backend_type = 'slotsync worker'),
      'isReplayBlocked', coalesce(pg_catalog.bool_or(backend_type = 'startup' and ${WAITS_FOR_SESSIONS}), false),
    'startupWaits', coalesce(pg_catalog.bool_or(backend_type = 'startup'
        and wait_event in ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')), false))
    from pg_catalog.pg_stat_activity),
  'settings', (select coalesce(pg_catalog.json_object_agg(name, pg_catalog.current_setting(name, true)), '{}')
    from pg_catalog.unnest(pg_catalog.string_to_array($2, ',')) as name),
  'systemId', (select system_identifier::pg_catalog.text from pg_catalog.pg_control_system()),
  'version', pg_catalog.split_part(pg_catalog.current_setting('server_version'), ' ', 1),
 'loadedAt', pg_catalog.pg_conf_load_time()::pg_catalog.text)::pg_catalog.text as view`;

/** A row as JSON, with LSNs as strings. */
type TextLsns<T> = { readonly [Key in keyof T]: Key extends `${string}Lsn` ? string | null : T[Key] };

/** The result of the status query. `activity` holds more fields of an observation. */
interface RawView extends TextLsns<Omit<ServerObservation, "replication" | "replicationRoles" | "settings">> {
  readonly replication: readonly TextLsns<ReplicationView>[];
  readonly replicationRoles: Readonly<Record<string, string>>;
  readonly settings: Readonly<Record<string, string | null>>;
  readonly activity: object;
}

/** Parses the result of the status query. `rendered` holds the settings that pgraft last wrote. */
export function parseObservation(json: string, rendered: ReadonlyMap<string, string>): ServerObservation {
  const { activity, ...raw }: RawView = JSON.parse(json);

  const settings = new Map<string, string>();
  for (const [name, value] of Object.entries(raw.settings)) {
    if (value !== null) settings.set(name, value);
  }

  // Values are rendered as PostgreSQL shows them, so they can be compared as text (R27).
  const drift: Drift[] = [];
  for (const [name, expected] of rendered) {
    // A promotion without hot standby sets this on the command line, and a primary ignores it.
    if (name === "restore_command" && !raw.inRecovery) continue;
    const actual = settings.get(name) ?? expected;
    if (actual !== expected) drift.push({ name, expected, actual });
  }

  return {
    ...NO_FAILOVER_SLOTS,
    ...raw,
    ...activity,
    replicationRoles: new Map(Object.entries(raw.replicationRoles)),
    receiveLsn: lsnOf(raw.receiveLsn),
    replayLsn: lsnOf(raw.replayLsn),
    flushLsn: lsnOf(raw.flushLsn),
    replication: raw.replication.map((standby) => ({
      ...standby,
      flushLsn: lsnOf(standby.flushLsn),
      replayLsn: lsnOf(standby.replayLsn),
    })),
    settings,
    drift,
  };
}

function lsnOf(text: string | null): Lsn | null {
  return text === null ? null : parseLsn(text);
}

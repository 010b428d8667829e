import { type Lsn, messageOf, parseLsn, pathExists } from "../../../base/mod.ts";
import { type FailoverSlot, SLOT_SYNC_MAJOR } from "../../cluster/mod.ts";
import type { ConfigFiles } from "../config/files.ts";
import type { Connections } from "./connection.ts";
import { LEAST_SETTING_NAMES } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError, isSystemError, lacksTransactionIds } from "../host/errors.ts";
import { withoutPasswords } from "../config/hba.ts";
import { impersonatesMemberSql, memberRoleSql, revocableImpersonatorSql, usableVerifierSql } from "./logins.ts";
import type { Processes } from "./postmaster.ts";
import { CLOCK, helpersAmong, listTitles, settleWithin, type Timeout } from "../host/processes.ts";
import { IS_SESSION, WAITS_FOR_SESSIONS } from "./sessions.ts";
import { OWNED_NAMES } from "../config/settings.ts";
import { segmentOfName } from "../wal/reader.ts";

const FAILOVER_SLOTS = `
  'failoverSlots', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object('name', slot_name, 'isSynced', synced,
      'isUsable', not temporary and invalidation_reason is null and confirmed_flush_lsn is not null) order by slot_name), '[]')
    from pg_catalog.pg_replication_slots where failover),
  'slotReaderPids', (select coalesce(pg_catalog.json_agg(active_pid), '[]')
    from pg_catalog.pg_replication_slots where failover and active),`;
const NO_FAILOVER_SLOTS = { failoverSlots: [], slotReaderPids: [] };

/**
 * One query, for one point in time and one round trip. A connection that impersonates a member is not trusted, so it is
 * listed as a user and not as a standby.
 */
const observeSql = (major: number): string => `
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
/**
 * The probe commits locally, whatever the role's or database's default is. It skips the write on a standby, which would
 * log each error.
 */
const LOCAL_COMMIT = `
select case when not pg_catalog.pg_is_in_recovery()
  then pg_catalog.pg_logical_emit_message(true, 'pgraft', '')::pg_catalog.text end as lsn`;
/** A WAL record for a primary that assigns no transaction IDs. */
export const RECORD_WITHOUT_ID =
  "select pg_catalog.pg_logical_emit_message(false, 'pgraft', '')::pg_catalog.text as lsn";
/** The interval between two writes to each disk of a primary. */
const DISK_PROBE_INTERVAL_MS = 1000;
const DISK_FULL = "53100";
/** A hostssl rule without TLS is harmless: it never matches. */
export const HBA_FAULT = `
  select pg_catalog.format('line %s: %s', line_number, error) as fault from pg_catalog.pg_hba_file_rules
  where error is not null and error not like '%record cannot match because%' limit 1`;
/**
 * A primary that was promoted without hot standby still has the settings of that recovery (R19). They need no restart,
 * because a primary ignores them. An adopted postgresql.conf may set what pgraft's command line overrides at every
 * start.
 */
const PENDING = `
select name from pg_catalog.pg_settings
where pending_restart and name not in ('hot_standby', 'recovery_target_timeline')
  and name not in ('hba_file', 'ident_file', 'listen_addresses', 'port', 'unix_socket_directories', 'cluster_name')
order by name`;

const FAULTS = `
select pg_catalog.format('%s: %s', name, error) as fault from pg_catalog.pg_file_settings
where error is not null and sourcefile like '%pgraft\_parameters.conf'
  and name not in (select name from pg_catalog.pg_settings where pending_restart)`;

const LEAST = `
select name, setting::pg_catalog.float8 as has, pg_catalog.pg_is_in_recovery() as standby from pg_catalog.pg_settings
where name = any(pg_catalog.string_to_array($1, ','))`;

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

/** The status of a running server's configuration. */
interface ConfigurationView {
  /** Settings that differ until a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that this standby can lower only after its primary has (T30). */
  readonly pendingPrimary: readonly string[];
  /** PostgreSQL's errors about rejected settings; null for none. */
  readonly fault: string | null;
}

/** A server's state as read from its files and process titles, without a query. */
export interface OutsideView {
  /** `warm` is a standby with `hot_standby` off. One that is `starting` admits no sessions either, or not yet. */
  readonly state: "starting" | "warm" | "standby" | "primary" | "stopping";
  /** Whether it is past its crash recovery, and past the end of the base backup or rewind that it began from. */
  readonly isInStandbyMode: boolean;
  /** Null without a walreceiver. `flushLsn` is null until it streams. */
  readonly receiver: { readonly pid: number; readonly flushLsn: Lsn | null } | null;
  /** The WAL segment that is being replayed; null for none. */
  readonly replaying: { readonly startLsn: Lsn; readonly endLsn: Lsn } | null;
  /** Whether replay waits for sessions. */
  readonly isReplayBlocked: boolean;
  /** The timeline of the last checkpoint. */
  readonly timeline: number;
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

/** What the write probe found (R9). */
type ProbeResult =
  | { readonly kind: "ok"; readonly lsn: Lsn; readonly tookMs: number; readonly lacksIds?: true }
  | { readonly kind: "alive" | "locked" | "hung" | "refused" | "gone"; readonly why: string };

/** A fault of this machine that keeps PostgreSQL from serving clients, although it is running (R9). */
export interface SystemError {
  readonly reason: "system_error" | "disk_full";
  readonly detail: string;
  /** Set if a restart may fix it, as when the shared memory files were deleted. */
  readonly mayNeedRestart?: true;
}

/** A row as JSON, with LSNs as strings. */
type TextLsns<T> = { readonly [Key in keyof T]: Key extends `${string}Lsn` ? string | null : T[Key] };

/** The result of the status query. `activity` holds more fields of an observation. */
interface RawView extends TextLsns<Omit<ServerObservation, "replication" | "replicationRoles" | "settings">> {
  readonly replication: readonly TextLsns<ReplicationView>[];
  readonly replicationRoles: Readonly<Record<string, string>>;
  readonly settings: Readonly<Record<string, string | null>>;
  readonly activity: object;
}

/** Observes a running server, with or without a query. Its only write is the probe's commit. */
export class Status {
  #disksSyncedAtMs = -Infinity;

  constructor(
    private readonly data: DataDir,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
    private readonly connections: Connections,
  ) {}

  #ask<T>({ timeoutMs }: Timeout, text: string, ...params: string[]): Promise<T[]> {
    return this.connections.run("control", text, params, timeoutMs);
  }

  /** Observes the server with one query. */
  async observe(limit: Timeout): Promise<ServerObservation> {
    const { binaries, replicationUser } = this.data.options;
    const { rendered } = this.files;
    const names = new Set([...OWNED_NAMES, ...rendered.keys()]);
    const [row] = await this.#ask<{ view: string }>(
      limit,
      observeSql(binaries.major),
      this.connections.ownPids().join(","),
      [...names].join(","),
      replicationUser,
    );
    if (!row) throw new InstanceError("query_failed", "PostgreSQL returned no row for the status query: see its log");
    const { activity, ...raw }: RawView = JSON.parse(row.view);
    const settings = new Map(
      Object.entries(raw.settings).flatMap(([name, value]) => value === null ? [] : [[name, value]]),
    );
    return {
      ...NO_FAILOVER_SLOTS,
      ...raw,
      ...activity,
      replicationRoles: new Map(Object.entries(raw.replicationRoles)),
      receiveLsn: lsnOf(raw.receiveLsn),
      replayLsn: lsnOf(raw.replayLsn),
      flushLsn: lsnOf(raw.flushLsn),
      replication: raw.replication.map((each) => ({
        ...each,
        flushLsn: lsnOf(each.flushLsn),
        replayLsn: lsnOf(each.replayLsn),
      })),
      settings,
      // Values are rendered as PostgreSQL shows them, so they can be compared (R27).
      drift: [...rendered].map(([name, expected]) => ({ name, expected, actual: settings.get(name) ?? expected }))
        // A promotion without hot standby has this one on its command line, and a primary does not use it.
        .filter(({ name, actual, expected }) => actual !== expected && (raw.inRecovery || name !== "restore_command")),
    };
  }

  /** Looks at the server's files and processes; null before its start has come far enough (R37). */
  async viewFromOutside(postmaster: number): Promise<OutsideView | null> {
    const status = await this.processes.status(postmaster);
    // PostgreSQL copies the label into pg_control before it renames it, so the label is looked for first.
    const hasLabel = await pathExists(this.data.file("backup_label"));
    const control = await this.data.control();
    if (status === null || !control) return null;
    const { controlState, segmentBytes, timeline, backupStartLsn } = control;
    // A primary may have thousands of processes, and none of these.
    const processes = controlState === "in production" ? [] : listTitles(this.data.path);
    const [receiver] = helpersAmong(processes, "walreceiver");
    const [{ title: replay = "" } = {}] = helpersAmong(processes, "startup");
    const [name] = /\b[0-9A-F]{24}\b/.exec(replay) ?? [];
    const startLsn = name && segmentOfName(name, segmentBytes) * segmentBytes;
    const [, flushed = ""] = /streaming (\S+)$/.exec(receiver?.title ?? "") ?? [];
    const states: Record<string, OutsideView["state"]> = {
      ready: controlState === "in production" ? "primary" : "standby",
      standby: "warm",
      stopping: "stopping",
    };
    return {
      state: states[status] ?? "starting",
      isInStandbyMode: controlState === "in archive recovery" && !hasLabel && backupStartLsn === 0,
      receiver: receiver ? { pid: receiver.pid, flushLsn: parseLsn(flushed) } : null,
      replaying: startLsn ? { startLsn, endLsn: startLsn + segmentBytes } : null,
      isReplayBlocked: replay.endsWith(" waiting"),
      timeline,
    };
  }

  /** Why the agent's own last login was refused, with the cure; null if it was not. */
  get loginRefusal(): string | null {
    return this.connections.loginRefusal;
  }

  /**
   * Looks for a local system error, which the agent's open connections would not show. Timeouts and other login errors,
   * such as too many connections or failed authentication, are not system errors. The login updates `loginRefusal`.
   */
  async findSystemError(limit: Timeout): Promise<SystemError | null> {
    const diskFault = (await settleWithin(limit.timeoutMs, this.data.probeDisks()))?.value;
    if (diskFault) return { reason: "system_error", detail: diskFault };
    if (await this.processes.ping(limit.timeoutMs) === "cannot_fork") {
      return {
        reason: "system_error",
        detail: "The postmaster could not fork a process: raise the process limit, or free memory",
      };
    }
    try {
      await this.connections.session(limit, () => Promise.resolve());
      return null;
    } catch (error) {
      if (!(error instanceof InstanceError)) throw error;
      const detail = `New connections fail. ${error.message}`;
      if (error.sqlState === DISK_FULL) return { reason: "disk_full", detail };
      return isSystemError(error) ? { reason: "system_error", detail, mayNeedRestart: true } : null;
    }
  }

  /** Checks what clients need: a new process, a commit, and every disk (R9). */
  async probe({ timeoutMs }: Timeout): Promise<ProbeResult> {
    const { path } = this.data;
    const [ping, first, isSynced] = await Promise.all([
      this.processes.ping(timeoutMs),
      this.#commit(timeoutMs),
      this.#syncDisks(timeoutMs),
    ]);
    const isRefused = first.kind === "refused" || ping === "refused";
    // After a disk has failed, the PID file can't be read. The agent's observation reports that error.
    if (isRefused && !await this.processes.postmaster().catch(() => null)) {
      return { kind: "gone", why: `No postmaster runs in "${path}"` };
    }
    // Retry once: `endSessions` also terminates connections that are being opened.
    const committed = first.kind === "refused" ? await this.#commit(timeoutMs) : first;
    const limit = `${Math.round(timeoutMs)} ms`;
    if (committed.kind === "hung") return committed;
    if (!isSynced) return { kind: "hung", why: `A disk of "${path}" has not synced a write for ${limit}` };
    if (ping === "silent") {
      return { kind: "hung", why: `The postmaster did not answer a new connection within ${limit}` };
    }
    return committed;
  }

  async #syncDisks(timeoutMs: number): Promise<boolean> {
    if (CLOCK.nowMs() - this.#disksSyncedAtMs < DISK_PROBE_INTERVAL_MS) return true;
    if (!await settleWithin(timeoutMs, this.data.probeDisks())) return false;
    this.#disksSyncedAtMs = CLOCK.nowMs();
    return true;
  }

  async #commit(timeoutMs: number, statement = LOCAL_COMMIT): Promise<ProbeResult> {
    const startedAtMs = CLOCK.nowMs();
    try {
      const [row] = await this.connections.run<{ lsn: string | null }>("probe", statement, [], timeoutMs);
      const lsn = parseLsn(row?.lsn ?? "");
      return lsn === null
        ? { kind: "alive", why: "It is a standby" }
        : { kind: "ok", lsn, tookMs: CLOCK.nowMs() - startedAtMs, ...statement !== LOCAL_COMMIT && { lacksIds: true } };
    } catch (error) {
      const mayDoWithoutId = lacksTransactionIds(error) && statement === LOCAL_COMMIT;
      return mayDoWithoutId ? await this.#commit(timeoutMs, RECORD_WITHOUT_ID) : judge(error);
    }
  }

  /** The first error in the current pg_hba.conf, loaded or not; null for none. */
  async findRulesFault(limit: Timeout): Promise<string | null> {
    const [row] = await this.#ask<{ fault: string }>(limit, HBA_FAULT);
    return row ? withoutPasswords(row.fault) : null;
  }

  /** Which parameters wait for a restart, and which were rejected. */
  async viewConfiguration(limit: Timeout): Promise<ConfigurationView> {
    const pending = await this.#ask<{ name: string }>(limit, PENDING);
    const faults = await this.#ask<{ fault: string }>(limit, FAULTS);
    const { limits } = this.files;
    const rows = await this.#ask<{ name: string; has: number; standby: boolean }>(
      limit,
      LEAST,
      LEAST_SETTING_NAMES.join(","),
    );
    const asked = (await this.data.control())?.leastSettings;
    const byRestart = new Set(pending.map(({ name }) => name));
    if (!await this.data.walDisk.isPlaced()) byRestart.add("wal_dir");
    const byPrimary: string[] = [];
    // A primary lowers a limit at a restart, a standby only once its WAL allows it (T30).
    for (const { name, has, standby } of rows) {
      if (!(has > (limits.get(name) ?? has))) continue;
      if (!standby || has > (asked?.get(name) ?? has)) byRestart.add(name);
      else byPrimary.push(name);
    }
    return {
      pendingRestart: [...byRestart].toSorted(),
      pendingPrimary: byPrimary.toSorted(),
      fault: [...faults.map(({ fault }) => fault), this.files.tlsFault ?? []].flat().join("; ") || null,
    };
  }

  /** The limits that are lower on this standby than on its primary, which pauses replay (T30). */
  async settingsBelowPrimary(limit: Timeout): Promise<string[]> {
    const control = await this.data.control();
    if (!control) return [];
    const rows = await this.#ask<{ name: string; value: string }>(
      limit,
      `select name, pg_catalog.current_setting(name) as value from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as name`,
      LEAST_SETTING_NAMES.join(","),
    );
    return rows.filter(({ name, value }) => (control.leastSettings.get(name) ?? 0) > Number(value)).map(({ name }) =>
      name
    );
  }
}

function lsnOf(text: string | null): Lsn | null {
  return text === null ? null : parseLsn(text);
}
function judge(error: unknown): ProbeResult {
  const why = messageOf(error);
  if (!(error instanceof InstanceError)) return { kind: "alive", why };
  if (error.code === "timeout") return { kind: "hung", why };
  if (error.code === "locked") return { kind: "locked", why };
  // Any error response, such as too many clients, starting up or read-only, shows that PostgreSQL is alive.
  return { kind: error.code === "query_failed" || error.sqlState !== null ? "alive" : "refused", why };
}

import { type Lsn, parseLsn } from "../../base/mod.ts";
import { SLOT_SYNC_MAJOR } from "../cluster/mod.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { impersonatesMemberSql, revocableImpersonatorSql } from "./logins.ts";
import { readPostmasterStatus } from "./postmaster.ts";
import { helpersAmong, listTitles } from "./processes.ts";
import { IS_SESSION, WAITS_FOR_SESSIONS } from "./sessions.ts";
import { OWNED_NAMES } from "./settings.ts";
import type {
  Drift,
  OutsideView,
  ReceiverView,
  ReplicationView,
  ServerObservation,
} from "./types.ts";
import { segmentOfName } from "./wal_reader.ts";

const FAILOVER_SLOTS = `
  'failoverSlots', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object('name', slot_name, 'isSynced', synced,
      'isUsable', not temporary and invalidation_reason is null and confirmed_flush_lsn is not null) order by slot_name), '[]')
    from pg_catalog.pg_replication_slots where failover),
  'slotReaderPids', (select coalesce(pg_catalog.json_agg(active_pid), '[]')
    from pg_catalog.pg_replication_slots where failover and active),`;
const NO_FAILOVER_SLOTS = { failoverSlots: [], slotReaderPids: [] };

/**
 * One query, for one point in time and one round trip. A connection that impersonates a member is not trusted, so it
 * is listed as a user and not as a standby.
 */
const observeSql = (major: number): string => `
select pg_catalog.json_build_object(${
  major < SLOT_SYNC_MAJOR ? "" : FAILOVER_SLOTS
}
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
      'status', status, 'lastMessageAt', last_msg_receipt_time::pg_catalog.text,
      'heardAgoMs', 1000 * extract(epoch from pg_catalog.clock_timestamp() - last_msg_receipt_time), 'receivedTli', received_tli,
      'senderHost', sender_host, 'senderPort', sender_port, 'latestEndLsn', latest_end_lsn::pg_catalog.text)
    from pg_catalog.pg_stat_wal_receiver where pid is not null),
  'replication', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object(
      'name', application_name, 'state', state, 'flushLsn', flush_lsn::pg_catalog.text,
      'replayLsn', replay_lsn::pg_catalog.text, 'pid', pid)), '[]')
    from pg_catalog.pg_stat_replication where not (${
  impersonatesMemberSql("$3")
})),
  'replicationRoles', (select coalesce(pg_catalog.json_object_agg(rolname, coalesce(case when rolreplication then rolpassword end, '')), '{}')
    from pg_catalog.pg_authid where rolcanlogin and (rolname = $3 or rolname ~ ('^' || $3 || '_[0-9]+$'))),
  'unsafeSubscriptions', (select coalesce(pg_catalog.json_agg(pg_catalog.json_build_object('name', subname,
      'database', (select datname from pg_catalog.pg_database where oid = subdbid)) order by subname), '[]')
    from pg_catalog.pg_subscription where subenabled and subsynccommit !~* '^(on|true|yes|1|remote_apply)$'),
  'slots', (select coalesce(pg_catalog.json_agg(slot_name), '[]') from pg_catalog.pg_replication_slots
    where slot_type = 'physical' and not temporary and wal_status <> 'lost'),
  'idleSlots', (select coalesce(pg_catalog.json_agg(slot_name), '[]') from pg_catalog.pg_replication_slots
    where slot_type = 'physical' and not active and (xmin is not null or catalog_xmin is not null)),
  'activity', (select pg_catalog.json_build_object(
      'sessions', pg_catalog.count(*) filter (
        where ${IS_SESSION} and pid <> pg_catalog.pg_backend_pid()
          and pid <> all (pg_catalog.string_to_array($1, ',')::int[])),
      'replicationUsers', coalesce(pg_catalog.json_agg(distinct usename) filter (
        where usename = $3 or usename ~ ('^' || $3 || '_[0-9]+$')
          or (not pg_catalog.pg_is_in_recovery() and ${
  revocableImpersonatorSql("$3")
})), '[]'),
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
  'startedAt', pg_catalog.pg_postmaster_start_time()::pg_catalog.text,
  'loadedAt', pg_catalog.pg_conf_load_time()::pg_catalog.text)::pg_catalog.text as view`;

interface RawReplication
  extends Omit<ReplicationView, "flushLsn" | "replayLsn"> {
  readonly flushLsn: string | null;
  readonly replayLsn: string | null;
}

interface RawReceiver extends Omit<ReceiverView, "latestEndLsn"> {
  readonly latestEndLsn: string | null;
}

interface RawView extends
  Pick<
    ServerObservation,
    | "inRecovery"
    | "timeline"
    | "replayPaused"
    | "systemId"
    | "version"
    | "startedAt"
    | "loadedAt"
    | "idleSlots"
    | "unsafeSubscriptions"
  > {
  readonly receiveLsn: string | null;
  readonly replayLsn: string | null;
  readonly flushLsn: string | null;
  readonly receiver: RawReceiver | null;
  readonly replication: readonly RawReplication[];
  readonly slots: readonly string[];
  readonly replicationRoles: Readonly<Record<string, string>>;
  readonly activity: Pick<
    ServerObservation,
    | "sessions"
    | "replicationUsers"
    | "syncWaiters"
    | "startupWaits"
    | "isReplayBlocked"
    | "startupPid"
    | "slotSyncPid"
  >;
  readonly settings: Readonly<Record<string, string | null>>;
}

function lsnOf(text: string | null): Lsn | null {
  return text === null ? null : parseLsn(text);
}

/** R27: compares as PostgreSQL shows values, which is how they are rendered. */
function driftOf(
  rendered: ReadonlyMap<string, string>,
  found: ReadonlyMap<string, string>,
): Drift[] {
  return [...rendered].flatMap(([name, expected]) => {
    const actual = found.get(name);
    return actual === undefined || actual === expected
      ? []
      : [{ name, expected, actual }];
  });
}

/** Queries the state of the running server. */
export async function observeServer(
  context: InstanceContext,
  options: { readonly timeoutMs: number },
): Promise<ServerObservation> {
  const rendered = context.rendered.settings;
  const names = new Set([...OWNED_NAMES, ...rendered.keys()]);
  const rows = await context.connections.run<{ view: string }>(
    "control",
    observeSql(context.options.binaries.major),
    [
      [...context.connections.ownPids()].join(","),
      [...names].join(","),
      context.options.replicationUser,
    ],
    options.timeoutMs,
  );
  const text = rows[0]?.view;
  if (text === undefined) {
    throw new InstanceError(
      "query_failed",
      "PostgreSQL returned no row for the status query: see its log",
    );
  }
  const { activity, ...raw }: RawView = JSON.parse(text);
  const settings = new Map(
    Object.entries(raw.settings).flatMap(([name, value]): [string, string][] =>
      value === null ? [] : [[name, value]]
    ),
  );
  return {
    ...NO_FAILOVER_SLOTS,
    ...raw,
    ...activity,
    replicationRoles: new Map(Object.entries(raw.replicationRoles)),
    receiveLsn: lsnOf(raw.receiveLsn),
    replayLsn: lsnOf(raw.replayLsn),
    flushLsn: lsnOf(raw.flushLsn),
    receiver: raw.receiver === null
      ? null
      : { ...raw.receiver, latestEndLsn: lsnOf(raw.receiver.latestEndLsn) },
    replication: raw.replication.map((each) => ({
      ...each,
      flushLsn: lsnOf(each.flushLsn),
      replayLsn: lsnOf(each.replayLsn),
    })),
    settings,
    drift: driftOf(rendered, settings),
  };
}

/** Looks at a running server without a query. */
export async function viewFromOutside(
  context: InstanceContext,
  postmaster: number,
): Promise<OutsideView | null> {
  const status = await readPostmasterStatus(context, postmaster);
  const control = await readControl(context.dataDir);
  if (status === null || typeof control === "string") return null;
  const { controlState, segmentBytes, timeline } = control;
  const processes = listTitles(context.dataDir);
  const [receiver] = helpersAmong(processes, "walreceiver");
  const [{ title: replay = "" } = {}] = helpersAmong(processes, "startup");
  const [name] = /\b[0-9A-F]{24}\b/.exec(replay) ?? [];
  const startLsn = name && segmentOfName(name, segmentBytes) * segmentBytes;
  const [, flushed = ""] = /streaming (\S+)$/.exec(receiver?.title ?? "") ?? [];
  const states: Record<string, OutsideView["state"]> = {
    ready: controlState === "in production" ? "primary" : "standby",
    standby: "cold",
    stopping: "stopping",
  };
  return {
    state: states[status] ?? "starting",
    receiver: receiver ? { flushLsn: parseLsn(flushed) } : null,
    replaying: startLsn ? { startLsn, endLsn: startLsn + segmentBytes } : null,
    isReplayBlocked: replay.endsWith(" waiting"),
    timeline,
  };
}

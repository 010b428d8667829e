/**
 * What the agent learns each time that it polls its server. To observe something new, add a key in status_query.ts and
 * a field of the same name to {@linkcode ServerObservation}.
 *
 * Owned settings are the PostgreSQL parameters that pgraft controls. Rendering writes them to the configuration files.
 *
 * @module
 */
import { type Lsn, parseLsn } from "../../../base/mod.ts";
import type { FailoverSlot } from "../../cluster/mod.ts";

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
  /** Maps each replication role that may log in to its password verifier, or to "" if it could not stream. */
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
  /** The owned settings that differ from the rendered values, as after ALTER SYSTEM or before a reload (R27). */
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
  /** Inactive physical slots that hold back vacuum. */
  readonly idleSlots: readonly string[];
  /** Logical slots with `failover = true`; none before PostgreSQL 17. */
  readonly failoverSlots: readonly FailoverSlot[];
  /** The processes that use a failover slot. */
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

/** The values of the keys that the query omits before PostgreSQL 17. */
const NO_FAILOVER_SLOTS = { failoverSlots: [], slotReaderPids: [] };

/** A row as JSON, with LSNs as strings. */
type TextLsns<T> = { readonly [Key in keyof T]: Key extends `${string}Lsn` ? string | null : T[Key] };

/**
 * The result of the status query. Its shape is not validated, so the keys must match those in status_query.ts. The
 * fields that come from `pg_stat_activity` arrive nested in `activity`, and `drift` is computed here, so neither can be
 * read directly from this object.
 */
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
    drift: findDrift(rendered, settings, { inRecovery: raw.inRecovery }),
  };
}

/** Compares the settings as text, which works because pgraft writes each value as PostgreSQL shows it (R27). */
function findDrift(
  rendered: ReadonlyMap<string, string>,
  settings: ReadonlyMap<string, string>,
  { inRecovery }: { readonly inRecovery: boolean },
): Drift[] {
  const drift: Drift[] = [];
  for (const [name, expected] of rendered) {
    // A promotion without hot standby sets this on the command line, and a primary ignores it.
    if (name === "restore_command" && !inRecovery) continue;
    const actual = settings.get(name);
    // A setting that this server does not know has no value to compare.
    if (actual === undefined) continue;
    if (actual !== expected) drift.push({ name, expected, actual });
  }
  return drift;
}

function lsnOf(text: string | null): Lsn | null {
  return text === null ? null : parseLsn(text);
}

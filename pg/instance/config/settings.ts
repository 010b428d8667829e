/**
 * The PostgreSQL settings that pgraft controls, and how they combine with the user's parameters.
 *
 * Users cannot set "owned" settings at all. "Fixed" settings go on the command line of every start, and may take the
 * user's value into account. Defaults apply only where the user has set nothing.
 *
 * The "limits" are five settings, such as `max_connections`, that must be at least as high on a standby as on its
 * primary. pg_control records the primary's values.
 *
 * @module
 */
import { STANDBY_LIMIT_NAMES } from "../host/control_file.ts";
import { tlsSettings } from "./certificates.ts";

/** The minimum number of walsenders and slots for a cluster's standbys and clones. */
const MIN_WAL_SENDERS = 10;
/** pgraft keeps four connections open, and briefly opens others. */
const MIN_RESERVED_CONNECTIONS = 5;

/** The settings that pgraft owns, grouped by reason: they come from its configuration, or its guarantees need them. */
const OWNED: Readonly<Record<string, readonly string[]>> = {
  "the address is configured with listen in [postgresql]": ["listen_addresses", "port"],
  "pgraft manages file and socket locations": [
    "unix_socket_directories",
    "unix_socket_permissions",
    "unix_socket_group",
    "data_directory",
    "config_file",
    "hba_file",
    "ident_file",
    "external_pid_file",
    "cluster_name",
  ],
  "TLS is configured with auto_tls, or tls_cert, tls_key and tls_ca, in [postgresql]": Object.keys(
    tlsSettings({ runDir: "" }),
  ),
  "pgraft manages the replication topology": ["primary_conninfo", "primary_slot_name", "promote_trigger_file"],
  "it determines whether acknowledged commits survive a failover; use synchronous_mode": [
    "synchronous_standby_names",
    "synchronous_commit",
  ],
  "with it disabled, a crash or a rewind can lose data": ["fsync", "full_page_writes", "wal_log_hints"],
  "pgraft manages the server log; use log_destination to add jsonlog, csvlog or syslog": [
    "lc_messages",
    "logging_collector",
    "log_directory",
    "log_filename",
    "log_rotation_age",
    "log_rotation_size",
  ],
  "a crashed primary must not accept writes until the cluster selects it again": ["restart_after_crash"],
  "standby monitoring depends on it": ["hot_standby", "update_process_title"],
  "pgraft sets it while logical slots with failover = true exist": [
    "sync_replication_slots",
    "synchronized_standby_slots",
  ],
  "recovery must reach the end of WAL before a failover": [
    "restore_command",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
  ],
  "promotion must not depend on an external command; use on_role_change": [
    "recovery_end_command",
  ],
  "failure detection depends on it": ["wal_receiver_status_interval", "wal_retrieve_retry_interval"],
};

/** Returns why users cannot set a parameter; null if they can. */
export function ownedReason(name: string): string | null {
  for (const [reason, names] of Object.entries(OWNED)) {
    if (names.includes(name.toLowerCase())) return reason;
  }
  return null;
}

/** The user's parameters, and the minimum limits from pg_control. */
export interface UserParameters {
  readonly parameters: ReadonlyMap<string, string>;
  /** The minimum of each limit, which overrides a lower parameter. Empty to use the parameters as they are. */
  readonly least: ReadonlyMap<string, number>;
  /** PostgreSQL's major version, which determines the defaults. */
  readonly major: number;
}

/** The settings that every start needs, including one outside pgraft and pg_rewind's. */
export function fixedSettings(user: UserParameters): Map<string, string> {
  const settings = requiredSettings(user.parameters);
  for (const [name, minimum] of user.least) {
    const value = settings.get(name) ?? user.parameters.get(name);
    // An unset limit is written only if it exceeds PostgreSQL's default.
    const configured = Number(value ?? defaultLimits(user.major).get(name));
    if (minimum > configured) settings.set(name, String(minimum));
  }
  return settings;
}

/** The configured values of the limits that a standby must at least match. */
export function configuredLimits(parameters: ReadonlyMap<string, string>, major: number): Map<string, number> {
  const required = requiredSettings(parameters);
  return new Map([...defaultLimits(major)].map(([name, defaultValue]) => {
    const value = required.get(name) ?? parameters.get(name) ?? defaultValue;
    return [name, Number(value)];
  }));
}

/** Whether every start has the cluster's value of a parameter on its command line, where ALTER SYSTEM has no effect. */
export function isFixedAtStart(name: string): boolean {
  return STANDBY_LIMIT_NAMES.includes(name) || requiredSettings(new Map()).has(name);
}

/** PostgreSQL's defaults for {@linkcode UserParameters.least}. */
function defaultLimits(major: number): Map<string, number> {
  return new Map([
    ["max_connections", 100],
    ["max_worker_processes", 8],
    ["max_wal_senders", MIN_WAL_SENDERS],
    ["max_prepared_transactions", 0],
    ["max_locks_per_transaction", major < 19 ? 64 : 128],
  ]);
}

/** The value of `log_destination`: the user's destinations plus stderr, which pgraft reads. */
export function logDestination(parameters: ReadonlyMap<string, string>): string {
  const requested = parameters.get("log_destination")?.toLowerCase().match(/\w+/g) ?? [];
  return [...new Set(["stderr", ...requested])].join(",");
}

/** The settings that replication and failover need, regardless of pg_control. */
function requiredSettings(parameters: ReadonlyMap<string, string>): Map<string, string> {
  const atLeast = (name: string, minimum: number): [string, string] => {
    const value = parameters.get(name) ?? "";
    return [name, Number(value) > minimum ? value : String(minimum)];
  };
  return new Map([
    ["wal_level", parameters.get("wal_level")?.toLowerCase() === "logical" ? "logical" : "replica"],
    ["hot_standby", "on"],
    // Process titles are how the agent observes a server that it cannot query.
    ["update_process_title", "on"],
    // pgraft parses PostgreSQL's English messages about its files.
    ["lc_messages", "C"],
    ["logging_collector", /jsonlog|csvlog/.test(logDestination(parameters)) ? "on" : "off"],
    ["wal_log_hints", "on"],
    ["fsync", "on"],
    ["full_page_writes", "on"],
    // Crash recovery exposes commits that no standby has confirmed. After an automatic restart, clients could read rows
    // that a failover then loses (R24).
    ["restart_after_crash", "off"],
    ["recovery_target_timeline", "latest"],
    atLeast("max_wal_senders", MIN_WAL_SENDERS),
    atLeast("max_replication_slots", MIN_WAL_SENDERS),
    atLeast("superuser_reserved_connections", MIN_RESERVED_CONNECTIONS),
  ]);
}

/** Owned settings with a constant value. Each is written as SHOW prints it, so that drift can be detected. */
export const STEADY_SETTINGS: readonly (readonly [string, string])[] = [
  ["restore_command", ""],
  ["recovery_end_command", ""],
  ["synchronous_commit", "on"],
  // A change of `synchronous_standby_names` takes effect at a standby's next reply, by default up to 10 s later (T7).
  ["wal_receiver_status_interval", "1s"],
  // A standby must not wait for the default 5 s before it reconnects (T23).
  ["wal_retrieve_retry_interval", "100ms"],
  ["recovery_min_apply_delay", "0"],
];

/** The settings that pgraft writes to postgresql.auto.conf in every version. */
export const OWNED_NAMES: readonly string[] = [
  "primary_conninfo",
  "primary_slot_name",
  "synchronous_standby_names",
  "hot_standby_feedback",
  "log_destination",
  ...STEADY_SETTINGS.map(([name]) => name),
];

/** Defaults that users may override. */
export const DEFAULT_SETTINGS: readonly (readonly [string, string])[] = Object.entries(defaultSettings());

function defaultSettings(): Record<string, string> {
  const settings: Record<string, string> = {
    // An unfinished login holds a connection slot.
    authentication_timeout: "10s",
    // Otherwise a statement keeps running, and may keep committing, after the router has closed its connection.
    client_connection_check_interval: "1s",
    // pg_rewind needs WAL from the checkpoint before the fork, which a later checkpoint would recycle.
    wal_keep_size: "256MB",
  };

  // After a crash, one syncfs() is faster than an fsync() of each file. Linux before 5.8 does not report its errors.
  const isOldKernel = /^(?:[1-4]|5\.[0-7])\./.test(Deno.osRelease());
  if (!isOldKernel) settings.recovery_init_sync_method = "syncfs";
  return settings;
}

/** The user's parameters without those that pgraft owns. */
export function userSettings(user: UserParameters): Map<string, string> {
  const fixed = fixedSettings(user);
  const entries = [...user.parameters].map(([name, value]): [string, string] => [name.toLowerCase(), value]);
  return new Map(entries.filter(([name]) => ownedReason(name) === null && !fixed.has(name)));
}

import { join } from "node:path";
import type { InstanceOptions, TlsFiles } from "../host/data_dir.ts";

/** Fewer walsenders or slots than this do not serve a cluster and its clones. */
const MIN_WAL_SENDERS = 10;
/** pgraft keeps four connections open, and briefly opens others. */
const MIN_RESERVED_CONNECTIONS = 5;

/** The settings that pgraft owns, grouped by reason: they come from its configuration, or its guarantees need them. */
const OWNED: Readonly<Record<string, readonly string[]>> = {
  "it comes from pgraft's own address for PostgreSQL": ["listen_addresses", "port"],
  "pgraft decides where its files and sockets are": [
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
  "pgraft decides who follows whom": ["primary_conninfo", "primary_slot_name", "promote_trigger_file"],
  "it decides whether an acknowledged commit survives a failover; use synchronous_mode": [
    "synchronous_standby_names",
    "synchronous_commit",
  ],
  "without it a crash or a rejoin can lose data": ["fsync", "full_page_writes", "wal_log_hints"],
  "pgraft keeps the server's log; log_destination adds jsonlog, csvlog or syslog": [
    "lc_messages",
    "logging_collector",
    "log_directory",
    "log_filename",
    "log_rotation_age",
    "log_rotation_size",
  ],
  "a primary that crashed must be granted anew before it opens": ["restart_after_crash"],
  "pgraft needs it as it is to watch standbys": ["hot_standby", "update_process_title"],
  "pgraft sets it while logical slots with failover = true exist": [
    "sync_replication_slots",
    "synchronized_standby_slots",
  ],
  "recovery must reach the end of the log before a failover": [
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
  "a promotion must not depend on a command that a plain server never runs; use on_role_change": [
    "recovery_end_command",
  ],
  "the detection of failures is built on it": ["wal_receiver_status_interval", "wal_retrieve_retry_interval"],
};

/** Says why users cannot set a parameter; null if they can. */
export function ownedReason(name: string): string | null {
  return Object.entries(OWNED).find(([, names]) => names.includes(name.toLowerCase()))?.[0] ?? null;
}

/** The user's parameters, and the minimum limits from pg_control (T30). */
export interface UserParameters {
  readonly parameters: ReadonlyMap<string, string>;
  readonly least: ReadonlyMap<string, number>;
  /** PostgreSQL's major version, which determines the defaults. */
  readonly major: number;
}

/** The settings that every start needs, including one outside pgraft (R25) and pg_rewind's. */
export function fixedSettings(given: UserParameters): Map<string, string> {
  const settings = standingSettings(given.parameters);
  for (const [name, least] of given.least) {
    const value = settings.get(name) ?? given.parameters.get(name);
    // An unset limit is written only if it exceeds PostgreSQL's default.
    const present = Number(value ?? defaultLimits(given.major).get(name));
    if (least > present) settings.set(name, String(least));
  }
  return settings;
}

/** The configured values of the limits that a standby must at least match (T30). */
export function configuredLimits(parameters: ReadonlyMap<string, string>, major: number): Map<string, number> {
  const standing = standingSettings(parameters);
  return new Map([...defaultLimits(major)].map(([name, byDefault]) => {
    const value = standing.get(name) ?? parameters.get(name) ?? byDefault;
    return [name, Number(value)];
  }));
}

/** Whether every start has the cluster's value of a parameter on its command line, where ALTER SYSTEM has no effect. */
export function isFixedAtStart(name: string): boolean {
  return defaultLimits(0).has(name) || standingSettings(new Map()).has(name);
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

/** pgraft reads what PostgreSQL writes to stderr, so the user's destinations come in addition. */
export function logDestination(given: ReadonlyMap<string, string>): string {
  return [...new Set(["stderr", ...given.get("log_destination")?.toLowerCase().match(/\w+/g) ?? []])].join(",");
}

function standingSettings(given: ReadonlyMap<string, string>): Map<string, string> {
  const atLeast = (name: string, least: number): [string, string] => {
    const value = given.get(name) ?? "";
    return [name, Number(value) > least ? value : String(least)];
  };
  return new Map([
    ["wal_level", given.get("wal_level") === "logical" ? "logical" : "replica"],
    ["hot_standby", "on"],
    // R37
    ["update_process_title", "on"],
    // pgraft parses PostgreSQL's English messages about its files.
    ["lc_messages", "C"],
    ["logging_collector", /jsonlog|csvlog/.test(logDestination(given)) ? "on" : "off"],
    ["wal_log_hints", "on"],
    ["fsync", "on"],
    ["full_page_writes", "on"],
    // R24
    ["restart_after_crash", "off"],
    ["recovery_target_timeline", "latest"],
    atLeast("max_wal_senders", MIN_WAL_SENDERS),
    atLeast("max_replication_slots", MIN_WAL_SENDERS),
    atLeast("superuser_reserved_connections", MIN_RESERVED_CONNECTIONS),
  ]);
}

/** Quotes a value for postgresql.conf: quotes and backslashes are doubled. */
export function quoteSetting(value: string): string {
  return `'${value.replaceAll("\\", "\\\\").replaceAll("'", "''")}'`;
}

function quoteConninfo(value: string): string {
  return `'${value.replaceAll(/(['\\])/g, "\\$1")}'`;
}

/** Writes a connection string; passwords come from the password file. */
export function conninfo(parts: Readonly<Record<string, string>>): string {
  return Object.entries(parts).map(([name, value]) => `${name}=${quoteConninfo(value)}`).join(" ");
}

/** Values as PostgreSQL shows them, so that they can be compared. */
export const STEADY_SETTINGS: readonly (readonly [string, string])[] = [
  ["restore_command", ""],
  ["recovery_end_command", ""],
  ["synchronous_commit", "on"],
  // A standby's feedback must not wait for the default 10 s (T7).
  ["wal_receiver_status_interval", "1s"],
  // T23
  ["wal_retrieve_retry_interval", "100ms"],
  ["recovery_min_apply_delay", "0"],
];

/** Every setting that is rendered for every server. */
export const OWNED_NAMES: readonly string[] = [
  "primary_conninfo",
  "primary_slot_name",
  "synchronous_standby_names",
  "wal_receiver_timeout",
  "wal_sender_timeout",
  "hot_standby_feedback",
  "log_destination",
  ...STEADY_SETTINGS.map(([name]) => name),
];

/** PostgreSQL's spellings of a true value. */
export const TRUE_SETTING = /^(?:on|t|tr|tru|true|y|ye|yes|1)$/i;

/** Defaults that users may override. */
export const DEFAULT_SETTINGS: readonly (readonly [string, string])[] = [
  // An unfinished login holds a connection slot.
  ["authentication_timeout", "10s"],
  // Otherwise a statement keeps running, and may keep committing, after the router has closed its connection.
  ["client_connection_check_interval", "1s"],
  // pg_rewind needs WAL from the checkpoint before the fork, which a later checkpoint would recycle.
  ["wal_keep_size", "256MB"],
  // After a crash, one call syncs what would take one for each file. Linux reports its errors from 5.8 on.
  .../^(?:[1-4]|5\.[0-7])\./.test(Deno.osRelease()) ? [] : [["recovery_init_sync_method", "syncfs"] as const],
];

/** The user's parameters without those that pgraft owns. */
export function userSettings(given: UserParameters): Map<string, string> {
  const fixed = fixedSettings(given);
  const entries = [...given.parameters].map(([name, value]): [string, string] => [name.toLowerCase(), value]);
  return new Map(entries.filter(([name]) => ownedReason(name) === null && !fixed.has(name)));
}

/** Writes settings as lines of a configuration file. */
export function formatSettings(settings: ReadonlyMap<string, string>): string {
  return [...settings].map(([name, value]) => `${name} = ${quoteSetting(value)}\n`).join("");
}

/** Returns the parameter that a line of a configuration file sets, in lower case. */
export function parameterNameOf(line: string): string | undefined {
  return /^\s*([\w.]+)/.exec(line)?.[1]?.toLowerCase();
}

/** Keeps the lines of others, drops those that set an owned name, and puts ours last (R27). */
export function mergeAutoConf(former: string, owned: ReadonlyMap<string, string>): string {
  const kept = former.split("\n").filter((line) => {
    if (line.trim() === "" || line === AUTO_CONF_MARK) return false;
    const name = parameterNameOf(line);
    return name === undefined || !owned.has(name);
  });
  return [...kept, AUTO_CONF_MARK, formatSettings(owned)].join("\n");
}

export const AUTO_CONF_MARK = "# Owned by pgraft, which undoes changes:";
/** The paths of the certificate copies. PostgreSQL requires that its user owns the key. */
export function tlsPaths({ runDir }: Pick<InstanceOptions, "runDir">): TlsFiles {
  const directory = join(runDir, "tls");
  return { cert: join(directory, "server.crt"), key: join(directory, "server.key"), ca: join(directory, "ca.crt") };
}

/** The parameters with which PostgreSQL uses those copies. */
export function tlsSettings(options: Pick<InstanceOptions, "runDir">): Record<string, string> {
  const { cert, key, ca } = tlsPaths(options);
  return {
    ssl: "on",
    ssl_cert_file: cert,
    ssl_key_file: key,
    ssl_ca_file: ca,
    ssl_passphrase_command: "",
  };
}

/** PostgreSQL removes WAL only at a checkpoint, so this much must stay free for the WAL until then. */
const MARGIN_BYTES = 2 ** 31;

/**
 * How much WAL slots may keep (R41): half of the available space, and nearly all of it for a standby that commits
 * depend on.
 */
export function retentionBytes(roomBytes: number, neededBytes: number): number {
  const half = roomBytes / 2;
  return neededBytes < half / 2 ? half : Math.max(half, Math.min(0.9 * roomBytes, roomBytes - MARGIN_BYTES));
}

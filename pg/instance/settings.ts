import {
  NO_SLOT_SETTINGS,
  SLOT_SYNC_MAJOR,
  type SlotSettings,
} from "../cluster/mod.ts";
import type { InstanceContext } from "./instance_context.ts";
import { tlsPaths } from "./tls.ts";
import type {
  InstanceOptions,
  ServerFileSettings,
  UpstreamConnection,
} from "./types.ts";

/** The credentials for connections to other members. */
type Login = Pick<InstanceContext, "options" | "passFile" | "login">;

/** Fewer walsenders or slots than this do not serve a cluster and its clones. */
const MIN_WAL_SENDERS = 10;
/** pgraft keeps four connections and opens others for moments. */
const MIN_RESERVED_CONNECTIONS = 5;

/** Settings that pgraft owns, with the reason: they come from its configuration or keep its promises. */
const OWNED_REASONS: ReadonlyMap<string, string> = new Map([
  ...["listen_addresses", "port"].map((name): [string, string] => [
    name,
    "it comes from pgraft's own address for PostgreSQL",
  ]),
  ...[
    "unix_socket_directories",
    "unix_socket_permissions",
    "unix_socket_group",
    "data_directory",
    "config_file",
    "hba_file",
    "ident_file",
    "external_pid_file",
    "cluster_name",
  ].map((
    name,
  ): [string, string] => [
    name,
    "pgraft decides where its files and sockets are",
  ]),
  ...["primary_conninfo", "primary_slot_name", "promote_trigger_file"].map((
    name,
  ): [string, string] => [name, "pgraft decides who follows whom"]),
  ...["synchronous_standby_names", "synchronous_commit"].map((
    name,
  ): [string, string] => [
    name,
    "it decides whether an acknowledged commit survives a failover; use synchronous_mode",
  ]),
  ...["fsync", "full_page_writes", "wal_log_hints"].map((
    name,
  ): [string, string] => [
    name,
    "without it a crash or a rejoin can lose data",
  ]),
  ...["lc_messages", "logging_collector", "log_destination"].map((
    name,
  ): [string, string] => [
    name,
    "pgraft keeps the server's log",
  ]),
  [
    "restart_after_crash",
    "a primary that crashed must be granted anew before it opens",
  ],
  ...["hot_standby", "update_process_title"].map((name): [string, string] => [
    name,
    "pgraft needs it as it is to watch standbys",
  ]),
  ...["sync_replication_slots", "synchronized_standby_slots"].map((
    name,
  ): [string, string] => [
    name,
    "pgraft sets it while logical slots with failover = true exist",
  ]),
  ...[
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
  ].map((
    name,
  ): [string, string] => [
    name,
    "recovery must reach the end of the log before a failover",
  ]),
  ...["wal_receiver_timeout", "wal_sender_timeout"].map((
    name,
  ): [string, string] => [name, "it follows from the cluster's stall_timeout"]),
  ...["wal_receiver_status_interval", "wal_retrieve_retry_interval"].map((
    name,
  ): [string, string] => [name, "the detection of failures is built on it"]),
]);

/**
 * Says why users cannot set a parameter.
 *
 * @param name The parameter, in any case.
 * @returns The reason, or null when it is theirs to set.
 *
 * @example Usage
 * ```ts
 * import { ownedReason } from "./settings.ts";
 *
 * if (ownedReason("work_mem") !== null) throw new Error("It is the users'");
 * if (ownedReason("FSYNC") === null) throw new Error("It is pgraft's");
 * ```
 */
export function ownedReason(name: string): string | null {
  return OWNED_REASONS.get(name.toLowerCase()) ?? null;
}

function atLeast(least: number, given: string | undefined): string {
  const value = Number(given);
  return given !== undefined && value > least ? given : String(least);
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
export function configuredLimits(
  parameters: ReadonlyMap<string, string>,
  major: number,
): Map<string, number> {
  const standing = standingSettings(parameters);
  return new Map([...defaultLimits(major)].map(([name, byDefault]) => {
    const value = standing.get(name) ?? parameters.get(name) ?? byDefault;
    return [name, Number(value)];
  }));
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

function standingSettings(
  given: ReadonlyMap<string, string>,
): Map<string, string> {
  return new Map([
    ["wal_level", given.get("wal_level") === "logical" ? "logical" : "replica"],
    ["hot_standby", "on"],
    // R37
    ["update_process_title", "on"],
    // pgraft parses PostgreSQL's English messages about its files.
    ["lc_messages", "C"],
    ["logging_collector", "off"],
    ["log_destination", "stderr"],
    ["wal_log_hints", "on"],
    ["fsync", "on"],
    ["full_page_writes", "on"],
    // R24
    ["restart_after_crash", "off"],
    ["recovery_target_timeline", "latest"],
    ["max_wal_senders", atLeast(MIN_WAL_SENDERS, given.get("max_wal_senders"))],
    [
      "max_replication_slots",
      atLeast(MIN_WAL_SENDERS, given.get("max_replication_slots")),
    ],
    [
      "superuser_reserved_connections",
      atLeast(
        MIN_RESERVED_CONNECTIONS,
        given.get("superuser_reserved_connections"),
      ),
    ],
  ]);
}

/** The settings that pgraft passes on the command line, where ALTER SYSTEM cannot override them (R27). */
export function commandLineSettings(
  options: InstanceOptions,
  given: UserParameters,
  files: {
    readonly hbaFile: string;
    readonly identFile: string;
    readonly socketDirs: readonly string[];
  },
): Map<string, string> {
  return new Map([
    ...fixedSettings(given),
    ["hba_file", files.hbaFile],
    ["ident_file", files.identFile],
    ["listen_addresses", options.listen.host],
    ["port", String(options.listen.port)],
    [
      "unix_socket_directories",
      files.socketDirs.map((dir) => `"${dir}"`).join(", "),
    ],
    ["cluster_name", options.clusterName],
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
  return Object.entries(parts).map(([name, value]) =>
    `${name}=${quoteConninfo(value)}`
  )
    .join(" ");
}

/** How long a clone or a rewind outlasts a silent network. */
const TOOL_TIMEOUT_MS = 10_000;

/** How this node reaches another PostgreSQL as its replication role. */
export function upstreamConninfo(
  { options, passFile, login }: Login,
  upstream: Omit<UpstreamConnection, "slotName">,
  timeoutMs = TOOL_TIMEOUT_MS,
): Record<string, string> {
  return {
    host: upstream.host,
    port: String(upstream.port),
    user: login.user,
    passfile: passFile,
    application_name: upstream.applicationName,
    connect_timeout: "2",
    keepalives_idle: "2",
    keepalives_interval: "1",
    // On Linux this also limits the unanswered keepalives.
    tcp_user_timeout: String(timeoutMs),
    ...options.tls
      ? {
        sslmode: "verify-full",
        channel_binding: "require",
        sslrootcert: tlsPaths(options).ca,
      }
      : {},
  };
}

/** Values as PostgreSQL shows them, so that they can be compared. */
const STEADY_SETTINGS: readonly (readonly [string, string])[] = [
  ["restore_command", ""],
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
  ...STEADY_SETTINGS.map(([name]) => name),
];

/** R27: the settings that can change while the server runs, last in postgresql.auto.conf. */
export function ownedSettings(
  context: Login & Pick<InstanceContext, "parameters">,
  config: ServerFileSettings,
): Map<string, string> {
  const { upstream, stallTimeoutMs, slots = NO_SLOT_SETTINGS } = config;
  const sendsFeedback = slots.sendsFeedback ||
    TRUE.test(context.parameters.current.get("hot_standby_feedback") ?? "");
  const canSync = context.options.binaries.major >= SLOT_SYNC_MAJOR;
  // Only the worker that copies slots uses it. It is always there, because a change would end the stream.
  const database = canSync ? { dbname: "postgres" } : {};
  return new Map([
    [
      "primary_conninfo",
      upstream === null ? "" : conninfo({
        ...upstreamConninfo(context, upstream, stallTimeoutMs),
        ...database,
      }),
    ],
    ["primary_slot_name", upstream?.slotName ?? ""],
    ["synchronous_standby_names", config.synchronousStandbyNames],
    ["wal_receiver_timeout", showDuration(stallTimeoutMs)],
    // The standby gives up first, so that its report decides (R40).
    ["wal_sender_timeout", showDuration(2 * stallTimeoutMs)],
    ["hot_standby_feedback", sendsFeedback ? "on" : "off"],
    ...STEADY_SETTINGS,
    ...canSync ? slotParameters(slots) : [],
  ]);
}

/** PostgreSQL's spellings of a true value. */
const TRUE = /^(?:on|t|tr|tru|true|y|ye|yes|1)$/i;

/** A duration as PostgreSQL shows it: in the largest unit that divides it. */
function showDuration(ms: number): string {
  const units = [[3_600_000, "h"], [60_000, "min"], [1000, "s"]] as const;
  const [size, unit] = units.find(([size]) => ms % size === 0) ?? [1, "ms"];
  return `${ms / size}${unit}`;
}

function slotParameters(slots: SlotSettings): [string, string][] {
  return [
    ["sync_replication_slots", slots.syncs ? "on" : "off"],
    ["synchronized_standby_slots", slots.standbySlots],
  ];
}

/** Defaults that users may override. */
export const DEFAULT_SETTINGS: readonly (readonly [string, string])[] = [
  // An unfinished login holds a connection slot.
  ["authentication_timeout", "10s"],
  // pg_rewind needs WAL from the checkpoint before the fork, which a later checkpoint would recycle.
  ["wal_keep_size", "256MB"],
];

/** The users' parameters that are theirs to set. */
export function userSettings(given: UserParameters): Map<string, string> {
  const fixed = fixedSettings(given);
  const entries = [...given.parameters].map((
    [name, value],
  ): [string, string] => [
    name.toLowerCase(),
    value,
  ]);
  return new Map(
    entries.filter(([name]) => ownedReason(name) === null && !fixed.has(name)),
  );
}

/** Writes settings as lines of a configuration file. */
export function formatSettings(settings: ReadonlyMap<string, string>): string {
  return [...settings].map(([name, value]) =>
    `${name} = ${quoteSetting(value)}\n`
  ).join("");
}

/** R27: keeps the lines of others, drops those that set an owned name, and puts ours last. */
export function mergeAutoConf(
  former: string,
  owned: ReadonlyMap<string, string>,
): string {
  const kept = former.split("\n").filter((line) => {
    if (line.trim() === "" || line === AUTO_CONF_MARK) return false;
    const name = /^\s*([A-Za-z_][\w.]*)/.exec(line)?.[1]?.toLowerCase();
    return name === undefined || !owned.has(name);
  });
  return [...kept, AUTO_CONF_MARK, formatSettings(owned)].join("\n");
}

const AUTO_CONF_MARK = "# Owned by pgraft, which undoes changes:";

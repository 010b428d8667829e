import { editDistance, maxSuggestionDistance, present } from "../../../base/mod.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import type { SettingDefinition } from "./sections/value_types.ts";

/** The prefix of the environment variables that are read. */
export const VARIABLE_PREFIX = "PGRAFT_";
/** An alias is suggested only if no canonical name is equally close. */
const ALIAS_PENALTY = 0.5;

/** Keys of the programs that pgraft replaces, by the reason why each "has no meaning here". */
const IGNORED_KEYS: Readonly<Record<string, readonly string[]>> = {
  "pgraft uses no shared memory of PostgreSQL": ["postgresql_shmem_key", "postgresql_shmem_size"],
  "the members are those of cluster.members, later those of the Raft log": [
    "cluster_size",
    "cluster.max_nodes",
    "replica_ports",
    "dstore_port",
    "cluster_bind_interface",
    "pgraft.cluster_size",
    "pgraft.enabled",
    "pgraft.enable_auto_cluster_formation",
    "pgraft.initial_cluster_state",
    "pgraft.is_primary",
  ],
  "pgraft is no library in PostgreSQL and has no worker there": [
    "pgraft.worker_enabled",
    "pgraft.worker_interval",
    "pgraft.go_library_path",
  ],
  "batches and queues of the replicated log have bounds of their own": [
    "pgraft.max_batch_delay",
    "pgraft.network_buffer_size",
    "pgraft.max_connections_per_node",
    "pgraft.connection_timeout",
    "connection_pool_size",
    "connection_timeout",
    "query_timeout",
  ],
  "the log is cut by raft.snapshot_distance": [
    "pgraft.max_log_entries",
    "pgraft.compaction_interval",
    "pgraft.compaction_threshold",
    "pgraft.gc_interval",
    "quota_backend_bytes",
    "max_snapshots",
    "max_wals",
    "auto_compaction_retention",
    "auto_compaction_mode",
    "compaction_batch_limit",
  ],
  "failure detection follows cluster.failover_timeout": [
    "monitor_interval_ms",
    "health_check_timeout_ms",
    "health_check_interval",
    "health_check_retries",
    "recovery_timeout_ms",
  ],
  "failover is on; pgraft ctl pause suspends it": [
    "auto_failover_enabled",
    "maintenance_mode_enabled",
    "maintenance_drain_timeout_ms",
    "maintenance_backup_before",
  ],
  "the synchronous standbys follow from the members and cluster.synchronous_mode": [
    "sync_standby_names",
    "num_sync_standbys",
    "sync_timeout_ms",
    "sync_replication_timeout_ms",
    "enforce_sync_standbys",
  ],
  "metrics are served at /metrics of api.listen": [
    "pgraft.metrics_port",
    "prometheus_enabled",
    "prometheus_port",
    "prometheus_path",
    "metrics",
    "metrics_port",
    "metrics_path",
    "listen_metrics_urls",
  ],
  "the HTTP interface is always on, and api.token_file protects it": [
    "http_api_enabled",
    "http_auth_enabled",
    "http_auth_token",
    "auth_enabled",
    "auth_method",
    "token_secret",
    "token_expiry",
    "pgraft.auth_enabled",
    "cors",
    "host_whitelist",
  ],
  "requests have bounds of their own": [
    "http_max_request_size",
    "http_request_timeout",
    "rate_limiting_enabled",
    "rate_limit_requests_per_minute",
    "rate_limit_enabled",
    "rate_limit_requests",
    "rate_limit_window",
  ],
  "api.tls_cert, api.tls_key and api.tls_ca are all that TLS needs": [
    "ssl_enabled",
    "tls_enabled",
    "tls_min_version",
    "cipher_suites",
    "pgraft.tls_enabled",
  ],
  "peers know each other by cluster.secret_file, and with raft.tls_cert by their certificates": [
    "client_cert_file",
    "client_key_file",
    "peer_client_cert_auth",
    "peer_cert_allowed_cn",
    "peer_cert_allowed_hostname",
  ],
  "use postgresql.tls_cert, postgresql.tls_key and postgresql.tls_ca": [
    "ssl_cert_file",
    "ssl_key_file",
    "ssl_ca_file",
    "ssl_mode",
    "require_ssl",
    "verify_ssl",
  ],
  "client authentication belongs in [postgresql.hba]": [
    "kerberos_service",
    "ldap_server",
    "ldap_port",
    "ldap_basedn",
    "ldap_binddn",
    "ldap_bindpasswd",
    "pam_service",
  ],
  "pgraft uses the database postgres, and passwords do not belong into this file": [
    "database_name",
    "database_password",
    "postgresql_password",
    "postgresql.database",
    "postgresql.password",
    "replication_user",
    "db_host",
    "db_name",
    "db_password",
  ],
  "pgraft logs to standard error or to log.file, and leaves rotation to logrotate": [
    "log_to_syslog",
    "log_to_console",
    "log_rotation_*",
    "log_max_size",
    "log_max_files",
    "log_compress",
    "log_outputs",
    "log_package_levels",
    "postgresql_log_dir",
    "audit_log_enabled",
    "audit_log_file",
    "debug_mode",
    "profiling",
  ],
  "pgraft runs in the foreground, and the service manager sets user, directory and limits": [
    "pid_file",
    "daemonize",
    "daemon_user",
    "daemon_group",
    "working_directory",
    "memory_limit_mb",
    "cpu_limit_percent",
  ],
  "backups are not part of a node's configuration": [
    "backup_tool",
    "backup_repository",
    "backup_retention_days",
    "backup_compression",
  ],
  "members are written in one line, cluster.members = 1@host:port, 2@host:port": [
    "node_*_hostname",
    "node_*_port",
    "node_*_role",
  ],
};

/** Settings that no longer exist, with their replacements. */
const REMOVED_SETTINGS: Readonly<Record<string, string>> = {
  "cluster.stall_timeout": "failover_timeout",
  "router.read_after": "the read-write port",
  "pgraft.read_after": "the read-write port",
  "api.trust_loopback": "the local socket or a named token (pgraft ctl token create)",
  "api.read_token_file": "a named token (pgraft ctl token create NAME --right read)",
  "raft.tls_optional": "tls_cert, tls_key and tls_ca on all nodes, and restart them together",
};

/** Every setting, in the order of the file. */
export const KNOWN_SETTINGS: readonly KnownSetting[] = listSettings();

/** The sections with arbitrary keys. */
export const FREE_SECTIONS: readonly FreeSection[] = [
  {
    name: "postgresql.parameters",
    help: "PostgreSQL's own parameters; used at bootstrap only, after which the replicated values apply",
    validate: (key) =>
      /^[A-Za-z_][A-Za-z0-9_$]*(\.[A-Za-z_][A-Za-z0-9_$]*)*$/.test(key)
        ? null
        : "is no parameter's name; allowed: letters, digits, _ and $, with dots between parts",
    aliases: ["replication.wal_level", "replication.max_wal_senders", "replication.max_replication_slots"],
  },
  {
    name: "postgresql.hba",
    help:
      "Rules of pg_hba.conf, in this order, after pgraft's own; the key names are free; they seed the first formation",
    validate: (_key, rule) => whyNoHbaRule(rule),
    aliases: [],
  },
];

/** Every name with its target, settings first. `*` in a name is a wildcard. */
export const ALL_SETTING_NAMES: readonly (readonly [string, NameTarget])[] = [...listTargets()];

const TARGETS: ReadonlyMap<string, NameTarget> = new Map(ALL_SETTING_NAMES);

const HBA_KINDS = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc", "map"];

/** The prefix of a pg_hba rule's name among the settings of the cluster's configuration. */
export const HBA_PREFIX = "hba.";

/** The name under which the order of the pg_hba rules is shown and set. */
export const HBA_ORDER = "hba_order";

/** The name of a section with fixed keys. */
export type SectionName = keyof typeof CONFIG_SECTIONS;

/** A setting with all of its names. */
export interface KnownSetting {
  readonly section: SectionName;
  /** The property name in its section of `NodeConfig`. */
  readonly property: string;
  readonly row: SettingDefinition<unknown>;
  /** `section.key`. */
  readonly name: string;
  /** `--section-key`. */
  readonly flag: string;
  /** `PGRAFT_SECTION_KEY`. */
  readonly variable: string;
}

/** Which part of a value a name sets. */
export type ValuePart = "whole" | "host" | "port";

/** The setting, free entry or ignored key that a name refers to. */
export type NameTarget =
  | {
    readonly kind: "setting";
    readonly setting: KnownSetting;
    readonly part: ValuePart;
    readonly rewrite: (text: string) => string;
  }
  | { readonly kind: "free"; readonly section: FreeSection; readonly key: string }
  | { readonly kind: "removed"; readonly message: string }
  | { readonly kind: "inert"; readonly reason: string };

function listSettings(): KnownSetting[] {
  return (Object.keys(CONFIG_SECTIONS) as SectionName[]).flatMap((section) =>
    Object.entries<SettingDefinition<unknown>>(CONFIG_SECTIONS[section]).map(([property, row]) => {
      const name = `${section}.${row.key}`;
      return { section, property, row, name, flag: flagOf(name), variable: variableOf(name) };
    })
  );
}

function flagOf(name: string): string {
  return `--${name.replaceAll(/[._]/g, "-")}`;
}

function variableOf(name: string): string {
  return VARIABLE_PREFIX + name.replace(/^pgraft\./, "").replaceAll(".", "_").toUpperCase();
}

function* listTargets(): Generator<[string, NameTarget]> {
  for (const setting of KNOWN_SETTINGS) {
    const { aliases = [], parts } = setting.row;
    const whole: NameTarget = { kind: "setting", setting, part: "whole", rewrite: (text) => text };
    for (const alias of [setting.name, ...aliases]) {
      yield typeof alias === "string" ? [alias, whole] : [alias.name, { ...whole, rewrite: alias.rewrite }];
    }
    for (const part of ["host", "port"] as const) {
      for (const name of parts?.[part] ?? []) yield [name, { ...whole, part }];
    }
  }
  for (const section of FREE_SECTIONS) {
    for (const alias of section.aliases) yield [alias, { kind: "free", section, key: keyOfSetting(alias) }];
  }
  for (const [name, replacement] of Object.entries(REMOVED_SETTINGS)) {
    yield [name, { kind: "removed", message: `${name} was removed; use ${replacement} instead` }];
  }
  for (const [reason, names] of Object.entries(IGNORED_KEYS)) {
    for (const name of names) yield [name, { kind: "inert", reason }];
  }
}

const PATTERNS = ALL_SETTING_NAMES.filter(([name]) => name.includes("*")).map(([name, target]) => ({
  pattern: new RegExp(`^${name.replace("*", "[a-z0-9_]+")}$`),
  target,
}));

/** The first name in the list wins, so a setting's name takes precedence over a later alias. */
const VARIABLES: ReadonlyMap<string, string> = new Map(
  [...ALL_SETTING_NAMES].reverse().map(([name]) => [variableOf(name), name]),
);

function lookUpFree(name: string): NameTarget | null {
  for (const section of FREE_SECTIONS) {
    if (!name.startsWith(`${section.name}.`)) continue;
    const key = name.slice(section.name.length + 1);
    // The legacy extension took its settings from postgresql.conf.
    const own = key.startsWith("pgraft.") ? TARGETS.get(key) : undefined;
    return own ?? { kind: "free", section, key };
  }
  return null;
}

/** Resolves a name or alias. */
export function lookUpSettingName(name: string, key: string): NameTarget | null {
  return TARGETS.get(name) ?? lookUpFree(name) ?? TARGETS.get(key) ??
    PATTERNS.find(({ pattern }) => pattern.test(key))?.target ?? null;
}

/** Returns the error for a removed setting, named as in `ctl config set`; null for any other name. */
export function whyRemoved(name: string): string | null {
  const fullName = Object.keys(REMOVED_SETTINGS).find((removed) => keyOfSetting(removed) === name);
  const target = TARGETS.get(fullName ?? name);
  return target?.kind === "removed" ? target.message : null;
}

/** Finds the current or removed setting that a flag stands for. */
export function nameOfFlag(flag: string): string | null {
  const names = [...KNOWN_SETTINGS.map(({ name }) => name), ...Object.keys(REMOVED_SETTINGS)];
  return names.find((name) => flagOf(name) === flag) ?? null;
}

/** Finds the name that an environment variable stands for. */
export function nameOfVariable(variable: string): string | null {
  const known = VARIABLES.get(variable);
  if (known !== undefined) return known;
  for (const { name } of FREE_SECTIONS) {
    const prefix = `${variableOf(name)}_`;
    if (!variable.startsWith(prefix) || variable === prefix) continue;
    return `${name}.${variable.slice(prefix.length).toLowerCase()}`;
  }
  return null;
}

/**
 * Suggests a known name for a mistyped one. The right key in the wrong section matches; the most similar section wins.
 */
export function suggestSettingName(name: string): string | null {
  let best: { words: string; score: number } | null = null;
  const key = keyOfSetting(name);
  for (const [known, target] of ALL_SETTING_NAMES) {
    if (target.kind !== "setting") continue;
    const whole = editDistance(name, known);
    const distance = Math.min(whole, editDistance(key, keyOfSetting(known)));
    if (distance > maxSuggestionDistance(key)) continue;
    const own = target.setting.name;
    const score = distance + whole / 1000 + (known === own ? 0 : ALIAS_PENALTY);
    if (best !== null && best.score <= score) continue;
    best = { words: known === own ? own : `${known} (${own})`, score };
  }
  return best?.words ?? null;
}

/** The part of a name after its section. */
export function keyOfSetting(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1);
}

/** Returns the `section.key` of a row. */
export function settingName(row: SettingDefinition<unknown>): string {
  return present(KNOWN_SETTINGS.find((setting) => setting.row === row), `setting ${row.key}`).name;
}

/** A section with arbitrary keys, and the aliases that map into it. */
export interface FreeSection {
  readonly name: "postgresql.parameters" | "postgresql.hba";
  readonly help: string;
  /** Returns the error for an invalid entry, or null. The text follows the entry's name. */
  readonly validate: (key: string, value: string) => string | null;
  readonly aliases: readonly string[];
}

/** Lists pg_hba rules as settings: each rule, then their order, because the first match decides. */
export function hbaAsSettings<T>(
  rules: readonly { readonly name: string; readonly rule: T }[],
): Record<string, T | string> {
  return {
    ...Object.fromEntries(rules.map(({ name, rule }) => [HBA_PREFIX + name, rule])),
    ...rules.length > 1 && { [HBA_ORDER]: rules.map(({ name }) => name).join(",") },
  };
}

/** Returns why a text is not exactly one pg_hba rule, or null. PostgreSQL checks the rest. */
export function whyNoHbaRule(rule: string): string | null {
  if (/[\0\r\n]|\\$/.test(rule)) return "must be one line, without a backslash at its end";
  // No more than the first word is shown: a rule may hold a password further on.
  const first = rule.split(/\s+/, 1)[0] ?? "";
  if (HBA_KINDS.includes(first)) return null;
  return `begins with ${JSON.stringify(first)}; allowed: ${HBA_KINDS.join(", ")}`;
}

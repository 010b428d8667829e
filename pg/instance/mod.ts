/**
 * One local PostgreSQL server: its binaries, data directory, configuration, processes and connections. This folder
 * provides the mechanisms; pg/policy decides when to use them. Start with instance.ts, which ties the subfolders
 * together.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/instance/clone, pg/instance/config, pg/instance/host, pg/instance/server,
 * pg/instance/wal.
 *
 * @module
 */
export * from "./adoption_checks.ts";
export * from "./bootstrap.ts";
export * from "./checkpoint_match.ts";
export * from "./clone/backup_mode.ts";
export * from "./clone/file_pieces.ts";
export * from "./clone/frames.ts";
export type { FirstCopySource } from "./clone/first_copy.ts";
export * from "./clone/inspect_files.ts";
export * from "./clone/listing.ts";
export * from "./clone/pages.ts";
export * from "./clone/receiver.ts";
export type { RewindOptions } from "./clone/pg_rewind.ts";
export * from "./clone/rejoin.ts";
export * from "./clone/sender.ts";
export * from "./config/auth_checks.ts";
export type { BadLine } from "./config/bad_lines.ts";
export * from "./config/certificates.ts";
export { TLS_DIRECTORY } from "./config/ejected_files.ts";
export * from "./config/files.ts";
export * from "./config/hba.ts";
export * from "./config/node_config_check.ts";
export * from "./config/parameter_checks.ts";
export * from "./config/replication_login.ts";
export * from "./config/settings.ts";
export * from "./config/syntax.ts";
export * from "./config/user_rules.ts";
export * from "./config/wal_retention.ts";
export * from "./eject.ts";
export * from "./eject_checks.ts";
export * from "./host/binaries.ts";
export * from "./host/command_errors.ts";
export * from "./host/control_file.ts";
export * from "./host/crc32c.ts";
export * from "./host/data_dir.ts";
export * from "./host/data_state.ts";
export * from "./host/disk.ts";
export * from "./host/disk_probe.ts";
export * from "./host/environment.ts";
export * from "./host/errors.ts";
export * from "./host/layout.ts";
export * from "./host/options.ts";
export * from "./host/polling.ts";
export * from "./host/processes.ts";
export * from "./host/session_settings.ts";
export * from "./host/sockets.ts";
export * from "./host/subprocess.ts";
export * from "./host/tablespaces.ts";
export * from "./host/unlogged.ts";
export { endOfLifeWarning, NEWEST_MAJOR, OLDEST_MAJOR, syncRaceFixedIn } from "./host/versions.ts";
export * from "./host/wal_disk.ts";
export * from "./initial_content.ts";
export * from "./instance.ts";
export * from "./server/connection.ts";
export * from "./server/guard.ts";
export * from "./server/logins.ts";
export * from "./server/member_roles.ts";
export * from "./server/observation.ts";
export * from "./server/outside_view.ts";
export * from "./server/ping.ts";
export * from "./server/postmaster.ts";
export { requireLsn } from "./server/query_errors.ts";
export { MAX_DEFAULTS_BYTES, OVERSIZED_DEFAULTS, READABLE_DEFAULTS } from "./server/role_defaults.ts";
export * from "./server/server_log.ts";
export * from "./server/sessions.ts";
export * from "./server/slots.ts";
export * from "./server/status.ts";
export * from "./single_user.ts";
export * from "./wal/database_copies.ts";
export * from "./wal/file_names.ts";
export { FILLER_TEXT } from "./wal/history_files.ts";
export * from "./wal/reader.ts";
export * from "./wal/record_layout.ts";
export * from "./wal/wal.ts";

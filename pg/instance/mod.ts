/**
 * One local PostgreSQL: its programs, directory, files, processes and connections. All code that touches a server is
 * here. Who is primary is decided elsewhere.
 *
 * May import: base, pg/cluster, pg/instance/clone, pg/instance/config, pg/instance/host, pg/instance/server,
 * pg/instance/wal.
 *
 * @module
 */
export * from "./adoption_checks.ts";
export * from "./host/binaries.ts";
export * from "./config/checks.ts";
export * from "./config/files.ts";
export * from "./server/connection.ts";
export * from "./host/session_settings.ts";
export * from "./host/control_file.ts";
export * from "./clone/copying.ts";
export * from "./host/data_dir.ts";
export * from "./wal/database_copies.ts";
export * from "./host/disk.ts";
export * from "./eject.ts";
export * from "./host/errors.ts";
export * from "./bootstrap.ts";
export * from "./config/hba.ts";
export * from "./instance.ts";
export * from "./server/logins.ts";
export { PARAMETERS_FILE, TLS_DIRECTORY } from "./config/ejected_files.ts";
export * from "./server/postmaster.ts";
export * from "./host/processes.ts";
export * from "./clone/rejoin.ts";
export * from "./server/sessions.ts";
export * from "./config/settings.ts";
export * from "./server/status.ts";
export * from "./clone/backup_stream.ts";
export * from "./wal/wal.ts";
export * from "./host/wal_disk.ts";
export * from "./wal/reader.ts";

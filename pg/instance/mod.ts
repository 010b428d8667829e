/**
 * One local PostgreSQL: its programs, directory, files, processes and connections. All code that touches a server is
 * here. Who is primary is decided elsewhere.
 *
 * @module
 */
export * from "./adoption_survey.ts";
export * from "./binaries.ts";
export * from "./checks.ts";
export * from "./config_files.ts";
export * from "./connection.ts";
export * from "./session_settings.ts";
export * from "./control_file.ts";
export * from "./copying.ts";
export * from "./data_dir.ts";
export * from "./database_copies.ts";
export * from "./disk.ts";
export * from "./eject.ts";
export * from "./errors.ts";
export * from "./bootstrap.ts";
export * from "./hba.ts";
export * from "./instance.ts";
export * from "./logins.ts";
export { PARAMETERS_FILE, TLS_DIRECTORY } from "./plain_files.ts";
export * from "./postmaster.ts";
export * from "./processes.ts";
export * from "./rejoin.ts";
export * from "./sessions.ts";
export * from "./settings.ts";
export * from "./status.ts";
export * from "./upgrade.ts";
export * from "./wal.ts";
export * from "./wal_disk.ts";
export * from "./wal_reader.ts";

/**
 * PostgreSQL's files on their way to and from an archive: base backups, recovery, and the check of all pages.
 *
 * May import: base, pg/backup/archive, pg/cluster, pg/instance.
 *
 * @module
 */
export * from "./base_backup.ts";
export * from "./export.ts";
export * from "./manifest.ts";
export * from "./pages.ts";
export * from "./recovery.ts";
export * from "./retries.ts";
export * from "./tasks.ts";
export * from "./temporary_server.ts";
export * from "./unpack.ts";
export * from "./wal_files.ts";

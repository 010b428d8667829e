/**
 * One local PostgreSQL: its programs, directory, files, processes and connections. Everything that
 * touches a server stands here; who is primary is decided elsewhere.
 *
 * @module
 */
export * from "./adoption_survey.ts";
export * from "./backup_copy.ts";
export * from "./backup_source.ts";
export * from "./binaries.ts";
export * from "./config_check.ts";
export * from "./connection.ts";
export * from "./control_file.ts";
export * from "./disk.ts";
export * from "./errors.ts";
export * from "./hba.ts";
export * from "./initialize.ts";
export * from "./inspect.ts";
export * from "./instance.ts";
export * from "./instance_context.ts";
export * from "./processes.ts";
export * from "./promote.ts";
export * from "./sessions.ts";
export * from "./settings.ts";
export * from "./timelines.ts";
export * from "./tls.ts";
export * from "./types.ts";
export * from "./upgrade.ts";
export * from "./wal_reader.ts";

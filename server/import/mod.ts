/**
 * Translates the configuration of Patroni, ramd and the old extension into a node's settings.
 *
 * @module
 */
export * from "./imported.ts";
export * from "./patroni.ts";
export * from "./patroni_file.ts";
export * from "./postgres_settings.ts";
export * from "./ram.ts";

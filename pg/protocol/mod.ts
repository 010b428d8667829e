/**
 * PostgreSQL's protocol: its messages, SCRAM, and the rules of pg_hba.conf.
 *
 * May import: base.
 *
 * @module
 */
export * from "./hba.ts";
export * from "./messages.ts";
export * from "./scram.ts";

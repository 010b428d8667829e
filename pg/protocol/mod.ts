/**
 * PostgreSQL's wire protocol: the codes of a client's first message, and the messages of a server.
 *
 * @module
 */
export * from "./hba.ts";
export * from "./messages.ts";

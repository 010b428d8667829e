/**
 * The parts of PostgreSQL's protocol and of the PROXY protocol that the router needs. Pure.
 *
 * @module
 */
export * from "./backend_parser.ts";
export * from "./client_hello.ts";
export * from "./framing.ts";
export * from "./frontend_parser.ts";
export * from "./hidden_state.ts";
export * from "./proxy_header.ts";
export * from "./raw_text.ts";
export * from "./refusal.ts";
export * from "./sql_text.ts";
export * from "./startup.ts";
export * from "./statement_notes.ts";

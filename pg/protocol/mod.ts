/**
 * PostgreSQL's frontend/backend protocol and authentication, without I/O. Start with messages.ts for the wire format.
 * hba.ts parses pg_hba.conf, hba_match.ts evaluates it, and proxied_login.ts decides whether the router may forward a
 * login.
 *
 * May import: base.
 *
 * @module
 */
export * from "./hba.ts";
export * from "./hba_match.ts";
export * from "./messages.ts";
export * from "./proxied_login.ts";
export * from "./scram.ts";

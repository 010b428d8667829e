/**
 * Pure functions that parse pg_hba.conf and check that a login through a proxy does not bypass its rules.
 *
 * @module
 */
export * from "./parse.ts";
export * from "./proxied_login.ts";

/**
 * The SQL extension `pgraft`. It has no C code of its own: each function forwards its call to the local agent, where
 * server/sql handles it. Start with the tables in functions.ts and views.ts, from which script.ts generates the SQL.
 *
 * May import: base.
 *
 * @module
 */
export { BRIDGE_PORTS, bridgePort } from "./bridge_call.ts";
export * from "./definitions.ts";
export * from "./functions.ts";
export * from "./script.ts";
export * from "./shorthand.ts";
export * from "./views.ts";

/**
 * The extension `pgraft`: one table of functions and views, and the scripts and reference that are made from it.
 *
 * May import: base.
 *
 * @module
 */
export * from "./functions.ts";
export * from "./rows.ts";
export * from "./script.ts";
export * from "./views.ts";

/**
 * Compatibility with Patroni and ramd: their HTTP routes, their metric names, and the import of their configuration
 * files. The formats are theirs, so existing clients, dashboards and alerts keep working.
 *
 * Start with `patroni_status.ts` or `ramd_status_routes.ts` for the routes, and with `import.ts` for the files.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/cluster_config, server/ha, server/health, server/members, server/operations,
 * server/platform, server/status.
 *
 * @module
 */

export { formatImported, listImportProblems, mergeImported } from "./import.ts";
export { parsePatroniFile } from "./patroni_file.ts";
export { importPatroni } from "./patroni_import.ts";
export { importRam, parseRamFile } from "./ramd_import.ts";

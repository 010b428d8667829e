/**
 * Searches a database's catalogs for anything that keeps its sessions from moving to another server. Start with
 * database_search.ts.
 *
 * May import: base, pg, server/platform, server/postgres, server/router/data_path.
 *
 * @module
 */

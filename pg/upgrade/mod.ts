/**
 * Runs `pg_upgrade` and transfers its result to the standbys.
 *
 * May import: base, pg/cluster, pg/instance.
 *
 * @module
 */
export * from "./upgrade.ts";

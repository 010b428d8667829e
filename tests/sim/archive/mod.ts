/**
 * The simulator of the archive: the real `pg/backup/archive` between modelled members and a modelled target.
 *
 * @module
 */
export { runArchiveSimulator } from "./main.ts";

/**
 * The simulator of the archive: the real `pg/backup/archive` between modelled members and a modelled target.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * @module
 */
export { runArchiveSimulator } from "./main.ts";

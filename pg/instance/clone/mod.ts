/**
 * Rebuilds a standby's data directory from another server, by a clone or a rewind. Start with rejoin.ts, and then
 * protocol.ts. Backups and major upgrades share listing.ts, pages.ts and file_pieces.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/instance/config, pg/instance/host, pg/instance/server, pg/instance/wal.
 *
 * @module
 */

/**
 * Writes and validates PostgreSQL's configuration. Start with files.ts, which explains what goes into which file, and
 * settings.ts, which lists the settings that pgraft controls.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/instance/host, pg/instance/wal, pg/protocol.
 *
 * @module
 */

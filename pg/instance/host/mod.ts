/**
 * What an instance has on its host: binaries, the data directory, disks and OS processes. Nothing here connects to a
 * server. Start with data_dir.ts, and options.ts for an instance's settings.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster.
 *
 * @module
 */

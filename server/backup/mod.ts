/**
 * Backups on a node, built on the formats and decisions in `pg/backup`. This folder has what its subfolders share: the
 * replicated state, key files and API schemas. Start with `member.ts`, then `archiver/service.ts`.
 *
 * - `storage/`: drivers for directories, S3 and rclone
 * - `repository/`: encoding, encryption and workers on top of a driver
 * - `backlog/`: the WAL that each node retains until it is archived
 * - `archiver/`: the background loops that archive WAL and take backups
 * - `restore/`: restores, temporary instances and exports
 * - `api/`: HTTP routes and metrics
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/ha, server/platform, server/postgres, server/status.
 *
 * @module
 */

/**
 * Access to backup repositories. An object passes through these layers on its way to storage: the worker pool, the
 * archive's folder, compression (`encoding.ts`), authentication and encryption (`envelope.ts`), retries, and a driver
 * from `../storage`.
 *
 * Start with `repository.ts`, which assembles the layers. `monitor.ts` is how a running node obtains its repository.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/backup, server/backup/storage, server/members, server/platform.
 *
 * @module
 */

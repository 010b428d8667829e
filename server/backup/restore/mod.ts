/**
 * The commands that read from a repository, most of which run without a cluster.
 *
 * Start with `restore.ts`, which restores a node, and `find_plan.ts`, which searches the repository for it.
 * `temporary_instance.ts` restores beside a running node, `archive_list.ts` and `archive_export.ts` list and export, and
 * `reach.ts` tells a forced failover how far the archive reaches.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/cluster_config, server/ha, server/members,
 * server/platform, server/postgres.
 *
 * @module
 */

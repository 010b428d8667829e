/**
 * An SQL condition on `pg_stat_replication`: the connection uses a member's name but not that member's role.
 *
 * PostgreSQL identifies synchronous standbys only by `application_name`, ignoring case, and trusts their flush LSN.
 * So any role with REPLICATION could confirm commits that no standby has.
 *
 * @param group The parameter that holds the name of the members' group.
 */
export function impersonatesMemberSql(group: string): string {
  return `application_name ~* '^pgraft_[0-9]+_'
    and usename <> ${group} || '_' || pg_catalog.split_part(application_name, '_', 2)`;
}

/**
 * An SQL condition on `pg_stat_activity`: a non-superuser impersonates a member. A superuser cannot be stopped, and
 * could change the standby list anyway.
 *
 * @param group The parameter that holds the name of the members' group.
 */
export function revocableImpersonatorSql(group: string): string {
  return `backend_type = 'walsender' and ${impersonatesMemberSql(group)}
    and usesysid in (select oid from pg_catalog.pg_roles where not rolsuper)`;
}

/**
 * Selects the routines that a search must examine: the user-defined ones, whose OIDs begin at 16384, except those known
 * to keep no state in a backend.
 *
 * @module
 */

/**
 * Extensions whose functions keep no state in a backend, except settings. For dblink and isn, the stateful calls are
 * searched for. pg_partman passes a name to set_config() through format(), but that name is always search_path.
 */
const STATELESS_EXTENSIONS = `pgraft vector pg_partman pgtap postgis postgis_raster postgis_sfcgal postgis_topology
  postgis_tiger_geocoder address_standardizer adminpack amcheck autoinc bloom btree_gin btree_gist citext cube dblink
  dict_int dict_xsyn earthdistance file_fdw fuzzystrmatch hstore insert_username intagg intarray isn lo ltree
  moddatetime old_snapshot pageinspect pg_buffercache pg_freespacemap pg_logicalinspect pg_prewarm pg_stat_statements
  pg_surgery pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks pgstattuple plpgsql postgres_fdw refint seg
  sslinfo tablefunc tcn tsm_system_rows tsm_system_time unaccent uuid-ossp xml2`.split(/\s+/);

/** A common table expression: the user-defined routines, without temporary ones and those known to be stateless. */
export const ROUTINES = `
routine as not materialized (
  select p.*, nspname || '.' || proname as name, extname, lanname
  from pg_proc as p
    join pg_namespace as n on n.oid = pronamespace
    join pg_language as l on l.oid = prolang
    left join pg_depend on classid = p.tableoid and objid = p.oid and deptype = 'e'
    left join pg_extension as e on e.oid = refobjid
  where p.oid >= 16384 and nspname !~ '^pg_temp_'
    and not (nspname = 'pgraft' and proowner in (select oid from pg_roles where rolsuper))
    and coalesce(extname, '') <> all ('{${STATELESS_EXTENSIONS}}'))`;

/**
 * The parts of the extension's script that protect it against other database users. Its functions are SECURITY DEFINER
 * and owned by a superuser, so a wrong owner or grant would allow privilege escalation.
 *
 * @module
 */

/** Creates missing roles. They belong to the server, not to the extension. */
export const ROLES_SQL = `DO $pgraft$
BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_monitor') THEN
    CREATE ROLE pgraft_monitor NOLOGIN;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_admin') THEN
    CREATE ROLE pgraft_admin NOLOGIN;
  END IF;
  GRANT pgraft_monitor TO pgraft_admin;
END
$pgraft$;`;

/**
 * Refuses to install if a non-superuser owns a pgraft object or can create one. That user could later replace the
 * object with code that runs with the caller's privileges.
 */
export const OWNERSHIP_CHECK_SQL = `DO $pgraft$
DECLARE
  offender record;
BEGIN
  SELECT t.what, coalesce(r.rolname, 'PUBLIC') AS who INTO offender
    FROM (
      SELECT 'The schema pgraft' AS what, n.nspowner AS owner
        FROM pg_catalog.pg_namespace AS n WHERE n.nspname = 'pgraft'
      UNION ALL
      SELECT 'The CREATE privilege on the schema pgraft', a.grantee
        FROM pg_catalog.pg_namespace AS n, pg_catalog.aclexplode(n.nspacl) AS a
        WHERE n.nspname = 'pgraft' AND a.privilege_type = 'CREATE'
      UNION ALL
      SELECT pg_catalog.format('The function %s', p.oid::pg_catalog.regprocedure), p.proowner
        FROM pg_catalog.pg_proc AS p JOIN pg_catalog.pg_namespace AS n ON n.oid = p.pronamespace
        WHERE n.nspname = 'pgraft' OR (n.nspname = 'public' AND p.proname LIKE 'pgraft\\_%')
      UNION ALL
      SELECT pg_catalog.format('The relation %s', c.oid::pg_catalog.regclass), c.relowner
        FROM pg_catalog.pg_class AS c JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
        WHERE n.nspname = 'pgraft' OR (n.nspname = 'public' AND c.relname LIKE 'pgraft\\_%')
    ) AS t LEFT JOIN pg_catalog.pg_roles AS r ON r.oid = t.owner
    -- A grant to PUBLIC has no row in pg_roles, so rolsuper is NULL for it.
    WHERE r.rolsuper IS NOT TRUE
    LIMIT 1;
  IF offender.what IS NOT NULL THEN
    RAISE EXCEPTION '% belongs to %, which is not a superuser. Drop, rename or revoke it, then install pgraft again',
      offender.what, offender.who USING ERRCODE = 'insufficient_privilege';
  END IF;
END
$pgraft$;`;

/**
 * Revokes the privileges that new objects get automatically: those of PUBLIC, and those from `ALTER DEFAULT
 * PRIVILEGES`. Anyone who may call a private function (`pgraft._*`) can act as a superuser. The objects in `public` are
 * useless without the functions in `pgraft`.
 *
 * It must run after all objects are created, and before the intended privileges are granted.
 */
export const REVOKE_DEFAULTS_SQL = `DO $pgraft$
DECLARE
  who text;
BEGIN
  FOR who IN
    SELECT 'PUBLIC'
    UNION
    SELECT pg_catalog.quote_ident(r.rolname)
      FROM pg_catalog.pg_default_acl AS d, pg_catalog.aclexplode(d.defaclacl) AS a, pg_catalog.pg_roles AS r
      WHERE r.oid = a.grantee AND NOT r.rolsuper AND pg_catalog.pg_get_userbyid(d.defaclrole) = current_user
        -- Namespace 0 holds the defaults for all schemas.
        AND d.defaclnamespace IN (0, 'pgraft'::pg_catalog.regnamespace)
  LOOP
    EXECUTE pg_catalog.format('REVOKE ALL ON ALL FUNCTIONS IN SCHEMA pgraft FROM %s', who);
    EXECUTE pg_catalog.format('REVOKE ALL ON ALL TABLES IN SCHEMA pgraft FROM %s', who);
  END LOOP;
END
$pgraft$;`;

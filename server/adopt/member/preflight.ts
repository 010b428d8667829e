/**
 * Reads a running server's configuration and requirements. It uses only SQL, so it works for every kind of source.
 *
 * @module
 */
import * as v from "valibot";
import { librariesOf } from "../../../pg/instance/mod.ts";
import { type AdoptedServerFacts, COLLATION, SLOTS, STRING_LIST, STRING_MAP, TABLESPACES } from "../messages.ts";
import type { ForeignServer } from "./foreign_server.ts";

const OLDEST_MAJOR = 14;
/** The first version with `pg_database_collation_actual_version`. */
const DATABASE_COLLATION_VERSION_MAJOR = 15;
/** A WAL file's name begins with its timeline in hexadecimal. */
const TIMELINE_DIGITS = 8;
/** How many unlogged relations the dry run lists. */
const MAX_UNLOGGED = 10;

const SETTINGS = v.array(v.object({
  name: v.string(),
  value: v.string(),
  boot_val: v.nullable(v.string()),
  source: v.string(),
  pending_restart: v.boolean(),
}));

const SETTINGS_SQL = `select pg_catalog.json_agg(s) from (
  select name, pg_catalog.current_setting(name) as value, boot_val, source, pending_restart
  from pg_catalog.pg_settings
) s`;

const SERVER = v.object({
  system_id: v.string(),
  /** The current WAL file. Null on a standby. */
  wal_file: v.nullable(v.string()),
  platform: v.string(),
  superuser: v.string(),
  parameters: v.nullable(STRING_MAP),
  hba: v.string(),
  ident: v.nullable(v.string()),
  /** The configuration files that were modified after the server last read them. */
  changed: STRING_LIST,
  has_errors: v.boolean(),
  slots: SLOTS,
  senders: v.number(),
  /** The databases that accept connections. An interrupted DROP DATABASE leaves one with a `datconnlimit` of -2. */
  databases: STRING_LIST,
  tablespaces: TABLESPACES,
});

/**
 * Reads the server-wide facts. As the superuser it prefers the bootstrap role (OID 10), which cannot be dropped, to the
 * session's role, which may have been created just for the adoption.
 */
const SERVER_SQL = `select pg_catalog.row_to_json(facts) from (select
  (select system_identifier::pg_catalog.text from pg_catalog.pg_control_system()) as system_id,
  case when not pg_catalog.pg_is_in_recovery()
    then pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn())
  end as wal_file,
  pg_catalog.version() as platform,
  coalesce(
    (select rolname from pg_catalog.pg_roles where oid = 10 and rolsuper and rolcanlogin),
    session_user
  ) as superuser,
  (select pg_catalog.json_object_agg(pg_catalog.lower(name), setting order by seqno)
    from pg_catalog.pg_file_settings where name is not null) as parameters,
  pg_catalog.pg_read_file(pg_catalog.current_setting('hba_file')) as hba,
  pg_catalog.pg_read_file(pg_catalog.current_setting('ident_file'), 0, 1000000, true) as ident,
  array(select path from (select sourcefile from pg_catalog.pg_file_settings
      union values (pg_catalog.current_setting('hba_file')), (pg_catalog.current_setting('ident_file'))) as files (path)
    where (pg_catalog.pg_stat_file(path, true)).modification > pg_catalog.pg_conf_load_time()) as changed,
  exists (select from pg_catalog.pg_file_settings where name is null)
    or exists (select from pg_catalog.pg_hba_file_rules where type is null) as has_errors,
  array(select pg_catalog.json_build_object('name', slot_name, 'isLogical', slot_type = 'logical', 'isActive', active)
    from pg_catalog.pg_replication_slots where not temporary) as slots,
  (select pg_catalog.count(*) from pg_catalog.pg_stat_replication) as senders,
  array(select datname from pg_catalog.pg_database where datallowconn and datconnlimit <> -2) as databases,
  array(
    select pg_catalog.json_build_object(
      'location', pg_catalog.pg_tablespace_location(oid),
      'bytes', pg_catalog.pg_tablespace_size(oid)
    )
    from pg_catalog.pg_tablespace
  ) as tablespaces
) as facts`;

const DATABASE = v.object({ libraries: STRING_LIST, unlogged: STRING_LIST, collations: v.array(COLLATION) });

/** Returns an expression for the version of the default collation of the `pg_database` row `d`. */
function defaultCollationVersionSql(major: number): string {
  if (major >= DATABASE_COLLATION_VERSION_MAJOR) return "pg_catalog.pg_database_collation_actual_version(d.oid)";
  // Use a collation with the same locale instead, whose name may be spelled en_US.utf8 for en_US.UTF-8.
  return `(select pg_catalog.pg_collation_actual_version(oid) from pg_catalog.pg_collation
    where pg_catalog.lower(pg_catalog.replace(collcollate, '-', ''))
      = pg_catalog.lower(pg_catalog.replace(d.datcollate, '-', ''))
    limit 1)`;
}

/**
 * Returns the query for the libc ('c') and ICU ('i') collations that a database uses. It reads the locale columns
 * through JSON, because their names differ between major versions.
 */
function collationsSql(major: number): string {
  // The default collation must have the same version on a replica. LC_COLLATE and LC_CTYPE only have to exist.
  const ofDatabase = `select one.*
    from pg_catalog.pg_database d, pg_catalog.to_jsonb(d) j, lateral (values
      (
        coalesce(j->>'datlocprovider', 'c'),
        coalesce(j->>'datlocale', j->>'daticulocale', j->>'datcollate'),
        coalesce(${defaultCollationVersionSql(major)}, '')
      ),
      ('c', j->>'datcollate', null),
      ('c', j->>'datctype', null)
    ) as one (provider, locale, version)
    where datname = pg_catalog.current_database()`;
  const ofObjects = `select
      collprovider::pg_catalog.text,
      coalesce(j->>'colllocale', j->>'colliculocale', j->>'collcollate'),
      coalesce(pg_catalog.pg_collation_actual_version(c.oid), '')
    from pg_catalog.pg_collation c, pg_catalog.to_jsonb(c) j
    where c.oid in (select refobjid from pg_catalog.pg_depend where refclassid = 'pg_collation'::pg_catalog.regclass)`;
  return `select pg_catalog.to_json(used) from (${ofDatabase} union ${ofObjects}) as used
    where provider in ('c', 'i') and locale not in ('C', 'POSIX')`;
}

/** Returns the query for one database's libraries, unlogged tables and sequences, and collations. */
function databaseSql(major: number): string {
  return `select pg_catalog.json_build_object(
    'libraries', array(select distinct probin from pg_catalog.pg_proc where probin is not null),
    'unlogged', array(
      select pg_catalog.current_database() || '.' || oid::pg_catalog.regclass from pg_catalog.pg_class
      where relpersistence = 'u'
        and relkind in ('r', 'S')
        and relnamespace::pg_catalog.regnamespace::pg_catalog.text <> 'pgraft'
      order by 1 limit ${MAX_UNLOGGED}
    ),
    'collations', array(${collationsSql(major)})
  )`;
}

/** Removes duplicates, comparing by value. */
function distinct<T>(values: readonly T[]): T[] {
  return [...new Map(values.map((value) => [JSON.stringify(value), value])).values()];
}

function listProblems(facts: v.InferOutput<typeof SERVER>): string[] {
  const problems = facts.changed.map((path) =>
    `${path} was modified after the server loaded it, and may differ from the active configuration. ` +
    "Run select pg_reload_conf()"
  );
  if (facts.has_errors) {
    problems.push(
      "The server's configuration files contain errors. Check the views pg_file_settings and pg_hba_file_rules",
    );
  }
  if (!facts.databases.includes("postgres")) {
    problems.push("pgraft requires a database named postgres that accepts connections. Create it first");
  }
  return problems;
}

/** Returns the server's major version. Throws if it is too old, or the session is not a superuser's. */
async function requireSupported(server: ForeignServer): Promise<number> {
  const [versionNumber = "", isSuperuser] = (await server.queryAsClient(
    "select pg_catalog.current_setting('server_version_num'), pg_catalog.current_setting('is_superuser')",
  )).split("|");
  const major = Math.floor(Number(versionNumber) / 10_000);
  if (major < OLDEST_MAJOR) {
    throw new Error(`PostgreSQL ${major} is not supported. Upgrade to version ${OLDEST_MAJOR} or later first`);
  }
  if (isSuperuser !== "on") {
    throw new Error(
      "Adoption requires a superuser connection. If none is available, as on RDS, migrate with logical replication: " +
        "see docs/start/migrate.md",
    );
  }
  return major;
}

/**
 * Reads what an adoption must carry over, and what a replica requires. Changes nothing.
 *
 * @throws {Error} If the server is unreachable or too old, or the role is not a superuser.
 */
export async function inspectServer(server: ForeignServer): Promise<AdoptedServerFacts> {
  const major = await requireSupported(server);
  // pgraft's own session settings would hide the server's.
  const settings = v.parse(SETTINGS, JSON.parse(await server.queryAsClient(SETTINGS_SQL)));
  const facts = v.parse(SERVER, JSON.parse(await server.query(SERVER_SQL)));
  const databases = [];
  for (const dbname of facts.databases) {
    databases.push(v.parse(DATABASE, JSON.parse(await server.queryInDatabase(dbname, major, databaseSql(major)))));
  }

  // These are in no file, so pg_file_settings does not show them.
  const startupSettings = settings.filter(({ source }) =>
    source === "command line" || source === "environment variable"
  );
  const parameters = {
    ...facts.parameters,
    ...Object.fromEntries(startupSettings.map(({ name, value }) => [name.toLowerCase(), value])),
  };
  // Tablespaces inside the data directory have an empty or relative location.
  const isExternal = ({ location }: { location: string }): boolean => location.startsWith("/");
  const internalTablespaces = facts.tablespaces.filter((tablespace) => !isExternal(tablespace));
  return {
    systemId: facts.system_id,
    // A standby has no current WAL file. Only the primary's timeline goes into the plan.
    timeline: facts.wal_file === null ? 0 : parseInt(facts.wal_file.slice(0, TIMELINE_DIGITS), 16),
    isPrimary: facts.wal_file !== null,
    superuser: facts.superuser,
    running: Object.fromEntries(settings.map(({ name, value, boot_val, pending_restart }) => [
      name.toLowerCase(),
      { value, byDefault: boot_val ?? "", isPending: pending_restart },
    ])),
    parameters,
    hba: facts.hba,
    ident: facts.ident ?? "",
    slots: facts.slots,
    senders: facts.senders,
    unlogged: databases.flatMap(({ unlogged }) => unlogged).slice(0, MAX_UNLOGGED),
    requirements: {
      major,
      architecture: / on (\w+)-[\w-]*linux/.exec(facts.platform)?.[1] ?? "a system other than Linux",
      bytes: internalTablespaces.reduce((sum, { bytes }) => sum + bytes, 0),
      libraries: distinct([
        ...databases.flatMap(({ libraries }) => libraries),
        ...Object.values(librariesOf(parameters)).flat(),
      ]),
      collations: distinct(databases.flatMap(({ collations }) => collations)),
      tablespaces: facts.tablespaces.filter(isExternal),
    },
    problems: listProblems(facts),
  };
}

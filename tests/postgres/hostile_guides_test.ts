/**
 * Runs the documentation's commands as a superuser in a database whose owner is hostile. Both are named `shop`,
 * which is the value of `HOSTILE`.
 *
 * The owner has shadowed common functions, operators and types with "traps", and added more to the tables `orders` and
 * `carts`. A trap records each statement that runs it as a superuser, and `takeSprungTraps()` returns that record.
 * `docBlock()` returns a named code block of a page, with the given texts replaced.
 *
 * @module
 */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { quoteShellWord } from "../../base/mod.ts";
import { plainSql } from "../../pg/sql/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import {
  type InstanceKit,
  LIMIT_MS,
  PROGRAMS,
  type TestInstance,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createHostileDatabase, HOSTILE, runAsOwner, takeSprungTraps } from "../kits/postgres/hostile_database.ts";
import { findProgram, needing, runTool } from "../kits/programs.ts";

/**
 * Stands in for `sudo pgraft ctl`, so that a guide's block runs without a node. Like `ctl sql`, it adds no setting to
 * the session, and `ctl sql query` sends all statements as one query.
 */
const FAKE_SUDO = `
sudo() {
  shift 2 # Drops "pgraft ctl".
  case "$*" in
    # database user create NAME
    "database user create "*) psql -qc "create role $4 login" postgres ;;
    # sql query --dbname NAME, with the SQL on stdin or as the last argument
    "sql query --dbname $4 --file -") psql -d "$4" -c "$(cat)" ;;
    "sql query --dbname "*) psql -d "$4" -c "$5" ;;
    # sql -- ARGUMENTS: passes them to psql.
    "sql -- "*) psql "\${@:3}" ;;
    # This runs no SQL in the database.
    health) ;;
    *) echo "No stand-in for ctl $*" >&2; return 1 ;;
  esac
}`;

/** The SQLSTATE of a missing privilege. */
const INSUFFICIENT_PRIVILEGE = "42501";

interface Fixture {
  readonly primary: TestInstance;
  /** Runs a script in which psql connects as the superuser. Rejects if a command fails. */
  shell(script: string): Promise<string>;
}

async function createFixture(kit: InstanceKit): Promise<Fixture> {
  const primary = await kit.primary("a");
  await createHostileDatabase(primary);
  const prelude = `set -e; cd ${quoteShellWord(primary.options.runDir)}
    export PGHOST=${quoteShellWord(primary.instance.data.socketDir)} PGPORT=${primary.port} PGUSER=postgres
    psql() { ${quoteShellWord(findProgram("psql"))} -X "$@"; }
    ${FAKE_SUDO}`;
  return { primary, shell: (script) => runTool(["bash", "-c", `${prelude}\n${script}`]) };
}

/** Defines a test with a server of its own. It is skipped without psql. */
function testGuide(behavior: string, test: (fixture: Fixture) => Promise<void>): void {
  const { name, ignore } = needing(behavior, "psql");
  Deno.test(name, { ignore }, () => withInstances(async (kit) => await test(await createFixture(kit))));
}

/** Creates the role `pgbouncer`, and its SECURITY DEFINER function that returns a user's name and password. */
function setUpPgBouncer({ shell }: Fixture): Promise<string> {
  return shell(docBlock("docs/operate/pooling.md#role", { "--dbname app": `--dbname ${HOSTILE}` }));
}

/** Calls that function as PgBouncer's role, and returns the name that it finds, or null. */
async function lookUp({ shell }: Fixture, user: string): Promise<string | null> {
  const row = await shell(`psql -At -d ${HOSTILE} -c "set session authorization pgbouncer" -q \
    -c "SELECT * FROM pgbouncer.lookup('${user}')"`);
  const [name] = row.split("|");
  return name || null;
}

/** The owner has made every session act as their own role. This undoes it, for commands that need a superuser. */
async function restoreSuperuserSessions({ instance }: TestInstance): Promise<void> {
  await instance.query(`alter database ${HOSTILE} reset role`);
}

testGuide("the hostile database traps a superuser's session that takes no precautions", async ({ primary, shell }) => {
  const statements = [
    // In order: a shadowed function, operator, type and catalog; an overload that wins even after pg_catalog; and the
    // traps on the two tables.
    "select lower('A')",
    "select 1 = 1",
    "select 'a'::text",
    "select from pg_class",
    "set search_path = pg_catalog, public; select unnest('{a}'::text[])",
    "set search_path = pg_catalog; select from public.orders",
    "set search_path = pg_catalog; insert into public.carts values (2)",
  ];

  for (const statement of statements) await shell(`psql -d ${HOSTILE} -c "${statement}"`);

  assertEquals(await takeSprungTraps(primary), statements);
});

testGuide("PgBouncer's function finds a user without springing a trap", async (fixture) => {
  await setUpPgBouncer(fixture);

  const found = await lookUp(fixture, HOSTILE);

  assertEquals(found, HOSTILE);
  assertEquals(await takeSprungTraps(fixture.primary), []);
});

testGuide("the owner cannot drop PgBouncer's schema", async (fixture) => {
  await setUpPgBouncer(fixture);

  await assertRejects(
    () => runAsOwner(fixture.primary, "drop schema pgbouncer cascade"),
    Error,
    INSUFFICIENT_PRIVILEGE,
  );
});

testGuide("the owner cannot drop PgBouncer's function through types that shadow its own", async (fixture) => {
  await setUpPgBouncer(fixture);

  await runAsOwner(fixture.primary, "drop domain public.text, public.name cascade");

  assertEquals(await lookUp(fixture, HOSTILE), HOSTILE);
});

testGuide("PgBouncer's setup fails if the owner has already created its schema", async (fixture) => {
  await runAsOwner(fixture.primary, "create schema pgbouncer");

  await assertRejects(() => setUpPgBouncer(fixture), Error, "already exists");
});

testGuide("PgBouncer's function finds no privileged role, nor any member of one", async (fixture) => {
  await setUpPgBouncer(fixture);
  await fixture.primary.instance.query(`
    create role deputy login noinherit in role postgres;
    create role indirect login in role deputy;
    create role cdc login replication;
    create role cdc_member login in role cdc;
    create role operator login in role pg_execute_server_program`);

  for (const role of ["postgres", "deputy", "indirect", "cdc", "cdc_member", "operator"]) {
    assertEquals(await lookUp(fixture, role), null);
  }
});

testGuide("PgBouncer's function finds no role of pgraft", async (fixture) => {
  await setUpPgBouncer(fixture);
  // The role has no privileges. Only its name marks it as pgraft's.
  await fixture.primary.instance.query("create role pgraft_login_check login");

  assertEquals(await lookUp(fixture, "pgraft_login_check"), null);
});

testGuide("PgBouncer's function finds a member of the harmless role pg_monitor", async (fixture) => {
  await setUpPgBouncer(fixture);
  await fixture.primary.instance.query("create role monitor login in role pg_monitor");

  assertEquals(await lookUp(fixture, "monitor"), "monitor");
});

testGuide("PgBouncer's function finds a role with CREATEROLE only on PostgreSQL 16 and later", async (fixture) => {
  await setUpPgBouncer(fixture);
  await fixture.primary.instance.query("create role administrator login createrole");

  const found = await lookUp(fixture, "administrator");

  // Before that, CREATEROLE lets a role join pg_execute_server_program.
  assertEquals(found, PROGRAMS.major >= 16 ? "administrator" : null);
});

testGuide("the migration guide's administrative commands spring no trap", async ({ primary, shell }) => {
  const blocks = [
    // Defines psql functions for the source and the target. Here, both are the hostile database.
    docBlock("docs/start/migrate.md#shell", { "host=shop.example.com port=5432 sslmode=require ": "" }),
    // Lists what logical replication cannot copy, such as unlogged tables.
    docBlock("docs/start/migrate.md#rds-check"),
    // Shows the replication lag.
    docBlock("docs/start/migrate.md#progress"),
    // Runs ANALYZE on every table.
    docBlock("docs/start/migrate.md#analyze"),
    // Copies the values of the sequences.
    docBlock("docs/start/migrate.md#sequences"),
    // Makes the source read-only, and terminates its sessions.
    docBlock("docs/start/migrate.md#rds-stop"),
  ];

  const output = await shell(blocks.join(""));

  // The owner's table `carts` is unlogged, so this shows that the check has run in the hostile database.
  assertStringIncludes(output, "unlogged: public.carts");
  assertEquals(await takeSprungTraps(primary), []);
});

// plainSql() is the script that installs pgraft's SQL functions without an extension.
testGuide("installing pgraft's functions through psql springs no trap", async ({ primary, shell }) => {
  await restoreSuperuserSessions(primary);
  await Deno.writeTextFile(join(primary.options.runDir, "functions.sql"), plainSql());

  await shell(`psql -v ON_ERROR_STOP=1 -1 -d ${HOSTILE} < functions.sql`);

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("removing pgraft's functions springs no trap", async ({ primary, shell }) => {
  await primary.instance.connections.session({ timeoutMs: LIMIT_MS, database: HOSTILE }, (run) => run(plainSql()));
  // This SQL drops the schema pgraft, and the functions' namesakes in the schema public.
  const dropFunctions = docBlock("docs/runbooks/uninstall.md#drop-functions");

  await shell(`psql -v ON_ERROR_STOP=1 -d ${HOSTILE} <<'SQL'\n${dropFunctions}SQL`);

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("updating an extension springs no trap", async ({ primary, shell }) => {
  await restoreSuperuserSessions(primary);
  await shell(`psql -d ${HOSTILE} -c "create extension pg_trgm version '1.3'"`);

  // Runs ALTER EXTENSION pg_trgm UPDATE.
  await shell(docBlock("docs/operate/extensions.md#update", { "--dbname app": `--dbname ${HOSTILE}` }));

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("copying a table back from a restore springs no trap", async ({ primary, shell }) => {
  // Pipes the superuser's pg_dump of `orders` into the owner's psql. Here, both use the same server. The table still
  // exists there, so only the statements for its rows have an effect.
  const copyBack = docBlock("docs/runbooks/point-in-time-recovery.md#copy-back", {
    "sudo pg_dump -h /var/lib/pgraft/run -p 3": quoteShellWord(findProgram("pg_dump")),
    "-h db1 -p 7432 -U app": `-c "set session authorization ${HOSTILE}" -f -`,
  });

  await shell(copyBack);

  assertEquals(await takeSprungTraps(primary), []);
});

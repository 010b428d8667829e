/**
 * Runs the documentation's commands as a superuser in a database whose owner is hostile. The owner has shadowed common
 * functions, operators and types with "traps", which record each statement that runs them with a superuser's
 * privileges. `takeSprungTraps()` returns those statements, and `docBlock()` returns a named code block of a page.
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
const CTL = `
sudo() {
  shift 2
  case "$*" in
    "database user create "*) psql -qc "create role $4 login" postgres ;;
    "sql query --dbname $4 --file -") psql -d "$4" -c "$(cat)" ;;
    "sql query --dbname "*) psql -d "$4" -c "$5" ;;
    "sql -- "*) psql "\${@:3}" ;;
    health) ;;
    *) echo "No stand-in for ctl $*" >&2; return 1 ;;
  esac
}`;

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
    ${CTL}`;
  return { primary, shell: (script) => runTool(["bash", "-c", `${prelude}\n${script}`]) };
}

function testGuide(behavior: string, test: (fixture: Fixture) => Promise<void>): void {
  const { name, ignore } = needing(behavior, "psql");
  Deno.test(name, { ignore }, () => withInstances(async (kit) => await test(await createFixture(kit))));
}

function setUpPgBouncer({ shell }: Fixture): Promise<string> {
  return shell(docBlock("docs/operate/pooling.md#role", { "--dbname app": `--dbname ${HOSTILE}` }));
}

/** Runs PgBouncer's query as its role, and returns the name that it finds. */
async function lookUp({ shell }: Fixture, user: string): Promise<string> {
  const row = await shell(`psql -At -d ${HOSTILE} -c "set session authorization pgbouncer" -q \
    -c "SELECT * FROM pgbouncer.lookup('${user}')"`);
  return row.split("|")[0]?.trim() ?? "";
}

testGuide("the hostile database traps a superuser's session that takes no precautions", async ({ primary, shell }) => {
  const statements = [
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

testGuide("PgBouncer's function runs none of the owner's code, and the owner cannot replace it", async (scene) => {
  await setUpPgBouncer(scene);

  const found = await lookUp(scene, HOSTILE);

  assertEquals(await takeSprungTraps(scene.primary), []);
  assertEquals(found, HOSTILE);
  await assertRejects(() => runAsOwner(scene.primary, "drop schema pgbouncer cascade"), Error, "42501");
  await runAsOwner(scene.primary, "drop domain public.text, public.name cascade");
  assertEquals(await lookUp(scene, HOSTILE), HOSTILE);
});

testGuide("PgBouncer's setup fails if the owner has already created its schema", async (scene) => {
  await runAsOwner(scene.primary, "create schema pgbouncer");

  await assertRejects(() => setUpPgBouncer(scene), Error, "already exists");
});

testGuide("PgBouncer's function finds no privileged role, no member of one, and no role of pgraft", async (scene) => {
  await setUpPgBouncer(scene);
  await scene.primary.instance.query(`
    create role deputy login noinherit in role postgres;
    create role indirect login in role deputy;
    create role cdc login replication;
    create role cdc_member login in role cdc;
    create role operator login in role pg_execute_server_program;
    create role administrator login createrole;
    create role pgraft_login_check login;
    create role monitor login in role pg_monitor`);
  const privileged = ["postgres", "deputy", "indirect", "cdc", "cdc_member", "operator"];
  const roles = [...privileged, "pgraft_login_check", "administrator", "monitor"];
  // Before version 16, CREATEROLE lets a role join pg_execute_server_program.
  const harmlessAdministrators = PROGRAMS.major >= 16 ? ["administrator"] : [];

  const found = await Promise.all(roles.map((role) => lookUp(scene, role)));

  assertEquals(found.filter((name) => name !== ""), [...harmlessAdministrators, "monitor"]);
});

/** The migration guide's shell functions, with the hostile database as both the source and the target. */
function migrationShell(): string {
  return docBlock("docs/start/migrate.md#shell", { "host=shop.example.com port=5432 sslmode=require ": "" });
}

testGuide(
  "the migration guide's checks and its copy of sequences run none of the owner's code",
  async ({ primary, shell }) => {
    const blocks = [
      docBlock("docs/start/migrate.md#rds-check"),
      docBlock("docs/start/migrate.md#progress"),
      docBlock("docs/start/migrate.md#analyze"),
      docBlock("docs/start/migrate.md#sequences"),
      docBlock("docs/start/migrate.md#rds-stop"),
    ];

    const output = await shell(migrationShell() + blocks.join(""));

    assertEquals(await takeSprungTraps(primary), []);
    assertStringIncludes(output, "unlogged: public.carts");
  },
);

testGuide("removing pgraft's plain SQL functions runs none of the owner's code", async ({ primary, shell }) => {
  await primary.instance.connections.session({ timeoutMs: LIMIT_MS, database: HOSTILE }, (run) => run(plainSql()));

  await shell(
    `psql -v ON_ERROR_STOP=1 -d ${HOSTILE} <<'SQL'\n${docBlock("docs/runbooks/uninstall.md#drop-functions")}SQL`,
  );

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("installing pgraft's functions through psql runs none of the owner's code", async ({ primary, shell }) => {
  await primary.instance.query(`alter database ${HOSTILE} reset role`);
  await Deno.writeTextFile(join(primary.options.runDir, "functions.sql"), plainSql());

  await shell(`psql -v ON_ERROR_STOP=1 -1 -d ${HOSTILE} < functions.sql`);

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("updating an extension runs none of the owner's code", async ({ primary, shell }) => {
  await primary.instance.query(`alter database ${HOSTILE} reset role`);
  await shell(`psql -d ${HOSTILE} -c "create extension pg_trgm version '1.3'"`);

  await shell(docBlock("docs/operate/extensions.md#update", { "--dbname app": `--dbname ${HOSTILE}` }));

  assertEquals(await takeSprungTraps(primary), []);
});

testGuide("copying a table back from a restore runs none of the owner's code as a superuser", async (scene) => {
  const { primary, shell } = scene;
  const copyBack = docBlock("docs/runbooks/point-in-time-recovery.md#copy-back", {
    "sudo pg_dump -h /var/lib/pgraft/run -p 3": quoteShellWord(findProgram("pg_dump")),
    // The table still exists, so only the statements for its rows have an effect.
    "-h db1 -p 7432 -U app": `-c "set session authorization ${HOSTILE}" -f -`,
  });

  await shell(copyBack);

  assertEquals(await takeSprungTraps(primary), []);
});

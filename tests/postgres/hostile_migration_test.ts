/**
 * Runs the migration guide's commands on a database whose owner is hostile. The owner has planted "traps", which record
 * each statement that runs them with a superuser's privileges. `takeSprungTraps()` returns those statements, and
 * `docBlock()` returns a named code block of a page.
 *
 * @module
 */
import { assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
import { quoteShellWord } from "../../base/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import {
  type InstanceKit,
  PROGRAMS,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createHostileDatabase, HOSTILE, runAsOwner, takeSprungTraps } from "../kits/postgres/hostile_database.ts";
import { needing, runTool } from "../kits/programs.ts";

/** The first version in which a subscription applies rows as the table's owner. */
const APPLIES_AS_OWNER_MAJOR = 16;

interface Fixture {
  readonly source: TestInstance;
  readonly target: TestInstance;
  /** Runs a script after the guide's shell functions. Rejects if a command fails. */
  shell(script: string): Promise<string>;
}

async function startOpenServer(kit: InstanceKit, name: string): Promise<TestInstance> {
  const server = await kit.primary(name, {
    parameters: new Map([["wal_level", "logical"]]),
    hbaRules: [{ name: "all", rule: "host all all 127.0.0.1/32 trust" }],
  });
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  await server.instance.query("select pg_reload_conf()");
  return server;
}

/** A source with the hostile database, and a target with an empty one. The target stands in for the new cluster. */
async function createFixture(kit: InstanceKit): Promise<Fixture> {
  const source = await startOpenServer(kit, "source");
  const target = await startOpenServer(kit, "target");
  await createHostileDatabase(source);
  const prelude = `set -e; cd ${quoteShellWord(target.options.runDir)}; PATH=${quoteShellWord(PROGRAMS.dir)}:$PATH
    sudo() {
      shift 2
      case "$*" in
        "database user create "*) psql -Xq "$TARGET user=postgres" -c "create role $4 login"; echo secret ;;
        "database create "*) psql -Xq "$TARGET user=postgres" -c "create database $3 owner $5" ;;
        "dsn "*) echo "$TARGET user=$3 dbname=$5" ;;
        "sql -- "*) PGHOST=127.0.0.1 PGPORT=${target.port} PGUSER=postgres psql "\${@:3}" ;;
        *) echo "No stand-in for ctl $*" >&2; return 1 ;;
      esac
    }
    TARGET='host=127.0.0.1 port=${target.port}'
    ${
    docBlock("docs/start/migrate.md#shell", {
      "shop.example.com port=5432 sslmode=require": `127.0.0.1 port=${source.port}`,
    })
  }`;
  const shell = (script: string) => runTool(["bash", "-c", `${prelude}\n${script}`]);
  await waitUntil("both servers accept clients", async () => {
    return await shell(`old -c 'select' && psql -X "$TARGET user=postgres" -c select && echo open || true`)
      .then((output) => output.endsWith("open"));
  });
  return { source, target, shell };
}

function testMigration(behavior: string, test: (fixture: Fixture) => Promise<void>): void {
  const { name, ignore } = needing(behavior, "psql");
  Deno.test(name, { ignore }, () => withInstances(async (kit) => await test(await createFixture(kit))));
}

/** Creates the role and the database as usual, and loads the schema as the owner. */
function loadSchemaAsOwner(): string {
  // The block's first two lines create the role and the database.
  const creation = docBlock("docs/start/migrate.md#schema").split("\n").slice(0, 2);
  return [...creation, docBlock("docs/start/migrate.md#owner-schema")].join("\n");
}

/** Subscribes, and waits until the tables are copied and one later row is applied. */
async function replicate({ source, shell }: Fixture): Promise<void> {
  // As a superuser, the source's side of the subscription would spring any trap that it reaches.
  await shell(
    docBlock("docs/start/migrate.md#subscribe", { "grant rds_replication to mover": "alter role mover superuser" }),
  );
  await shell(docBlock("docs/start/migrate.md#drain"));
  await runAsOwner(source, "insert into public.orders default values", "insert into public.events values (2)");
  await shell(docBlock("docs/start/migrate.md#drain"));
}

testMigration("a superuser who loads the schema and compares the rows runs the owner's code", async (fixture) => {
  const { source, target, shell } = fixture;

  await shell(docBlock("docs/start/migrate.md#schema"));
  const whileLoading = await takeSprungTraps(target);
  await shell(docBlock("docs/start/migrate.md#compare", { "diff old.txt new.txt": "true" }));

  assertNotEquals(whileLoading, []);
  assertNotEquals(await takeSprungTraps(source), []);
});

testMigration("the steps for an untrusted owner run none of their code as a superuser", async (fixture) => {
  const { source, target, shell } = fixture;
  // The comparison without its last step on the source, and the two lines that define the owner's shell functions.
  const compareSql = docBlock("docs/start/migrate.md#compare").replace(/^old < .*\n/m, "");
  const ownerShell = docBlock("docs/start/migrate.md#owner-schema").split("\n").slice(0, 2).join("\n");

  await shell(loadSchemaAsOwner());
  const whileLoading = await takeSprungTraps(target);
  await replicate(fixture);
  const whileApplying = await takeSprungTraps(target);
  await source.instance.query(`alter role ${HOSTILE} nologin`);
  await shell(docBlock("docs/start/migrate.md#rds-stop"));
  const output = await shell([ownerShell, compareSql, docBlock("docs/start/migrate.md#owner-compare")].join("\n"));

  assertEquals(whileLoading, []);
  assertEquals(whileApplying.length === 0, PROGRAMS.major >= APPLIES_AS_OWNER_MAJOR);
  assertEquals([...await takeSprungTraps(source), ...await takeSprungTraps(target)], []);
  assertStringIncludes(output, "The rows are the same");
});

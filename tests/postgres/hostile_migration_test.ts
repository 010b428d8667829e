/**
 * Follows the guide to a migration by logical replication, for a database whose owner is hostile.
 *
 * The database and its owner are both named `shop`. The owner's functions, triggers and constraints are "traps": they
 * record each statement that runs them as a superuser, and `takeSprungTraps()` returns and clears that record. Each
 * test has a source server with this database, and an empty target server. `docBlock()` returns a named shell block of
 * the guide, with the given texts replaced.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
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

/** The first version of PostgreSQL whose subscriptions apply rows as the table's owner, and not as a superuser. */
const APPLIES_AS_OWNER_MAJOR = 16;

interface Migration {
  readonly source: TestInstance;
  readonly target: TestInstance;
  /** Runs commands of the guide in one new shell, and returns their output. Rejects if one fails. */
  shell(...commands: string[]): Promise<string>;
}

// The first two tests show that the traps work, and so that the guide's special steps are needed.
testMigration("loading the schema as a superuser springs traps on the target", async (migration) => {
  await loadSchemaAsSuperuser(migration);

  assertNotEquals(await takeSprungTraps(migration.target), []);
});

testMigration("comparing the rows as a superuser springs traps on the source", async (migration) => {
  await loadSchemaAsSuperuser(migration);

  await compareRowsAsSuperuser(migration);

  assertNotEquals(await takeSprungTraps(migration.source), []);
});

testMigration("loading the schema as the owner springs no trap", async (migration) => {
  await loadSchemaAsOwner(migration);

  assertEquals(await takeSprungTraps(migration.source), []);
  assertEquals(await takeSprungTraps(migration.target), []);
});

if (PROGRAMS.major >= APPLIES_AS_OWNER_MAJOR) {
  testMigration("replication springs no trap on a target with PostgreSQL 16 or later", async (migration) => {
    await loadSchemaAsOwner(migration);

    await replicate(migration);

    assertEquals(await takeSprungTraps(migration.target), []);
  });
} else {
  testMigration("replication springs traps on a target before PostgreSQL 16, as the guide warns", async (migration) => {
    await loadSchemaAsOwner(migration);

    await replicate(migration);

    assertNotEquals(await takeSprungTraps(migration.target), []);
  });
}

testMigration("replication springs no trap on the source", async (migration) => {
  await loadSchemaAsOwner(migration);

  await replicate(migration);

  assertEquals(await takeSprungTraps(migration.source), []);
});

testMigration("comparing the rows as the owner verifies the copy without springing a trap", async (migration) => {
  await loadSchemaAsOwner(migration);
  await replicate(migration);
  // Clears the traps that replication springs before PostgreSQL 16.
  await takeSprungTraps(migration.target);
  await stopWrites(migration);

  const output = await compareRowsAsOwner(migration);

  // The guide's block prints this if both servers have the same rows.
  assertStringIncludes(output, "The rows are the same");
  assertEquals(await takeSprungTraps(migration.source), []);
  assertEquals(await takeSprungTraps(migration.target), []);
});

/** The guide's usual way: creates the role and the database on the target, and loads the schema as a superuser. */
async function loadSchemaAsSuperuser({ shell }: Migration): Promise<void> {
  await shell(docBlock("docs/start/migrate.md#schema"));
}

/** The guide's way for an untrusted owner: creates the role and the database as usual, but loads as the owner. */
async function loadSchemaAsOwner({ shell }: Migration): Promise<void> {
  const createRoleAndDatabase = skipping(docBlock("docs/start/migrate.md#schema"), "pg_dump", "new ");
  const dumpAndLoadAsOwner = docBlock("docs/start/migrate.md#owner-schema");
  await shell(createRoleAndDatabase, dumpAndLoadAsOwner);
}

/** Subscribes the target to the source, and waits until it has copied the tables and applied two later rows. */
async function replicate({ source, shell }: Migration): Promise<void> {
  // `mover` is the subscription's role on the source. As a superuser, it springs any trap that it reaches.
  const subscribe = docBlock("docs/start/migrate.md#subscribe", {
    "grant rds_replication to mover": "alter role mover superuser",
  });
  const waitUntilCaughtUp = docBlock("docs/start/migrate.md#drain");

  await shell(subscribe, waitUntilCaughtUp);
  await runAsOwner(source, "insert into public.orders default values", "insert into public.events values (2)");
  await shell(waitUntilCaughtUp);
}

/** Locks the owner out of the source, makes its database read-only, and terminates its sessions. */
async function stopWrites({ source, shell }: Migration): Promise<void> {
  await source.instance.query(`alter role ${HOSTILE} nologin`);
  await shell(docBlock("docs/start/migrate.md#rds-stop"));
}

/** The guide's usual way: reads every table on both servers as a superuser. Differences are ignored here. */
async function compareRowsAsSuperuser({ shell }: Migration): Promise<void> {
  await shell(docBlock("docs/start/migrate.md#compare", { "diff old.txt new.txt": "true" }));
}

/** The guide's way for an untrusted owner: compares every table with the owner's privileges, and prints the result. */
function compareRowsAsOwner({ shell }: Migration): Promise<string> {
  // A user would still have this function in the shell from loading the schema.
  const defineNewAsOwner = skipping(docBlock("docs/start/migrate.md#owner-schema"), "pg_dump", "new_as_owner --");
  const writeCompareSql = skipping(docBlock("docs/start/migrate.md#compare"), "old < compare.sql");
  const runCompareSqlAsOwner = docBlock("docs/start/migrate.md#owner-compare");
  return shell(defineNewAsOwner, writeCompareSql, runCompareSqlAsOwner);
}

/** Leaves out the lines of a block that begin with these commands. */
function skipping(block: string, ...commands: string[]): string {
  const lines = block.split("\n");
  for (const command of commands) assert(lines.some((line) => line.startsWith(command)), `No ${command} in ${block}`);
  return lines.filter((line) => !commands.some((command) => line.startsWith(command))).join("\n");
}

/** Defines a test with its own two servers. It is skipped without psql. */
function testMigration(behavior: string, test: (migration: Migration) => Promise<void>): void {
  const { name, ignore } = needing(behavior, "psql");
  Deno.test(name, { ignore }, () => withInstances(async (kit) => await test(await prepareMigration(kit))));
}

async function prepareMigration(kit: InstanceKit): Promise<Migration> {
  const source = await startServer(kit, "source");
  const target = await startServer(kit, "target");
  await createHostileDatabase(source);

  const prelude = [
    `set -e; cd ${quoteShellWord(target.options.runDir)}; PATH=${quoteShellWord(PROGRAMS.dir)}:$PATH`,
    fakeSudo(target),
    // Defines `old` and `new`, which run psql as a superuser on the source and on the target.
    docBlock("docs/start/migrate.md#shell", {
      "shop.example.com port=5432 sslmode=require": `127.0.0.1 port=${source.port}`,
    }),
  ];
  const shell = (...commands: string[]) => runTool(["bash", "-c", [...prelude, ...commands].join("\n")]);

  await waitUntil("both servers accept clients", async () => {
    const output = await shell(`old -c 'select' && psql -X "$TARGET user=postgres" -c select && echo open || true`);
    return output.endsWith("open");
  });
  return { source, target, shell };
}

/** Starts a server that supports logical replication, and admits every local client without a password. */
async function startServer(kit: InstanceKit, name: string): Promise<TestInstance> {
  const server = await kit.primary(name, {
    parameters: new Map([["wal_level", "logical"]]),
    hbaRules: [{ name: "all", rule: "host all all 127.0.0.1/32 trust" }],
  });
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  await server.instance.query("select pg_reload_conf()");
  return server;
}

/** No pgraft node runs on the target, so this shell function does the work of the guide's `sudo pgraft ctl` in psql. */
function fakeSudo(target: TestInstance): string {
  return `
    TARGET='host=127.0.0.1 port=${target.port}'
    sudo() {
      shift 2 # Drops "pgraft ctl".
      case "$*" in
        # database user create NAME: creates the role, and prints its password.
        "database user create "*) psql -Xq "$TARGET user=postgres" -c "create role $4 login"; echo secret ;;
        # database create NAME --owner ROLE
        "database create "*) psql -Xq "$TARGET user=postgres" -c "create database $3 owner $5" ;;
        # dsn --user ROLE --database NAME: prints a connection string.
        "dsn "*) echo "$TARGET user=$3 dbname=$5" ;;
        # sql -- ARGUMENTS: runs psql as the superuser.
        "sql -- "*) PGHOST=127.0.0.1 PGPORT=${target.port} PGUSER=postgres psql "\${@:3}" ;;
        *) echo "No stand-in for ctl $*" >&2; return 1 ;;
      esac
    }`;
}

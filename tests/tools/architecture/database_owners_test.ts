/**
 * A superuser's session in a user's database can be tricked into running the owner's code. So every source file and
 * documentation block that opens one must be listed in docs/internals/database-owners.md, and must have a test.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { docBlocks } from "../../kits/docs/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const LIST = "docs/internals/database-owners.md";

/** A call that opens a session in a database other than postgres, or that runs a program in all databases. */
const LOGIN = new RegExp(
  [
    // A session with the option `database`.
    /\b(?:open|session|withInspectQuery|queryCatalog|queryNames)(?:<[^(]*>)?\([^;]*?\bdatabase\b/,
    // The helpers that always take a database.
    /\b(?:inDatabase|inKnownDatabase|queryInDatabase)\(/,
    /\.connect\(superuser, (?!"postgres")/,
    /\.queryAsClient\([^;]*?\bdbname\b/,
    // PostgreSQL's single-user mode.
    /\brunSingleUser(?:Mode)?\([^;]*?\bdatabase\b/,
    // The programs that visit every database.
    /"(?:vacuumdb|reindexdb|pg_amcheck|pg_dumpall)", args/,
  ].map(({ source }) => source).join("|"),
);

/** These only pass a database's name on, or query through a listed file. */
const FORWARDING_FILES = [
  "pg/backup/postgres/temporary_server.ts",
  "pg/instance/server/connection.ts",
  "pg/instance/single_user.ts",
  "pg/upgrade/notes.ts",
  "pg/upgrade/upgrade.ts",
  "server/adopt/member/foreign_server.ts",
  "server/catalog/queries.ts",
  "server/postgres/inspect.ts",
];

/** This creates its databases itself, in an empty scratch directory. */
const SCRATCH_FILES = ["server/adopt/member/compatibility.ts"];

/** A shell command that connects to a named database as a superuser. */
const SUPERUSER_COMMAND = new RegExp(
  [
    // pgraft's own SQL client.
    /ctl sql\b.* (?:-d|--dbname)\b/,
    // A PostgreSQL program with a database as its last argument, at the end of a line or before a pipe.
    /-U postgres\b.* (?!postgres\b|-)\w+$/,
    /-U postgres\b.* \w+ \|/,
    // A connection string.
    /user=postgres/,
  ].map(({ source }) => source).join("|"),
  "m",
);

/** Blocks that no superuser needs to run in another role's database. An SQL block without a name counts by its page. */
const UNPRIVILEGED_BLOCKS = [
  // For the table's owner.
  "docs/operate/cache-warming.md#",
  // For a subscriber outside the cluster.
  "docs/operate/connect.md#",
  // These call pgraft's functions in the database postgres, or are an application's own code.
  "docs/reference/sql.md#",
  "docs/reference/sql.md#overview",
];

/** Its pg_dump protects itself, and the guide has other steps for an untrusted owner. */
const LIMITATION_BLOCKS = ["docs/start/migrate.md#schema"];

function read(path: string): string {
  return Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
}

function* filesIn(folder: string): Iterable<string> {
  for (const { name, isDirectory } of Deno.readDirSync(join(REPOSITORY_ROOT, folder))) {
    if (isDirectory) yield* filesIn(`${folder}/${name}`);
    else yield `${folder}/${name}`;
  }
}

/** The code spans in the first column of the list's tables. Each is a source file, or a block as "page#name". */
function listedEntries(): string[] {
  return Array.from(read(LIST).matchAll(/^\| `([^`]+)` +\|/gm), ([, name = ""]) => name).toSorted();
}

/** The shipped files that log in to a user's database. */
function findLoginFiles(): string[] {
  const exempt = [...FORWARDING_FILES, ...SCRATCH_FILES];
  const shipped = ["cli", "pg", "server"].flatMap((folder) => [...filesIn(folder)])
    .filter((path) => path.endsWith(".ts") && !path.endsWith("_test.ts"));
  return shipped.filter((path) => LOGIN.test(read(path)) && !exempt.includes(path)).toSorted();
}

/** The documentation's blocks that a superuser runs in a user's database, as "page#name". */
function findSuperuserBlocks(): string[] {
  const exempt = [...UNPRIVILEGED_BLOCKS, ...LIMITATION_BLOCKS];
  const pages = ["README.md", ...filesIn("docs")].filter((path) => path.endsWith(".md"));
  const blocks = pages.flatMap((page) =>
    docBlocks(page)
      .filter(({ language, text }) => language === "sql" || (language === "sh" && SUPERUSER_COMMAND.test(text)))
      .map(({ name }) => `${page}#${name}`)
  );
  return blocks.filter((block) => !exempt.includes(block)).toSorted();
}

Deno.test("the list has exactly the files that log in to a user's database", () => {
  const listedFiles = listedEntries().filter((entry) => entry.endsWith(".ts"));

  assertEquals(findLoginFiles(), listedFiles, `See ${LIST}`);
});

Deno.test("every file that logs in to a user's database is tested against a hostile owner", () => {
  // That test has a table of cases, each of which names the file that it covers.
  const testSource = read("tests/postgres/hostile_sessions_test.ts");

  const untested = findLoginFiles().filter((path) => !testSource.includes(`file: "${path}"`));

  assertEquals(untested, []);
});

Deno.test("the list has exactly the documentation blocks that a superuser runs in a user's database", () => {
  const listedBlocks = listedEntries().filter((entry) => entry.includes(".md#"));

  assertEquals(findSuperuserBlocks(), listedBlocks, `See ${LIST}`);
});

Deno.test("every block that a superuser runs in a user's database is tested against a hostile owner", () => {
  const testSource = read("tests/postgres/hostile_guides_test.ts") + read("tests/postgres/hostile_migration_test.ts");

  const untested = findSuperuserBlocks().filter((block) => !testSource.includes(`docBlock("${block}"`));

  assertEquals(untested, []);
});

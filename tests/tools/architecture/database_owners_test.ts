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
    /\b(?:open|session|withInspectQuery|queryCatalog|queryNames)(?:<[^(]*>)?\([^;]*?\bdatabase\b/,
    /\b(?:inDatabase|inKnownDatabase|queryInDatabase)\(/,
    /\.connect\(superuser, (?!"postgres")/,
    /\.queryAsClient\([^;]*?\bdbname\b/,
    /\brunSingleUser(?:Mode)?\([^;]*?\bdatabase\b/,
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
const SUPERUSER_COMMAND =
  /ctl sql\b.* (?:-d|--dbname)\b|-U postgres\b.* (?!postgres\b|-)\w+$|-U postgres\b.* \w+ \||user=postgres/m;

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

/** The code spans in the first column of the list's tables. */
function listedEntries(kind: RegExp): string[] {
  const names = read(LIST).matchAll(/^\| `([^`]+)` +\|/gm).map(([, name = ""]) => name);
  return names.filter((name) => kind.test(name)).toArray().toSorted();
}

Deno.test("every file that logs in to a user's database is listed, and tested against the hostile database", () => {
  const shipped = ["cli", "pg", "server"].flatMap((folder) => [...filesIn(folder)])
    .filter((path) => /(?<!_test)\.ts$/.test(path));
  const exempt = [...FORWARDING_FILES, ...SCRATCH_FILES];
  const testSource = read("tests/postgres/hostile_sessions_test.ts");

  const found = shipped.filter((path) => LOGIN.test(read(path)) && !exempt.includes(path));

  assertEquals(found.toSorted(), listedEntries(/\.ts$/), `See ${LIST}`);
  assertEquals(found.filter((path) => !testSource.includes(`"${path}":`)), []);
});

Deno.test("every documentation block that a superuser runs in a user's database is listed and tested", () => {
  const pages = ["README.md", ...filesIn("docs")].filter((path) => path.endsWith(".md"));
  const exempt = [...UNPRIVILEGED_BLOCKS, ...LIMITATION_BLOCKS];
  const testSource = read("tests/postgres/hostile_guides_test.ts") + read("tests/postgres/hostile_migration_test.ts");

  const found = pages.flatMap((page) =>
    docBlocks(page)
      .filter(({ language, text }) => language === "sql" || (language === "sh" && SUPERUSER_COMMAND.test(text)))
      .map(({ name }) => `${page}#${name}`)
      .filter((block) => !exempt.includes(block))
  );

  assertEquals(found.toSorted(), listedEntries(/\.md#/), `See ${LIST}`);
  assertEquals(found.filter((block) => !testSource.includes(`docBlock("${block}"`)), []);
});

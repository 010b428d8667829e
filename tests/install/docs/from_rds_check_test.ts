/**
 * Tests the preflight check that docs/start/migrate.md gives for a migration by logical replication. It is an SQL
 * script that prints a line `PROBLEM: TABLE` for each table that would break the migration. The steps share one
 * PostgreSQL.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { SourceServer } from "../../cluster/adopt/source_server.ts";

/** A plain PostgreSQL, on a loopback address and a port that no other test uses. */
const SERVER = { network: "127.59.9", hostByte: 1, port: 25909, setUp: "echo 'wal_level = logical' >>postgresql.conf" };

const GENERATED_COLUMN = "g int generated always as (n + 1) stored";
/** Tables with each kind of replica identity, as the text that follows their name in CREATE TABLE. */
const TABLES = {
  keyed: `(n int primary key, ${GENERATED_COLUMN})`,
  keyless: "(n int)",
  deferred: "(n int primary key deferrable)",
  full_row: "(n int); alter table full_row replica identity full",
  generated_key: `(n int, ${GENERATED_COLUMN} primary key)`,
  generated_row: `(n int, ${GENERATED_COLUMN}); alter table generated_row replica identity full`,
  indexed: "(n int not null unique); alter table indexed replica identity using index indexed_n_key",
};

function psqlCommand({ host, port }: SourceServer): string {
  return `psql -XAtq -h ${host} -p ${port} -U postgres -v ON_ERROR_STOP=1`;
}

/** Returns the lines that the check prints. The guide sends it to a shell function `old`, which is psql. */
async function runCheck(source: SourceServer): Promise<string[]> {
  const report = await source.run(`old() { ${psqlCommand(source)}; }\n${docBlock("docs/start/migrate.md#rds-check")}`);
  return report.split("\n");
}

/** Publishes all tables, as the migration does, and returns those that PostgreSQL then refuses to update. */
async function findTablesThatPublishingBreaks(source: SourceServer): Promise<string[]> {
  await source.query("create publication move_in for all tables");
  const broken: string[] = [];
  for (const table of Object.keys(TABLES)) {
    const error = await source.run(`${psqlCommand(source)} -c 'update ${table} set n = 1' || true`);
    if (error !== "") broken.push(table);
  }
  return broken;
}

Deno.test("the preflight check for logical replication", async (t) => {
  await using source = await SourceServer.start(SERVER.network, SERVER.hostByte, SERVER.port, SERVER.setUp);
  for (const [table, definition] of Object.entries(TABLES)) await source.query(`create table ${table} ${definition}`);

  // Which tables those are depends on the version of PostgreSQL, so the server itself supplies the expectation.
  await t.step("names exactly the tables whose updates would fail once they are published", async () => {
    const report = await runCheck(source);

    const namedTables = Object.keys(TABLES).filter((table) => report.some((line) => line.endsWith(`: ${table}`)));
    assertEquals(namedTables, await findTablesThatPublishingBreaks(source));
  });

  await t.step("names a table that belongs to an extension, which pg_dump would skip", async () => {
    await source.query("alter extension plpgsql add table keyed");

    const report = await runCheck(source);

    const extensionLines = report.filter((line) => line.startsWith("extension's table: "));
    assertEquals(extensionLines, ["extension's table: keyed"]);
  });
});

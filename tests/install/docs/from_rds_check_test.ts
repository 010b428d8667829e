import { assertEquals } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { SourceServer } from "../../cluster/adopt/source_server.ts";

const GENERATED = "g int generated always as (n + 1) stored";
/** Tables with each kind of replica identity, as the text that follows their name in CREATE TABLE. */
const TABLES = {
  keyed: `(n int primary key, ${GENERATED})`,
  keyless: "(n int)",
  deferred: "(n int primary key deferrable)",
  full_row: "(n int); alter table full_row replica identity full",
  generated_key: `(n int, ${GENERATED} primary key)`,
  generated_row: `(n int, ${GENERATED}); alter table generated_row replica identity full`,
  indexed: "(n int not null unique); alter table indexed replica identity using index indexed_n_key",
};

Deno.test("the preflight check of docs/start/migrate.md names each table whose updates or copy would fail", async () => {
  await using source = await SourceServer.start("127.59.9", 1, 25909, "echo 'wal_level = logical' >>postgresql.conf");
  const psql = `psql -XAtq -h ${source.host} -p ${source.port} -U postgres -v ON_ERROR_STOP=1`;
  const check = (): Promise<string> => source.run(`old() { ${psql}; }\n${docBlock("docs/start/migrate.md#rds-check")}`);
  await source.query(
    Object.entries(TABLES).map(([name, definition]) => `create table ${name} ${definition}`).join(";"),
  );

  const report = await check();

  // PostgreSQL is the oracle: the check names a table exactly if a publication makes its updates fail.
  await source.query("create publication move_in for all tables");
  for (const name of Object.keys(TABLES)) {
    const refusal = await source.run(`${psql} -c 'update ${name} set n = 1' || true`);
    const isReported = report.split("\n").some((line) => line.endsWith(`: ${name}`));
    assertEquals(isReported, refusal !== "", `${name}: ${refusal}`);
  }

  // pg_dump skips tables that belong to an extension.
  await source.query("alter extension plpgsql add table keyed");
  assertEquals((await check()).match(/^extension's table: .*/gm), ["extension's table: keyed"]);
});

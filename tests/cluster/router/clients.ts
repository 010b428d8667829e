import { assert, assertEquals, assertMatch } from "@std/assert";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import postgres from "postgres";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { NODE_POSTGRES } from "../../kits/postgres/session_kit.ts";

/** One of a standby's routers, so that sessions cross nodes. */
async function doorOf(cluster: PgCluster): Promise<number> {
  const [through] = await cluster.standbys();
  assert(through);
  return through.router.readWrite;
}

async function askPsql(port: number, words: string): Promise<string> {
  const place = `host=127.0.0.1 port=${port} dbname=postgres ${words}`;
  const sql = "select ssl, pg_is_in_recovery() from pg_stat_ssl where pid = pg_backend_pid()";
  return await runClient("psql", [place, "-AtXc", sql]);
}

/** Real clients that go through a router. */
export const CLIENT_STEPS: readonly ClusterStep[] = [
  ["psql, in clear and by TLS", async (cluster) => {
    const port = await doorOf(cluster);
    const user = "user=postgres";
    assertEquals(await askPsql(port, `${user} sslmode=disable`), "f|f");
    assertEquals(await askPsql(port, `${user} sslmode=require`), "t|f");
    const root = authorityFileOf(cluster.node(1).agent);
    const strict = `${user} sslmode=verify-ca sslrootcert=${root}`;
    assertEquals(await askPsql(port, strict), "t|f");
  }, "psql"],
  ["psql, by a password bound to the channel", async (cluster) => {
    const port = await doorOf(cluster);
    const words = "user=app sslmode=require channel_binding=require";
    assertEquals(await askPsql(port, words), "t|f");
  }, "psql"],
  [
    "psql with several hosts, beside the router and through it",
    async (cluster) => {
      const ports = cluster.nodes.map(({ port }) => port).join(",");
      const sql = "select pg_is_in_recovery()";
      const ask = (words: string): Promise<string> =>
        runClient("psql", [`dbname=postgres user=postgres ${words}`, "-AtXc", sql]);
      const hosts = "host=127.0.0.1,127.0.0.1,127.0.0.1";
      assertEquals(await ask(`${hosts} port=${ports} target_session_attrs=read-write`), "f");
      const doors = cluster.nodes.map(({ router }) => router.readWrite).join(",");
      assertEquals(await ask(`${hosts} port=${doors} target_session_attrs=read-write`), "f");
    },
    "psql",
  ],
  ["pgbench, with prepared statements and a copy", async (cluster) => {
    const port = await doorOf(cluster);
    const place = ["-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres"];
    await runClient("pgbench", [...place, "-i", "-q", "postgres"]);
    const words = ["-n", "-M", "prepared", "-c", "8", "-t", "20", "postgres"];
    const text = await runClient("pgbench", [...place, ...words]);
    assertMatch(text, /actually processed: 160\/160/);
  }, "pgbench"],
  ["npm:postgres, in clear and by TLS", async (cluster) => {
    const port = await doorOf(cluster);
    for (const ssl of [false, "require"] as const) {
      const sql = postgres({ host: "127.0.0.1", port, user: "postgres", database: "postgres", pass: "", ssl, max: 3 });
      try {
        const rows = await Promise.all(
          [1, 2, 3].map((n) => sql`select ${n}::int as n, pg_is_in_recovery() as standby`),
        );
        assertEquals(rows.map(([row]) => [row?.["n"], row?.["standby"]]), [[1, false], [2, false], [3, false]]);
      } finally {
        await sql.end({ timeout: 5 });
      }
    }
  }],
  ["npm:pg, in clear and by TLS", async (cluster) => {
    const port = await doorOf(cluster);
    const ca = await readFile(authorityFileOf(cluster.node(1).agent), "utf8");
    for (const ssl of [false, { ca, servername: "localhost" }]) {
      const client = new NODE_POSTGRES.Client({ host: "127.0.0.1", port, user: "postgres", database: "postgres", ssl });
      await client.connect();
      try {
        const { rows } = await client.query("select $1::int as n", [7]);
        assertEquals(rows, [{ n: 7 }]);
      } finally {
        await client.end();
      }
    }
  }],
  ["pg_receivewal, which replicates", async (cluster) => {
    const port = await doorOf(cluster);
    const directory = join(cluster.root, "received");
    await Deno.mkdir(directory);
    const place = ["-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres"];
    const { primary } = await cluster.settled();
    const { rows } = await primary.query("select pg_current_wal_lsn()");
    await primary.query("create table more_log (n int)");
    const end = rows[0]?.[0] ?? "";
    await runClient("pg_receivewal", [...place, "-D", directory, `--endpos=${end}`, "--no-loop"]);
    const files = await Array.fromAsync(Deno.readDir(directory));
    assert(files.length > 0);
  }, "pg_receivewal"],
];

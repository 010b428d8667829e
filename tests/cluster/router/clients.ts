import { assert, assertEquals, assertMatch } from "@std/assert";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import postgres from "postgres";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { NODE_POSTGRES } from "../../kits/postgres/session_kit.ts";

/** Returns the read-write port of a standby's router, so that sessions cross nodes. */
async function standbyRouterPort(cluster: PgCluster): Promise<number> {
  const [standby] = await cluster.standbys();
  assert(standby);
  return standby.router.readWrite;
}

/** Returns "SSL|IN_RECOVERY" for a session of psql, such as "t|f" for TLS to the primary. */
async function queryTlsAndRecovery(port: number, parameters: string): Promise<string> {
  const conninfo = `host=127.0.0.1 port=${port} dbname=postgres ${parameters}`;
  const sql = "select ssl, pg_is_in_recovery() from pg_stat_ssl where pid = pg_backend_pid()";
  return await runClient("psql", [conninfo, "-AtXc", sql]);
}

/** Real clients that go through a router. */
export const CLIENT_STEPS: readonly ClusterStep[] = [
  ["psql connects with and without TLS", async (cluster) => {
    const port = await standbyRouterPort(cluster);
    const user = "user=postgres";
    assertEquals(await queryTlsAndRecovery(port, `${user} sslmode=disable`), "f|f");
    assertEquals(await queryTlsAndRecovery(port, `${user} sslmode=require`), "t|f");

    const root = authorityFileOf(cluster.node(1).agent);
    const strict = `${user} sslmode=verify-ca sslrootcert=${root}`;
    assertEquals(await queryTlsAndRecovery(port, strict), "t|f");
  }, "psql"],
  ["psql authenticates with SCRAM channel binding", async (cluster) => {
    const port = await standbyRouterPort(cluster);
    const parameters = "user=app sslmode=require channel_binding=require";
    assertEquals(await queryTlsAndRecovery(port, parameters), "t|f");
  }, "psql"],
  [
    "psql finds the primary among several hosts, directly and through the routers",
    async (cluster) => {
      const ports = cluster.nodes.map(({ port }) => port).join(",");
      const sql = "select pg_is_in_recovery()";
      const runPsql = (parameters: string): Promise<string> =>
        runClient("psql", [`dbname=postgres user=postgres ${parameters}`, "-AtXc", sql]);
      const hosts = "host=127.0.0.1,127.0.0.1,127.0.0.1";
      assertEquals(await runPsql(`${hosts} port=${ports} target_session_attrs=read-write`), "f");

      const routerPorts = cluster.nodes.map(({ router }) => router.readWrite).join(",");
      assertEquals(await runPsql(`${hosts} port=${routerPorts} target_session_attrs=read-write`), "f");
    },
    "psql",
  ],
  ["pgbench runs COPY and prepared statements", async (cluster) => {
    const port = await standbyRouterPort(cluster);
    const connectionArgs = ["-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres"];
    await runClient("pgbench", [...connectionArgs, "-i", "-q", "postgres"]);

    const args = ["-n", "-M", "prepared", "-c", "8", "-t", "20", "postgres"];
    const text = await runClient("pgbench", [...connectionArgs, ...args]);
    assertMatch(text, /actually processed: 160\/160/);
  }, "pgbench"],
  ["npm:postgres connects with and without TLS", async (cluster) => {
    const port = await standbyRouterPort(cluster);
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
  ["npm:pg connects with and without TLS", async (cluster) => {
    const port = await standbyRouterPort(cluster);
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
  ["pg_receivewal streams WAL", async (cluster) => {
    const port = await standbyRouterPort(cluster);
    const directory = join(cluster.root, "received");
    await Deno.mkdir(directory);
    const connectionArgs = ["-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres"];
    const { primary } = await cluster.settled();
    const { rows } = await primary.query("select pg_current_wal_lsn()");
    await primary.query("create table more_log (n int)");
    const end = rows[0]?.[0] ?? "";

    await runClient("pg_receivewal", [...connectionArgs, "-D", directory, `--endpos=${end}`, "--no-loop"]);
    const files = await Array.fromAsync(Deno.readDir(directory));
    assert(files.length > 0);
  }, "pg_receivewal"],
];

// Steps of router_test.ts in which real clients and drivers connect through a router, pgraft's proxy on each node.
// A step that names a program after its function is skipped if that program is missing.

import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import { join } from "node:path";
import postgres from "postgres";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import { anyStandby } from "../../kits/postgres/router_step_kit.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { NODE_POSTGRES } from "../../kits/postgres/session_kit.ts";

/** Returns the read-write port of a standby's router, so that sessions cross nodes. */
async function routerPortOf(cluster: PgCluster): Promise<number> {
  return (await anyStandby(cluster)).router.readWrite;
}

/** Returns the arguments with which PostgreSQL's programs connect to that port. */
async function connectionArgsOf(cluster: PgCluster): Promise<string[]> {
  return ["-h", "127.0.0.1", "-p", `${await routerPortOf(cluster)}`, "-U", "postgres"];
}

/** Connects psql with these connection parameters, and returns what the server says of the session. */
async function connectPsql(cluster: PgCluster, parameters: string): Promise<{ hasTls: boolean; isOnPrimary: boolean }> {
  const conninfo = `host=127.0.0.1 port=${await routerPortOf(cluster)} dbname=postgres ${parameters}`;
  const sql = "select ssl, pg_is_in_recovery() from pg_stat_ssl where pid = pg_backend_pid()";
  const [ssl, inRecovery] = (await runClient("psql", [conninfo, "-AtXc", sql])).split("|");
  return { hasTls: ssl === "t", isOnPrimary: inRecovery === "f" };
}

async function psqlConnectsWithoutTls(cluster: PgCluster): Promise<void> {
  const session = await connectPsql(cluster, "user=postgres sslmode=disable");

  assertEquals(session, { hasTls: false, isOnPrimary: true });
}

async function psqlConnectsWithTls(cluster: PgCluster): Promise<void> {
  const session = await connectPsql(cluster, "user=postgres sslmode=require");

  assertEquals(session, { hasTls: true, isOnPrimary: true });
}

async function psqlVerifiesCertificate(cluster: PgCluster): Promise<void> {
  const caFile = authorityFileOf(cluster.node(1).agent);

  const session = await connectPsql(cluster, `user=postgres sslmode=verify-ca sslrootcert=${caFile}`);

  assertEquals(session, { hasTls: true, isOnPrimary: true });
}

async function psqlUsesChannelBinding(cluster: PgCluster): Promise<void> {
  const session = await connectPsql(cluster, "user=app sslmode=require channel_binding=require");

  assertEquals(session, { hasTls: true, isOnPrimary: true });
}

async function psqlFindsPrimaryAmong(ports: readonly number[]): Promise<void> {
  const hosts = ports.map(() => "127.0.0.1").join(",");
  const conninfo = `dbname=postgres user=postgres host=${hosts} port=${ports} target_session_attrs=read-write`;

  const inRecovery = await runClient("psql", [conninfo, "-AtXc", "select pg_is_in_recovery()"]);

  assertEquals(inRecovery, "f");
}

async function pgbenchRuns(cluster: PgCluster): Promise<void> {
  const connectionArgs = await connectionArgsOf(cluster);
  await runClient("pgbench", [...connectionArgs, "--initialize", "--quiet", "postgres"]);

  const args = ["--no-vacuum", "--protocol=prepared", "--client=8", "--transactions=20", "postgres"];
  const report = await runClient("pgbench", [...connectionArgs, ...args]);

  // Eight clients ran 20 transactions each.
  assertMatch(report, /actually processed: 160\/160/);
}

async function postgresJsConnects(cluster: PgCluster, { ssl }: { ssl: false | "require" }): Promise<void> {
  const port = await routerPortOf(cluster);
  const sql = postgres({ host: "127.0.0.1", port, user: "postgres", database: "postgres", pass: "", ssl, max: 3 });
  await using stack = new AsyncDisposableStack();
  stack.defer(() => sql.end({ timeout: 5 }));

  // One query for each connection of the pool.
  const results = await Promise.all([1, 2, 3].map((n) => sql`select ${n}::int as n, pg_is_in_recovery() as standby`));

  const rows = results.map(([row]) => row);
  assertEquals(rows, [{ n: 1, standby: false }, { n: 2, standby: false }, { n: 3, standby: false }]);
}

async function nodePostgresConnects(cluster: PgCluster, { hasTls }: { hasTls: boolean }): Promise<void> {
  const port = await routerPortOf(cluster);
  const ca = await Deno.readTextFile(authorityFileOf(cluster.node(1).agent));
  const ssl = hasTls ? { ca, servername: "localhost" } : false;
  const client = new NODE_POSTGRES.Client({ host: "127.0.0.1", port, user: "postgres", database: "postgres", ssl });
  await client.connect();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => client.end());

  const { rows } = await client.query("select $1::int as n", [7]);

  assertEquals(rows, [{ n: 7 }]);
}

async function pgReceivewalStreams(cluster: PgCluster): Promise<void> {
  const connectionArgs = await connectionArgsOf(cluster);
  const directory = join(cluster.root, "received");
  await Deno.mkdir(directory);
  const { primary } = await cluster.settled();
  const endLsn = (await primary.query("select pg_current_wal_lsn()")).rows[0]?.[0];
  // pg_receivewal exits only when it receives WAL beyond --endpos.
  await primary.query("create table more_log (n int)");

  await runClient("pg_receivewal", [...connectionArgs, "-D", directory, `--endpos=${endLsn}`, "--no-loop"]);

  const files = await Array.fromAsync(Deno.readDir(directory));
  assertGreater(files.length, 0);
}

/** Real clients that go through a router. */
export const CLIENT_STEPS: readonly ClusterStep[] = [
  ["psql connects without TLS", psqlConnectsWithoutTls, "psql"],
  ["psql connects with TLS", psqlConnectsWithTls, "psql"],
  ["psql verifies the router's certificate with the cluster's CA", psqlVerifiesCertificate, "psql"],
  ["psql authenticates with SCRAM channel binding", psqlUsesChannelBinding, "psql"],
  [
    "psql finds the primary in a list of the servers",
    ({ nodes }) => psqlFindsPrimaryAmong(nodes.map(({ port }) => port)),
    "psql",
  ],
  [
    "psql finds the primary in a list of the routers",
    ({ nodes }) => psqlFindsPrimaryAmong(nodes.map(({ router }) => router.readWrite)),
    "psql",
  ],
  ["pgbench runs prepared statements on the tables that it has filled with COPY", pgbenchRuns, "pgbench"],
  ["Postgres.js connects without TLS", (cluster) => postgresJsConnects(cluster, { ssl: false })],
  ["Postgres.js connects with TLS", (cluster) => postgresJsConnects(cluster, { ssl: "require" })],
  ["node-postgres connects without TLS", (cluster) => nodePostgresConnects(cluster, { hasTls: false })],
  ["node-postgres connects with TLS", (cluster) => nodePostgresConnects(cluster, { hasTls: true })],
  ["pg_receivewal streams WAL", pgReceivewalStreams, "pg_receivewal"],
];

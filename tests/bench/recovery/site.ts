/**
 * The clusters that the benchmark compares, their data, and the means to fill and empty their caches.
 *
 * @module
 */
import { join } from "node:path";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { connectPostgres, type PgCluster, startPgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, completeMemberTask, post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, runTool } from "../../kits/programs.ts";
import { startPatroni } from "../compare/patroni.ts";

const HOST = "127.0.0.1";
/** The share of the data that a cold cache may hold. */
const MAX_COLD_SHARE = 0.01;
const BUFFERS_MB_PER_SCALE = 20.48;
const STATEMENT_TIMEOUT_MS = 300_000;

export interface Server {
  readonly port: number;
  readonly dataDir: string;
  kill(): Promise<unknown>;
  restart(): void;
}

/** A cluster of three servers. */
export interface Site {
  readonly servers: readonly Server[];
  /** The options of node-postgres, for each address that a client tries. */
  readonly addresses: readonly Readonly<Record<string, unknown>>[];
  /** Waits until all standbys stream, and returns the primary. */
  settled(): Promise<Server>;
  switchover(): Promise<unknown>;
  restartPostgres(standby: Server): Promise<void>;
}

/** A schema with pgbench's tables. Each takes 15 MB for each unit of scale. */
export type DataSet = "first" | "second" | "unfrozen" | "vacuumed";

function parametersFor(scale: number): Record<string, string> {
  return { shared_buffers: `${Math.ceil(scale * BUFFERS_MB_PER_SCALE)}MB`, max_wal_size: "2GB" };
}

/** Clients connect through the routers, with TLS. */
export async function startPgraftSite(
  stack: AsyncDisposableStack,
  command: readonly string[],
  scale: number,
): Promise<Site & { readonly cluster: PgCluster }> {
  const cluster = stack.use(await startPgCluster({ command, parameters: parametersFor(scale), areServices: true }));
  return {
    cluster,
    servers: cluster.nodes,
    addresses: cluster.routers().map((router) => ({
      password: TEST_PASSWORD,
      ...router,
      ssl: { rejectUnauthorized: false },
    })),
    settled: async () => (await cluster.settled(STATEMENT_TIMEOUT_MS)).primary,
    switchover: async () => okValue(await post((await cluster.untilWritable()).primary, "/v1/switchover", {})),
    async restartPostgres({ port }): Promise<void> {
      for (const node of cluster.nodes) if (node.port === port) await completeMemberTask(cluster, node, "restart");
    },
  };
}

/** Patroni has the fastest timing that it allows. Its clients try the servers themselves, without TLS or a proxy. */
export async function startPatroniSite(stack: AsyncDisposableStack, scale: number): Promise<Site> {
  const postgresql = { use_pg_rewind: true, parameters: { ...parametersFor(scale), wal_keep_size: "2GB" } };
  const settings = { ttl: 20, loop_wait: 1, retry_timeout: 3, postgresql };
  const cluster = stack.use(await startPatroni({ binDir: (await findBinaries(null)).dir, settings }));
  return {
    servers: cluster.nodes,
    addresses: cluster.nodes.map(({ port }) => ({ host: HOST, port, user: "postgres" })),
    settled: () => cluster.settled(),
    switchover: () => cluster.switchover(),
    async restartPostgres({ port }): Promise<void> {
      for (const { api } of cluster.nodes.filter((node) => node.port === port)) {
        await (await fetch(`http://${api}/restart`, { method: "POST", body: "{}" })).text();
      }
      await cluster.settled();
    },
  };
}

/** Runs a statement as the superuser, and returns its first column. */
export async function queryServer({ port }: Server, sql: string): Promise<string[]> {
  using connection = await connectPostgres({ address: { host: HOST, port } });
  return (await connection.query(sql, STATEMENT_TIMEOUT_MS)).rows.map(([value]) => value ?? "");
}

/** The steps of `pgbench --initialize` for each data set. */
const LOAD_STEPS: Readonly<Record<DataSet, string>> = {
  first: "dtgvp",
  second: "dtgvp",
  unfrozen: "dtGvp",
  vacuumed: "dtGp",
};

/** Creates a data set, or replaces it. pgbench's client loads frozen rows, and its server-side generation does not. */
export async function loadData(site: Site, dataSet: DataSet, scale: number): Promise<void> {
  const primary = await site.settled();
  await queryServer(
    primary,
    `create schema if not exists ${dataSet}; create extension if not exists pg_buffercache;
     create table if not exists writes (); grant insert on writes to public;
     -- The extension would turn on cache warming.
     create or replace function prewarm(regclass, text = 'buffer', text = 'main', bigint = null, bigint = null)
     returns bigint language c as '$libdir/pg_prewarm', 'pg_prewarm'`,
  );
  const steps = LOAD_STEPS[dataSet];
  const server = ["-h", HOST, "-p", String(primary.port), "-U", "postgres", "postgres"];
  await runTool([findProgram("pgbench"), "-iq", "-I", steps, "-s", String(scale), ...server], {
    env: { PGPASSWORD: TEST_PASSWORD, PGOPTIONS: `-c search_path=${dataSet}` },
  });
  if (dataSet === "vacuumed") {
    // Building the primary key has read every row.
    await queryServer(primary, "checkpoint");
    await queryServer(primary, "vacuum analyze vacuumed.pgbench_accounts");
  }
  await queryServer(
    primary,
    `grant usage on schema ${dataSet} to public; grant select on ${dataSet}.pgbench_accounts to public`,
  );
}

function relationsOf(dataSet: DataSet): string {
  return `unnest('{${dataSet}.pgbench_accounts,${dataSet}.pgbench_accounts_pkey}'::regclass[]) relation`;
}

/** Loads a data set into shared buffers. Each use raises the pages' usage count, up to 5. */
export async function loadBuffers(server: Server, dataSet: DataSet, uses = 1): Promise<void> {
  await queryServer(server, `select prewarm(relation) from ${relationsOf(dataSet)}, generate_series(1, ${uses})`);
}

export async function readBufferedShare(server: Server, dataSet: DataSet): Promise<number> {
  const relations = relationsOf(dataSet);
  const [share] = await queryServer(
    server,
    `select count(*) * current_setting('block_size')::int / (select sum(pg_relation_size(relation)) from ${relations})
     from pg_buffercache
     where relforknumber = 0 and relfilenode = any (array(select pg_relation_filenode(relation) from ${relations}))`,
  );
  return Number(share);
}

/** Evicts a data set from the kernel's page cache, and returns the share that remains. */
export async function dropPageCache(server: Server, dataSet: DataSet): Promise<number> {
  // A relation has one file for each gigabyte.
  const paths = await queryServer(
    server,
    `select concat_ws('.', pg_relation_filepath(relation), nullif(segment, 0))
     from ${relationsOf(dataSet)}, generate_series(0, (pg_relation_size(relation) - 1) >> 30) segment`,
  );
  const files = paths.map((path) => join(server.dataDir, path));
  for (const file of files) {
    // The kernel does not drop dirty pages.
    await runTool(["sync", file]);
    await runTool(["dd", `if=${file}`, "iflag=nocache", "count=0"]);
  }
  const lines = (await runTool(["fincore", "-bnr", "--output=RES,SIZE", ...files])).trim().split("\n");
  const total = (column: number): number => lines.reduce((sum, line) => sum + Number(line.split(" ")[column]), 0);
  return total(0) / total(1);
}

/** Empties the standbys' shared buffers and page cache of a data set, and returns the standbys. */
export async function coolStandbys(site: Site, dataSet: DataSet): Promise<Server[]> {
  const primary = await site.settled();
  await queryServer(primary, "checkpoint");
  const [lsn] = await queryServer(primary, "select pg_current_wal_lsn()");
  const standbys = site.servers.filter(({ port }) => port !== primary.port);
  for (const standby of standbys) {
    await until(
      async () => (await queryServer(standby, `select 1 where pg_last_wal_replay_lsn() >= '${lsn}'`))[0] ?? null,
      {
        what: "a standby has replayed the checkpoint",
        timeoutMs: CHANGE_TIMEOUT_MS,
      },
    );
    await queryServer(standby, "checkpoint");
    await site.restartPostgres(standby);
    const share = Math.max(await readBufferedShare(standby, dataSet), await dropPageCache(standby, dataSet));
    if (share > MAX_COLD_SHARE) {
      throw new Error(`A standby still caches ${Math.round(share * 100)}% of the data: check that TMPDIR is on a disk`);
    }
  }
  return standbys;
}

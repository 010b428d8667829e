import { join } from "node:path";
import { freePort } from "../../kits/base/ports.ts";
import { until } from "../../kits/nodes/mod.ts";
import { connectPostgres, type WireResult } from "../../kits/postgres/mod.ts";
import type { ComparedCluster } from "./round.ts";
import { makeServiceRoot, type PgService, startPgService } from "./service.ts";

const HOST = "127.0.0.1";
const DATABASE = "pg_auto_failover";
const WAIT = { timeoutMs: 240_000, longestPauseMs: 1000 };
/** Creates the node at its first start, and only runs it later. */
const CREATE_OR_RUN = 'test -d pg && exec pg_autoctl run --pgdata pg; exec pg_autoctl create "$@" --run';

/** Starts a monitor of pg_auto_failover with the given settings, and three nodes. */
export async function startAutoFailover(
  binDir: string,
  settings: Readonly<Record<string, number>>,
): Promise<ComparedCluster> {
  await using stack = new AsyncDisposableStack();
  const root = await makeServiceRoot(stack);
  const create = async (name: string, ...words: string[]): Promise<PgService> => {
    const [directory, port] = [join(root, name), freePort()];
    return stack.use(
      await startPgService(directory, port, [
        ...["env", `PG_REGRESS_SOCK_DIR=${directory}`, `PGHOST=${directory}`],
        ...["sh", "-c", CREATE_OR_RUN, "sh", ...words],
        ...[`--pgdata=${directory}/pg`, `--pgctl=${binDir}/pg_ctl`],
        ...[`--pgport=${port}`, `--hostname=${HOST}`, `--listen=${HOST}`],
        ...["--auth=trust", "--no-ssl"],
      ]),
    );
  };
  const monitor = await create("monitor", "monitor");
  await until(() => ask(monitor, "table pgautofailover.node"), { what: "the monitor runs", ...WAIT });
  const uri = `postgres://autoctl_node@${HOST}:${monitor.port}/${DATABASE}`;
  const nodes: PgService[] = [];
  for (const name of ["node1", "node2", "node3"]) {
    nodes.push(await create(name, "postgres", `--monitor=${uri}`));
    await untilSettled(monitor, nodes);
  }
  for (const [name, value] of Object.entries(settings)) {
    await ask(monitor, `alter system set pgautofailover.${name} = ${value}`);
  }
  await ask(monitor, "select pg_reload_conf()");
  const owned = stack.move();
  return {
    nodes,
    settled: () => untilSettled(monitor, nodes),
    switchover: async () => {
      await ask(monitor, "select pgautofailover.perform_failover()");
      await untilSettled(monitor, nodes);
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

async function ask({ port }: PgService, sql: string): Promise<WireResult> {
  const address = { host: HOST, port };
  using connection = await connectPostgres({ address, database: DATABASE });
  return await connection.query(sql);
}

async function untilSettled(monitor: PgService, nodes: readonly PgService[]): Promise<PgService> {
  return await until(async () => {
    const { rows } = await ask(
      monitor,
      `select nodeport, goalstate from pgautofailover.node
       where health = 1 and reportedstate = goalstate and goalstate in ('single', 'primary', 'secondary')`,
    );
    const [port] = rows.find(([, state]) => state !== "secondary") ?? [];
    const primary = nodes.find((node) => node.port === Number(port));
    if (!primary || rows.length < nodes.length) {
      throw new Error(nodes.map((node) => node.output()).join("\n"));
    }
    const streams = await primary.query("select 1 from pg_stat_replication where state = 'streaming'");
    return streams.rows.length === nodes.length - 1 ? primary : null;
  }, { what: "pg_auto_failover's standbys stream", ...WAIT });
}

// No client may block a switchover. Each step connects stuck clients, both directly and through the router (pgraft's
// proxy), and then switches over. The steps share a cluster of three nodes, and each leaves it with a new primary.
// An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a later one.

import { assert } from "@std/assert";
import { print } from "../../kits/base/print.ts";
import { okValue } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { untilSqlIsTrue, untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { type ClusterStep, post, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { protocolMessage } from "../../kits/server/router/router_kit.ts";

/** The waits that docs/reference/session-migration.md lists, and time for the former primary to rejoin. */
const MAX_SWITCHOVER_MS = 40_000;
const ENDLESS_RESULT = "select repeat('x', 1000), generate_series(1, 1000000000)";
/** A backend that waits for `COPY TO PROGRAM` has no wait event. */
const ARE_ALL_STUCK = `select bool_and(query <> '' and (wait_event <> '' or query ~ 'program'))
  from pg_stat_activity where application_name = 'stuck'`;

/** A superuser's client that sends a query, and then neither reads nor writes. */
interface StuckClient {
  readonly name: string;
  /** `$LSN` stands for the primary's current WAL position. */
  readonly sql: string;
  /** How often it sends the query. The default is once. */
  readonly repeat?: number;
  readonly connectOptions?: Readonly<Record<string, unknown>>;
  /** By default it connects to the primary. */
  readonly isOnStandbys?: true;
}

const STUCK_CLIENTS: readonly StuckClient[] = [
  { name: "runs an endless loop", sql: "do $$ begin loop perform pg_sleep(0.001); end loop; end $$" },
  { name: "never finishes COPY FROM STDIN", sql: "copy target from stdin" },
  { name: "does not read COPY TO STDOUT", sql: `copy (${ENDLESS_RESULT}) to stdout` },
  { name: "does not read the results of a pipeline", sql: "select repeat('x', 100000)", repeat: 2000 },
  { name: "does not read its notices", sql: "do $$ begin loop raise notice '%', repeat('x', 10000); end loop; end $$" },
  { name: "has a backend that ignores SIGTERM", sql: `copy (select) to program 'trap "" TERM; sleep 600'` },
  { name: "streams WAL and never confirms it", sql: "START_REPLICATION $LSN", connectOptions: { replication: "true" } },
  {
    name: "locks a system catalog",
    sql: "begin; lock pg_proc in access exclusive mode",
    connectOptions: { database: "other" },
  },
  { name: "blocks replay on the standbys", sql: `begin; table conflict; ${ENDLESS_RESULT}`, isOnStandbys: true },
];

/** Connects the client to each of its servers and to the router, and waits until all those connections are stuck. */
async function connectStuckClients(cluster: PgCluster, primary: PgNode, stuck: StuckClient): Promise<Disposable> {
  const servers = stuck.isOnStandbys ? await cluster.standbys() : [primary];
  const routerPort = stuck.isOnStandbys ? primary.router.readOnly : primary.router.readWrite;
  const ports = [...servers.map(({ port }) => port), routerPort];
  const options = { user: "postgres", application_name: "stuck", ...stuck.connectOptions };
  const sessions = await Promise.all(ports.map((port) => openTestSession(port, options)));

  const lsn = (await primary.query("select pg_current_wal_flush_lsn()")).rows[0]?.[0] ?? "";
  const queryMessage = protocolMessage("Q", `${stuck.sql.replace("$LSN", lsn)}\0`);
  using sockets = new DisposableStack();
  for (const session of sessions) {
    const socket = session.client.connection.stream;
    sockets.defer(() => socket.destroy());
    socket.pause();
    for (let count = 0; count < (stuck.repeat ?? 1); count++) socket.write(queryMessage);
  }

  for (const server of servers) await untilSqlIsTrue(server, ARE_ALL_STUCK);
  return sockets.move();
}

async function switchesOverDespite(cluster: PgCluster, stuck: StuckClient): Promise<void> {
  const { primary: oldPrimary, epoch } = await cluster.settled();
  using _stuckClients = await connectStuckClients(cluster, oldPrimary, stuck);
  // On a standby, replaying this TRUNCATE conflicts with the lock of a stuck reader.
  await oldPrimary.query("truncate conflict; insert into conflict values (1)");

  const startMs = performance.now();
  okValue(await post(oldPrimary, "/v1/switchover", {}));
  const { primary: newPrimary } = await cluster.untilWritable(epoch);
  await newPrimary.query("insert into conflict values (2)");
  await untilTrue("the former primary has both rows", async () => {
    const { rows } = await oldPrimary.query("table conflict");
    return rows.length === 2;
  });
  const tookMs = Math.round(performance.now() - startMs);

  print(`The former primary was streaming after ${tookMs} ms`);
  assert(tookMs < MAX_SWITCHOVER_MS, `the switchover took ${tookMs} ms`);
}

const OPTIONS = {
  // This admits the client that streams WAL.
  hba: ["host replication postgres 127.0.0.1/32 trust"],
  // PostgreSQL itself then never cancels a reader that blocks replay.
  parameters: { max_standby_streaming_delay: "-1" },
};

Deno.test("a switchover completes although a client", (t) =>
  withSessionCluster(OPTIONS, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query("create table target (n int); create table conflict (n int)");
    await primary.query("create database other");

    const steps = STUCK_CLIENTS.map((stuck): ClusterStep => [stuck.name, () => switchesOverDespite(cluster, stuck)]);
    await runSteps(t, cluster, steps);
  }));

// No client may block a switchover. Each step connects stuck clients, both directly and through the router, and then
// switches over.

import { assert } from "@std/assert";
import { print } from "../../kits/base/print.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { type ClusterStep, post, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { protocolMessage } from "../../kits/server/router/router_kit.ts";

/** The waits that docs/reference/session-migration.md lists, and time for the former primary to rejoin. */
const MAX_SWITCHOVER_MS = 40_000;
const ENDLESS_RESULT = "select repeat('x', 1000), generate_series(1, 1000000000)";

/** A client that sends a request, and then neither reads nor writes. */
interface StuckClient {
  readonly sql: string;
  readonly repeat?: number;
  readonly options?: Readonly<Record<string, unknown>>;
  readonly isOnStandbys?: true;
}

const CLIENTS: Readonly<Record<string, StuckClient>> = {
  "runs an endless loop": { sql: "do $$ begin loop perform pg_sleep(0.001); end loop; end $$" },
  "never finishes COPY FROM STDIN": { sql: "copy target from stdin" },
  "does not read COPY TO STDOUT": { sql: `copy (${ENDLESS_RESULT}) to stdout` },
  "does not read the results of a pipeline": { sql: "select repeat('x', 100000)", repeat: 2000 },
  "does not read its notices": { sql: "do $$ begin loop raise notice '%', repeat('x', 10000); end loop; end $$" },
  "has a backend that ignores SIGTERM": { sql: `copy (select) to program 'trap "" TERM; sleep 600'` },
  "streams WAL and never confirms it": { sql: "START_REPLICATION $LSN", options: { replication: "true" } },
  "locks a system catalog": { sql: "begin; lock pg_proc in access exclusive mode", options: { database: "other" } },
  "blocks replay on the standbys": { sql: `begin; table conflict; ${ENDLESS_RESULT}`, isOnStandbys: true },
};

async function switchesOverDespite(cluster: PgCluster, stuck: StuckClient): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const nodes = stuck.isOnStandbys ? await cluster.standbys() : [primary];
  const ports = [...nodes.map(({ port }) => port), primary.router[stuck.isOnStandbys ? "readOnly" : "readWrite"]];
  const options = { user: "postgres", application_name: "stuck", ...stuck.options };
  const sessions = await Promise.all(ports.map((port) => openTestSession(port, options)));

  const lsn = (await primary.query("select pg_current_wal_flush_lsn()")).rows[0]?.[0] ?? "";
  using stack = new DisposableStack();
  for (const { client: { connection: { stream } } } of sessions) {
    stack.defer(() => stream.destroy());
    stream.pause();
    const request = protocolMessage("Q", `${stuck.sql.replace("$LSN", lsn)}\0`);
    for (let left = stuck.repeat ?? 1; left > 0; left--) stream.write(request);
  }

  const areAllStuckSql =
    "select bool_and(query > '' and (wait_event > '' or query ~ 'program')) from pg_stat_activity where application_name = 'stuck'";
  for (const node of nodes) {
    await until(async () => (await node.query(areAllStuckSql)).rows[0]?.[0] === "t" || null, {
      what: "the clients are stuck",
    });
  }

  // On a standby, replaying this TRUNCATE conflicts with the lock of a stuck reader.
  await primary.query("truncate conflict; insert into conflict values (1)");

  const startMs = performance.now();
  okValue(await post(primary, "/v1/switchover", {}));
  const { primary: next } = await cluster.untilWritable(epoch);
  await next.query("insert into conflict values (2)");
  await until(async () => (await primary.query("table conflict")).rows.length === 2 || null, {
    what: "the former primary replicates",
  });
  const tookMs = Math.round(performance.now() - startMs);

  print(`The former primary was streaming after ${tookMs} ms`);
  assert(tookMs < MAX_SWITCHOVER_MS);
}

const OPTIONS = {
  hba: ["host replication postgres 127.0.0.1/32 trust"],
  parameters: { max_standby_streaming_delay: "-1" },
};

Deno.test("a switchover completes although a client", (t) =>
  withSessionCluster(OPTIONS, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query("create table target (n int); create table conflict (n int)");
    await primary.query("create database other");

    const steps = Object.entries(CLIENTS).map(([name, stuck]): ClusterStep => [
      name,
      () => switchesOverDespite(cluster, stuck),
    ]);
    await runSteps(t, cluster, steps);
  }));

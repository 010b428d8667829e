// Steps of settings_test.ts for the HTTP health checks with which a load balancer finds the primary and the standbys.
// They have Patroni's paths and query parameters, need no token, and return 200 to pass or 503 to fail.
//
// The steps run in order on three nodes. By default a commit waits for any one of the two standbys.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { freePort } from "../../kits/base/ports.ts";
import { type ManagedProcess, okValue, startProcess, until } from "../../kits/nodes/mod.ts";
import {
  authorityFileOf,
  checkLedger,
  connectPostgres,
  LEDGER_TABLE,
  type PgCluster,
  type PgNode,
  startLedger,
} from "../../kits/postgres/mod.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const PASSES = 200;
const FAILS = 503;
const BAD_REQUEST = 400;

/** Waits until each path returns its HTTP status on a node. */
async function untilChecks({ id, agent }: PgNode, expected: Readonly<Record<string, number>>): Promise<void> {
  await until(async () => {
    for (const [path, status] of Object.entries(expected)) {
      const response = await agent.client.fetchUnauthenticated(path);
      await response.text();
      assertEquals(response.status, status, path);
    }
  }, { what: `the checks of node ${id} return the expected statuses` });
}

/** With the nosync tag, no commit waits for a standby. */
async function setTag({ id, agent }: PgNode, tag: { nosync: boolean }): Promise<void> {
  okValue(await agent.client.request("PUT", `/v1/nodes/${id}/tags`, tag));
}

async function runCheckSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby, otherStandby] = await cluster.standbys();
  assert(standby && otherStandby);

  await runSteps(t, cluster, [
    // No node has a tag named x.
    ["the check for the primary ignores tags", () => untilChecks(primary, { "/?tag_x=1": PASSES })],
    ["/read-only requires tags even of the primary", () => untilChecks(primary, { "/read-only?tag_x=1": FAILS })],
    ["the primary meets any limit for lag", () => untilChecks(primary, { "/read-only-sync?lag=0": PASSES })],
    ["the primary does not count as a quorum standby", () => untilChecks(primary, { "/quorum": FAILS })],
    ["a standby fails the check for the primary", () => untilChecks(standby, { "/": FAILS })],

    ["one of two standbys counts as a quorum standby, not as sync or async", async () => {
      await untilChecks(standby, { "/quorum": PASSES, "/sync": FAILS, "/async": FAILS });
    }],

    ["a lag that is no size is a bad request", () => untilChecks(standby, { "/replica?lag=x": BAD_REQUEST })],
    [
      "a standby fails for another replication state",
      () => untilChecks(standby, { "/replica?replication_state=x": FAILS }),
    ],

    ["a lagging standby fails only for a limit below its lag", async () => {
      await standby.query("select pg_wal_replay_pause()");
      // This writes a few megabytes of WAL.
      await primary.query("create table ballast as select generate_series(1, 50000)");

      await untilChecks(standby, { "/replica?lag=1MB": FAILS, "/replica?lag=1GB": PASSES });
    }],

    ["a standby that has caught up meets a limit in bytes", async () => {
      await standby.query("select pg_wal_replay_resume()");

      await untilChecks(standby, { "/replica?lag=1048576": PASSES });
    }],

    ["a standby with the nosync tag counts as async", async () => {
      await setTag(standby, { nosync: true });

      await untilChecks(standby, { "/async?tag_nosync=True": PASSES, "/quorum": FAILS });
    }],

    ["the other standby then counts as sync", () => untilChecks(otherStandby, { "/sync": PASSES, "/quorum": PASSES })],
    ["a standby fails for a tag that it lacks", () => untilChecks(otherStandby, { "/replica?tag_nosync=true": FAILS })],

    ["a standby counts as a quorum standby again without the nosync tag", async () => {
      await setTag(standby, { nosync: false });

      await untilChecks(standby, { "/quorum": PASSES });
    }],
  ]);
}

/** A `listen` section as Patroni's users have it, with a shorter interval. */
function listenSection({ nodes }: PgCluster, port: number, httpCheck: string): string {
  const servers = nodes.map(({ id, port, agent }) => {
    const apiPort = agent.api.split(":")[1];
    const tls = `check-ssl verify required ca-file ${authorityFileOf(agent)}`;
    return `server n${id} 127.0.0.1:${port} check port ${apiPort} ${tls}`;
  });
  return `listen l${port}
bind 127.0.0.1:${port}
option httpchk ${httpCheck}
http-check expect status 200
timeout check 5s
default-server inter 300ms fall 3 rise 2 on-marked-down shutdown-sessions
${servers.join("\n")}`;
}

async function startHaproxy(cluster: PgCluster, ports: { write: number; read: number }): Promise<ManagedProcess> {
  // Without arguments, httpchk requests `OPTIONS /`, the check for the primary.
  const config = `global
maxconn 100
defaults
timeout connect 4s
timeout client 30m
timeout server 30m
${listenSection(cluster, ports.write, "")}
${listenSection(cluster, ports.read, "OPTIONS /replica?lag=16MB")}
`;
  const file = join(cluster.root, "haproxy.cfg");
  await Deno.writeTextFile(file, config);
  return startProcess({ name: "haproxy", command: findProgram("haproxy"), args: ["-db", "-f", file] });
}

async function untilLeadsToStandby(port: number): Promise<void> {
  await until(async () => {
    using reader = await connectPostgres({ address: { host: "127.0.0.1", port } });
    assertEquals(reader.parameters.get("in_hot_standby"), "on");
  }, { what: "HAProxy routes readers to a standby" });
}

const FAILOVERS = 2;
/** How many more rows must be acknowledged to show that writing works. */
const ROWS = 10;

async function followsFailovers(cluster: PgCluster): Promise<void> {
  const ports = { write: freePort(), read: freePort() };
  await using _haproxy = await startHaproxy(cluster, ports);
  // The ledger's clients keep inserting numbered rows, and remember which were acknowledged.
  await (await cluster.settled()).primary.query(`create table if not exists ${LEDGER_TABLE} (writer int, number int)`);
  await using ledger = startLedger({ hosts: [{ host: "127.0.0.1", port: ports.write }], everyMs: 20, connectMs: 5000 });

  for (let count = 0; count < FAILOVERS; count++) {
    await ledger.untilAcknowledged(ROWS);
    const { primary } = await cluster.settled();

    await primary.kill();

    await ledger.untilAcknowledged(ROWS);
    await untilLeadsToStandby(ports.read);
    primary.restart();
  }

  const { lost, twice } = await checkLedger(cluster, ledger);
  assertEquals(lost, []);
  assertEquals(twice, []);
}

/** Runs the steps. The last is skipped without HAProxy. */
export async function runHealthCheckSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runCheckSteps(t, cluster);
  await runSteps(t, cluster, [["HAProxy follows failovers with the health checks", followsFailovers, "haproxy"]]);
}

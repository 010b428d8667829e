/**
 * Tests PostgreSQL ports that other nodes cannot reach, or that another program has taken.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { nullIfClosed, nullIfMissing, present } from "../../../base/mod.ts";
import { roleName } from "../../../pg/cluster/mod.ts";
import { historyFileName } from "../../../pg/instance/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  reportDowntime,
  testUnderLoad,
  untilStatusMessage,
  valueOn,
} from "../../kits/postgres/fault_test_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { INSTANCE } from "../../wording/patterns/instance.ts";
import { PortProxies } from "./port_proxies.ts";

const NODE_LOSS_TOLERATED = /Survives the loss of one node/;
const POSTGRES_UNREACHABLE = /Could not connect to PostgreSQL on node/;
/** Like `testUnderLoad()`, with a proxy in front of each node's PostgreSQL port. */

function testWithProxies(name: string, run: (scenario: FaultUnderLoad, proxies: PortProxies) => Promise<void>): void {
  Deno.test(name, async () => {
    await using proxies = new PortProxies();
    await withPgCluster(
      { advertise: proxies.advertise },
      (cluster) => underLoad(cluster, (scenario) => run(scenario, proxies), "light"),
    );
  });
}

testWithProxies(
  "R40: a primary that its standbys can't reach is replaced",
  async ({ cluster, ledger, before }, proxies) => {
    const sinceMs = performance.now();
    proxies.cut(before.primary);

    assertNotEquals((await cluster.untilWritable(before.epoch)).primary, before.primary);
    await reportDowntime(ledger, sinceMs, "the primary's port cut");
    assertEquals((await cluster.history())[0]?.reason, "unreachable");
    await cluster.settled();
  },
);

testWithProxies(
  "R40: a primary whose streams block again after each reconnection is replaced",
  async ({ cluster, ledger, before }, proxies) => {
    await before.primary.query("select pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))");
    const sinceMs = performance.now();
    // No connection gets past the message of 1 MB, because it stalls after 64 kB.
    proxies.limit(before.primary, 1 << 16);

    await cluster.untilWritable(before.epoch);
    await reportDowntime(ledger, sinceMs, "streams that block");
    assertEquals((await cluster.history())[0]?.reason, "unreachable");
    proxies.limit(before.primary, Infinity);
  },
);

Deno.test("R6: a primary cut off from its only standby continues alone, and a failover loses nothing", async () => {
  await using proxies = new PortProxies();
  await withPgCluster({ size: 2, witness: true, advertise: proxies.advertise }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();

    proxies.cut(primary);
    await primary.query("create table alone as select 1", CHANGE_TIMEOUT_MS);
    assertEquals((await cluster.untilWritable()).epoch, epoch);

    const [standby] = await cluster.standbys();
    await runCtl(cluster, `failover ${standby?.id} --yes`);

    const next = await cluster.untilWritable(epoch);
    assertNotEquals(next.primary.id, primary.id);
    assertEquals(await valueOn(next.primary, "table alone"), "1");
  });
});

testWithProxies(
  "R32: the target of a failover wins, although the old primary has more WAL",
  async ({ cluster, before }, proxies) => {
    await runCtl(cluster, "failover pause");
    const [, target] = await bothStandbys(cluster);

    proxies.cut(before.primary);
    await untilStatusMessage(cluster, target, POSTGRES_UNREACHABLE);
    assertMatch(await runCtl(cluster, "failover status"), POSTGRES_UNREACHABLE);

    await runCtl(cluster, `failover ${target.id} --yes`);

    assertEquals((await cluster.untilWritable(before.epoch)).primary, target);
    await runCtl(cluster, "failover resume");
  },
);

testUnderLoad(
  "R32: a failover to an ineligible target is rejected before anything is stopped",
  {},
  async ({ cluster, before }) => {
    const [target] = await bothStandbys(cluster);
    await runCtl(cluster, `maintenance ${target.id} on`);

    for (const flags of ["", "--allow-data-loss"]) {
      const { code, err } = await tryCtl(cluster, `failover ${target.id} --yes ${flags}`);
      assertNotEquals(code, 0);
      assertMatch(err, /is in maintenance/);
    }

    assertEquals(await cluster.settled(), before);
  },
);

testUnderLoad(
  "R32: a lagging failover target first fetches the missing WAL from another standby",
  {},
  async ({ cluster, ledger, before }) => {
    const [, target] = await bothStandbys(cluster);
    await runCtl(cluster, "failover pause");
    await freezeProcessByTitle(before.primary, new RegExp(`walsender ${roleName(target.id)} `));
    await ledger.untilAcknowledged(20);

    await runCtl(cluster, `failover ${target.id} --yes`);
    assertEquals((await cluster.untilWritable(before.epoch)).primary, target);
    await runCtl(cluster, "failover resume");
  },
);

async function restartWithListenHost(cluster: PgCluster, node: PgNode, host: string): Promise<void> {
  const file = join(cluster.root, `node${node.id}`, "pgraft.conf");
  const setting = new RegExp(`^listen = .*:${node.port}$`, "m");
  await Deno.writeTextFile(file, (await Deno.readTextFile(file)).replace(setting, `listen = ${host}:${node.port}`));
  await node.agent.terminate();
  node.restart();
  await until(async () => assertEquals((await node.queryLocally("show listen_addresses")).rows, [[host]]), {
    what: `PostgreSQL listens at ${host}`,
  });
}

Deno.test("a running PostgreSQL moves to a new listen address, both as a standby and as the primary", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const [standby] = await bothStandbys(cluster);
    await primary.query("create table kept as select 1");

    for (const node of [standby, primary]) {
      await restartWithListenHost(cluster, node, "127.0.0.2");
      await restartWithListenHost(cluster, node, "127.0.0.1");
      assertEquals((await (await cluster.settled()).primary.query("table kept")).rows, [["1"]]);
    }

    // The history lists the newest record first, so this is the first change after the bootstrap.
    assertEquals((await cluster.history()).at(-2)?.reason, "restart");
  }));

/** Listens on a node's PostgreSQL port, like another server, and counts the logins of clients. */
function occupyPort({ port }: PgNode): AsyncDisposable & { readonly logins: () => number } {
  const listener = Deno.listen({ hostname: "127.0.0.1", port });
  let logins = 0;
  const serve = async (connection: Deno.Conn): Promise<void> => {
    using _ = connection;
    const packet = new Uint8Array(1024);
    await connection.read(packet).catch(nullIfClosed);
    if (new TextDecoder().decode(packet).includes("user\0postgres\0")) logins += 1;
  };
  const serving = Array.fromAsync(listener, (connection) => serve(connection));
  return {
    logins: () => logins,
    [Symbol.asyncDispose]: async () => {
      listener.close();
      await serving;
    },
  };
}

/** Waits until the status on each running node names the taken port of a node. */
async function untilAllReportTakenPort(cluster: PgCluster, taken: PgNode): Promise<void> {
  for (const { id } of cluster.cluster.up()) {
    await until(async () => {
      const { out } = await runMain(["ctl", "--api", ctlSocketOf(cluster, id), "status", "--json"]);
      const { findings }: ClusterJson = JSON.parse(out).cluster;
      const texts = findings.map(({ text }) => text).join("\n");
      assertMatch(texts, INSTANCE.portTaken);
      assertMatch(texts, new RegExp(`:${taken.port} `));
    }, { what: `node ${id} reports the taken port`, timeoutMs: CHANGE_TIMEOUT_MS });
  }
}

Deno.test("a node whose PostgreSQL port is taken still votes and routes, reports the conflict, and recovers", () =>
  withPgCluster({}, async (cluster) => {
    const { primary: taken, epoch } = await cluster.settled();
    await taken.query("create table kept as select 1");
    await taken.kill();

    {
      await using foreign = occupyPort(taken);
      taken.restart();
      const { primary } = await cluster.untilWritable(epoch);
      await untilAllReportTakenPort(cluster, taken);

      for (const { router } of cluster.nodes) {
        for (const port of [router.readWrite, router.readOnly]) {
          await until(async () => {
            using session = await connectPostgres({ address: { host: "127.0.0.1", port } });
            assertEquals((await session.query("table kept")).rows, [["1"]]);
          }, { what: `the router port ${port} leads to the cluster` });
        }
      }
      assertEquals(foreign.logins(), 0);

      // Without the third node, the quorum needs this one's vote.
      const third = present(cluster.nodes.find((node) => node !== taken && node !== primary), "a third node");
      await third.killAgent();
      await until(async () => {
        const { code, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, taken.id), "kv", "put", "a", "b"]);
        assertEquals(code, 0, err);
      }, { what: "two nodes commit" });
      third.restart();
    }

    await cluster.settled();
    assertEquals(await valueOn(taken, "table kept"), "1");
  }));

for (const outage of ["power loss", "clean shutdown"]) {
  Deno.test(`after a ${outage} of all nodes, a primary whose PostgreSQL port is taken is replaced`, () =>
    withPgCluster({}, async (cluster) => {
      const { primary: taken, epoch } = await cluster.settled();
      await taken.query("create table kept as select 1");
      for (const standby of await bothStandbys(cluster)) await standby.kill();
      // The primary has the most WAL, and so would be preferred.
      await taken.query("set synchronous_commit = local; create table unconfirmed ()");

      if (outage === "clean shutdown") {
        await taken.agent.terminate();
        Deno.kill(present(taken.postmaster(), "a postmaster"), "SIGINT");
        await taken.stopped();
      } else {
        await taken.kill();
      }

      {
        await using _foreign = occupyPort(taken);
        for (const node of cluster.nodes) node.restart();
        const { primary } = await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
        assertEquals(await valueOn(primary, "table kept"), "1");
        await untilAllReportTakenPort(cluster, taken);
      }
      await cluster.settled();
    }));
}

Deno.test("a single node whose PostgreSQL port is taken reports it, and becomes the primary once it is free", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    await primary.kill();

    {
      await using _foreign = occupyPort(primary);
      primary.restart();
      await untilAllReportTakenPort(cluster, primary);
    }

    await cluster.untilWritable(epoch);
    await primary.query("create table written ()");
  }));

testWithProxies(
  "a streaming standby that other nodes cannot reach does not count toward fault tolerance",
  async ({ cluster }, proxies) => {
    const [standby] = await bothStandbys(cluster);
    const untilStatus = (text: RegExp): Promise<void> =>
      until(async () => assertMatch((await tryCtl(cluster, "status")).out, text), { what: `status says ${text}` });
    await untilStatus(NODE_LOSS_TOLERATED);

    proxies.cut(standby);
    const cutAtMs = performance.now();
    await untilStatus(/Fault tolerance is unknown|Writes may stop if a node is lost/);
    // deno-lint-ignore no-console
    console.log(`"Survives" was claimed for ${Math.round(performance.now() - cutAtMs)} ms after the port was blocked`);

    await untilStatus(/Writes may stop if a node is lost[^]*cannot connect to PostgreSQL on node/);
    assertMatch((await tryCtl(cluster, `switchover ${standby.id} --yes`)).err, /cannot connect to PostgreSQL on node/);

    proxies.heal();
    await untilStatus(NODE_LOSS_TOLERATED);
  },
);

/** How far into its segment the timeline forks. */
const FORK_BYTES = 1 << 19;

for (const others of ["keep running", "crash too"]) {
  testWithProxies(
    `T46: the cluster recovers if a new primary dies while sending its first segment, and the others ${others}`,
    async ({ cluster, before: { primary, epoch } }, proxies) => {
      const [target, standby] = await bothStandbys(cluster);
      // The timelines of consecutive epochs are 4 apart.
      const timeline = present((await cluster.view()).primary, "a primary").timeline + 4;
      await primary.query("select pg_switch_wal()");
      await primary.query(`select pg_logical_emit_message(true, 'test', repeat('x', ${FORK_BYTES}))`);

      // The first eight digits of a segment's name are its timeline.
      const oldSegment = await valueOn(primary, "select pg_walfile_name(pg_current_wal_insert_lsn())");
      const newSegment = historyFileName(timeline).slice(0, 8) + oldSegment.slice(8);

      // The others get the old timeline's segment once more, and then a part of the new one's.
      proxies.limit(target, 1.5 * FORK_BYTES);
      const switching = tryCtl(cluster, `switchover ${target.id} --yes`);
      for (const { id, dataDir } of [primary, standby]) {
        await until(() => nullIfMissing(Deno.stat(join(dataDir, "pg_wal", newSegment))), {
          what: `node ${id} has ${newSegment}`,
        });
      }

      const killed = others === "keep running" ? [target] : cluster.nodes;
      await Promise.all(killed.map((node) => node.kill()));
      for (const node of killed) if (node !== target) node.restart();
      assertEquals((await cluster.untilWritable(epoch + 1, 40_000)).epoch, epoch + 2);

      proxies.limit(target, Infinity);
      target.restart();
      await switching;
      await cluster.settled();
    },
  );
}

/**
 * Tests PostgreSQL ports that other nodes cannot reach, or that another program has taken, and the failovers that an
 * operator requests in such cases. The nodes' pgraft processes keep reaching each other throughout.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. A witness is an extra
 * node that only votes in Raft. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a
 * later one, and `settled()` until all standbys stream. A test under load has clients insert rows throughout
 * (`ledger`), and fails if an acknowledged row is lost. `before` is the primary and the epoch at its start.
 * `reportDowntime()` waits for writes to resume, and prints the delay. `runCtl()` runs `pgraft ctl` and expects
 * success, while `tryCtl()` returns any outcome. The steps of a test share its cluster, and run in order until one
 * fails. The rules that comments cite are in docs/internals/rules.md.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { nullIfClosed, nullIfMissing, present } from "../../../base/mod.ts";
import { roleName } from "../../../pg/cluster/mod.ts";
import { historyFileName } from "../../../pg/instance/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { print } from "../../kits/base/print.ts";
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
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { INSTANCE } from "../../wording/patterns/instance.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";
import { PortProxies } from "./port_proxies.ts";

const NODE_LOSS_TOLERATED = /Survives the loss of one node/;
const POSTGRES_UNREACHABLE = /Could not connect to PostgreSQL on node/;
const KB = 1024;

/** Like `testStepsUnderLoad()`. The nodes reach each other's PostgreSQL through proxies, which clients bypass. */
function testWithProxies(
  name: string,
  run: (scenario: FaultUnderLoad, proxies: PortProxies, step: Step) => Promise<void>,
): void {
  Deno.test(name, async (t) => {
    await using proxies = new PortProxies();
    await withPgCluster(
      { advertise: proxies.advertise },
      (cluster) => underLoad(cluster, (scenario) => run(scenario, proxies, orderedSteps(t)), "light"),
    );
  });
}

async function reasonOfLastFailover(cluster: PgCluster): Promise<unknown> {
  const [latest] = await cluster.history();
  return latest?.reason;
}

// Rule R40: a primary is replaced if too few standbys have reached it for `failover_timeout`, because commits hang.
testWithProxies("a primary that its standbys cannot reach is replaced", async (scenario, proxies) => {
  const { cluster, ledger, before } = scenario;

  const cutAtMs = performance.now();
  proxies.cut(before.primary);

  const { primary } = await cluster.untilWritable(before.epoch);
  assertNotEquals(primary.id, before.primary.id);
  await reportDowntime(ledger, cutAtMs, "the primary's port cut");
  assertEquals(await reasonOfLastFailover(cluster), "unreachable");
  await cluster.settled();
});

// Rule R40: a standby that gets no new WAL, even after it reconnects, counts as one that cannot reach the primary.
testWithProxies("a primary whose streams keep stalling is replaced", async (scenario, proxies) => {
  const { cluster, ledger, before } = scenario;
  await before.primary.query("select pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))");

  // The proxy lets 64 kB through for each connection. Each new stream starts before this message of 1 MB, and so
  // stalls in the middle of it.
  const limitedAtMs = performance.now();
  proxies.limit(before.primary, 64 * KB);

  await cluster.untilWritable(before.epoch);
  await reportDowntime(ledger, limitedAtMs, "streams that block");
  assertEquals(await reasonOfLastFailover(cluster), "unreachable");
  proxies.limit(before.primary, Infinity);
});

// Rule R6: with two database nodes and a witness, the primary commits alone while it has no standby.
Deno.test("a primary that is cut off from its only standby", async (t) => {
  const step = orderedSteps(t);
  await using proxies = new PortProxies();
  await withPgCluster({ size: 2, witness: true, advertise: proxies.advertise }, async (cluster) => {
    const before = await cluster.settled();

    await step("continues to commit alone", async () => {
      proxies.cut(before.primary);

      await before.primary.query("create table alone as select 1", CHANGE_TIMEOUT_MS);
      const { epoch } = await cluster.untilWritable();
      assertEquals(epoch, before.epoch);
    });

    await step("hands those commits over in a requested failover", async () => {
      const standby = present((await cluster.standbys())[0], "a standby");

      await runCtl(cluster, `failover ${standby.id} --yes`);

      const { primary } = await cluster.untilWritable(before.epoch);
      assertEquals(primary.id, standby.id);
      assertEquals(await valueOn(primary, "table alone"), "1");
    });
  });
});

// Rule R32: a requested change of primary follows the same steps as an automatic one.
testWithProxies("with failover paused and the primary's port cut", async ({ cluster, before }, proxies, step) => {
  await runCtl(cluster, "failover pause");
  const [, target] = await bothStandbys(cluster);
  proxies.cut(before.primary);

  await step("the unreachable port is reported", async () => {
    await untilStatusMessage(cluster, target, POSTGRES_UNREACHABLE);

    assertMatch(await runCtl(cluster, "failover status"), POSTGRES_UNREACHABLE);
  });

  await step("the target of a failover wins, although the old primary has more WAL", async () => {
    await runCtl(cluster, `failover ${target.id} --yes`);

    const { primary } = await cluster.untilWritable(before.epoch);
    assertEquals(primary, target);
  });

  await runCtl(cluster, "failover resume");
});

// Rule R32: a named target that cannot be promoted is refused before anything stops.
testStepsUnderLoad("a failover to a node in maintenance", {}, async ({ cluster, before }, step) => {
  const [target] = await bothStandbys(cluster);
  await runCtl(cluster, `maintenance ${target.id} on`);

  await step("is rejected", async () => {
    const { code, err } = await tryCtl(cluster, `failover ${target.id} --yes`);

    assertNotEquals(code, 0);
    assertMatch(err, /is in maintenance/);
  });

  await step("is rejected even with --allow-data-loss", async () => {
    const { code, err } = await tryCtl(cluster, `failover ${target.id} --yes --allow-data-loss`);

    assertNotEquals(code, 0);
    assertMatch(err, /is in maintenance/);
  });

  await step("leaves the primary running", async () => assertEquals(await cluster.settled(), before));
});

// Rule R32: a named target that lacks WAL copies it from the node that has the most.
testUnderLoad(
  "a lagging failover target first fetches the missing WAL from another standby",
  {},
  async ({ cluster, ledger, before }) => {
    const [, target] = await bothStandbys(cluster);
    await runCtl(cluster, "failover pause");
    // With its walsender frozen, the target receives no more WAL.
    await freezeProcessByTitle(before.primary, new RegExp(`walsender ${roleName(target.id)} `));
    const rowsThatTargetLacks = 20;
    await ledger.untilAcknowledged(rowsThatTargetLacks);

    await runCtl(cluster, `failover ${target.id} --yes`);

    const { primary } = await cluster.untilWritable(before.epoch);
    assertEquals(primary, target);
    await runCtl(cluster, "failover resume");
  },
);

/** Restarts a node's agent with a new listen address, and waits until PostgreSQL uses it. */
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

testSteps("a change of the listen address, there and back", {}, async (cluster, step) => {
  const { primary } = await cluster.settled();
  const [standby] = await bothStandbys(cluster);
  await primary.query("create table kept as select 1");

  for (const [role, node] of Object.entries({ "a standby": standby, "the primary": primary })) {
    await step(`is applied on ${role} without losing data`, async () => {
      await restartWithListenHost(cluster, node, "127.0.0.2");
      await restartWithListenHost(cluster, node, "127.0.0.1");

      const after = await cluster.settled();
      const { rows } = await after.primary.query("table kept");
      assertEquals(rows, [["1"]]);
    });
  }

  await step("is recorded as a restart of the primary", async () => {
    const [_bootstrap, firstChange] = (await cluster.history()).toReversed();

    assertEquals(firstChange?.reason, "restart");
  });
});

/** Another program on a node's PostgreSQL port. */
interface Squatter extends AsyncDisposable {
  /** Counts the startup packets for the user postgres that have reached it. */
  logins(): number;
}

function occupyPort({ port }: PgNode): Squatter {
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

/** Runs a function while another program has the PostgreSQL port of a dead node. */
async function whilePortIsTaken(node: PgNode, run: (squatter: Squatter) => Promise<void>): Promise<void> {
  await using squatter = occupyPort(node);
  await run(squatter);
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

/** Waits until a client can read the table `kept` through both ports of every node's connection router. */
async function untilAllRoutersServe({ nodes }: PgCluster): Promise<void> {
  for (const port of nodes.flatMap(({ router }) => [router.readWrite, router.readOnly])) {
    await until(async () => {
      using session = await connectPostgres({ address: { host: "127.0.0.1", port } });
      assertEquals((await session.query("table kept")).rows, [["1"]]);
    }, { what: `the router port ${port} leads to the cluster` });
  }
}

/** Waits until a write to the key-value store succeeds through a node, which takes a Raft quorum. */
async function untilRaftCommits(cluster: PgCluster, { id }: PgNode): Promise<void> {
  await until(async () => {
    const { code, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, id), "kv", "put", "a", "b"]);
    assertEquals(code, 0, err);
  }, { what: "two nodes commit" });
}

testSteps("a primary that returns to find its PostgreSQL port taken", {}, async (cluster, step) => {
  const { primary: taken, epoch } = await cluster.settled();
  await taken.query("create table kept as select 1");
  await taken.kill();

  await whilePortIsTaken(taken, async (squatter) => {
    taken.restart();

    const { primary } = await step("is replaced", () => cluster.untilWritable(epoch));

    await step("is reported by every node", () => untilAllReportTakenPort(cluster, taken));

    await step("has no client routed to that port", async () => {
      await untilAllRoutersServe(cluster);

      assertEquals(squatter.logins(), 0);
    });

    await step("still votes in Raft", async () => {
      const third = present(cluster.nodes.find((node) => node !== taken && node !== primary), "a third node");

      await third.killAgent();

      await untilRaftCommits(cluster, taken);
      third.restart();
    });
  });

  await step("rejoins once the port is free", async () => {
    await cluster.settled();

    assertEquals(await valueOn(taken, "table kept"), "1");
  });
});

async function shutDownCleanly(node: PgNode): Promise<void> {
  await node.agent.terminate();
  Deno.kill(present(node.postmaster(), "a postmaster"), "SIGINT");
  await node.stopped();
}

const OUTAGES = [
  { name: "power loss", stopPrimary: (node: PgNode): Promise<unknown> => node.kill() },
  { name: "clean shutdown", stopPrimary: shutDownCleanly },
];

for (const { name, stopPrimary } of OUTAGES) {
  testSteps(`after a ${name} with all nodes down, a primary whose port is taken`, {}, async (cluster, step) => {
    const { primary: taken, epoch } = await cluster.settled();
    await taken.query("create table kept as select 1");
    for (const standby of await bothStandbys(cluster)) await standby.kill();
    // No standby gets this commit, which gives the primary the most WAL.
    await taken.query("set synchronous_commit = local; create table unconfirmed ()");
    await stopPrimary(taken);

    await whilePortIsTaken(taken, async () => {
      await step("is replaced, although it has the most WAL", async () => {
        for (const node of cluster.nodes) node.restart();

        const { primary } = await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
        assertEquals(await valueOn(primary, "table kept"), "1");
      });

      await step("is reported by every node", () => untilAllReportTakenPort(cluster, taken));
    });

    await step("rejoins once the port is free", () => cluster.settled());
  });
}

testSteps("a single node whose PostgreSQL port is taken", { size: 1 }, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();
  await primary.kill();

  await step("reports the conflict", () =>
    whilePortIsTaken(primary, async () => {
      primary.restart();

      await untilAllReportTakenPort(cluster, primary);
    }));

  await step("accepts writes once the port is free", async () => {
    await cluster.untilWritable(epoch);

    await primary.query("create table written ()");
  });
});

function untilStatus(cluster: PgCluster, text: RegExp): Promise<void> {
  return until(async () => assertMatch((await tryCtl(cluster, "status")).out, text), { what: `status says ${text}` });
}

testWithProxies("a streaming standby that other nodes cannot reach", async ({ cluster }, proxies, step) => {
  const [standby] = await bothStandbys(cluster);
  await untilStatus(cluster, NODE_LOSS_TOLERATED);

  await step("does not count toward fault tolerance", async () => {
    proxies.cut(standby);
    const cutAtMs = performance.now();

    await untilStatus(cluster, /Fault tolerance is unknown|Writes may stop if a node is lost/);
    print(`"Survives" was claimed for ${Math.round(performance.now() - cutAtMs)} ms after the port was blocked`);
    await untilStatus(cluster, /Writes may stop if a node is lost[^]*cannot connect to PostgreSQL on node/);
  });

  await step("cannot be switched over to", async () => {
    const { err } = await tryCtl(cluster, `switchover ${standby.id} --yes`);

    assertMatch(err, /cannot connect to PostgreSQL on node/);
  });

  await step("counts again once it is reachable", async () => {
    proxies.heal();

    await untilStatus(cluster, NODE_LOSS_TOLERATED);
  });
});

// A standby streams the first segment of a new timeline from its beginning, and reads that file in place of the old
// timeline's. If the new primary dies halfway, the partial file hides WAL that the standby has. This is
// trap T46 in docs/internals/rules.md.

/** How far into its segment the next timeline forks. */
const FORK_BYTES = 512 * KB;
/** The timelines of consecutive epochs are this far apart. */
const TIMELINES_PER_EPOCH = 4;
/** The names of WAL segments and history files begin with their timeline. */
const TIMELINE_DIGITS = 8;

/** Fills a new segment up to `FORK_BYTES`, and returns the name that it will have on the next timeline. */
async function prepareFork(cluster: PgCluster, primary: PgNode): Promise<string> {
  const nextTimeline = present((await cluster.view()).primary, "a primary").timeline + TIMELINES_PER_EPOCH;
  await primary.query("select pg_switch_wal()");
  await primary.query(`select pg_logical_emit_message(true, 'test', repeat('x', ${FORK_BYTES}))`);
  const segment = await valueOn(primary, "select pg_walfile_name(pg_current_wal_insert_lsn())");
  return historyFileName(nextTimeline).slice(0, TIMELINE_DIGITS) + segment.slice(TIMELINE_DIGITS);
}

async function untilAllHaveSegment(nodes: readonly PgNode[], segment: string): Promise<void> {
  for (const { id, dataDir } of nodes) {
    await until(() => nullIfMissing(Deno.stat(join(dataDir, "pg_wal", segment))), {
      what: `node ${id} has ${segment}`,
    });
  }
}

const FATES_OF_OTHERS = [{ name: "keep running", othersCrash: false }, { name: "crash too", othersCrash: true }];

for (const { name, othersCrash } of FATES_OF_OTHERS) {
  testWithProxies(
    `one failover replaces a new primary that dies while sending its first segment, if the others ${name}`,
    async ({ cluster, before }, proxies) => {
      const [target, standby] = await bothStandbys(cluster);
      const others = [before.primary, standby];
      const firstSegment = await prepareFork(cluster, before.primary);
      // The others get the old timeline's segment once more (1), and then half of the new one's (0.5).
      proxies.limit(target, 1.5 * FORK_BYTES);
      const switchover = tryCtl(cluster, `switchover ${target.id} --yes`);
      const switchoverEpoch = before.epoch + 1;
      await untilAllHaveSegment(others, firstSegment);

      const crashing = othersCrash ? cluster.nodes : [target];
      await Promise.all(crashing.map((node) => node.kill()));
      for (const node of crashing.filter((node) => node !== target)) node.restart();

      const { epoch } = await cluster.untilWritable(switchoverEpoch, 40_000);
      assertEquals(epoch, switchoverEpoch + 1);

      proxies.limit(target, Infinity);
      target.restart();
      await switchover;
      await cluster.settled();
    },
  );
}

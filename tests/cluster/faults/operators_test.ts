/**
 * Tests how pgraft copes with what an operator does to PostgreSQL behind its back.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys, testUnderLoad, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const DISK_NOT_MOUNTED = /mount its disk/;

async function pgCtl({ dataDir }: PgNode, ...args: string[]): Promise<void> {
  const options = { args: ["-D", dataDir, "-l", "/dev/null", ...args], cwd: "/", ...nodeAccount() };
  assert((await new Deno.Command(findProgram("pg_ctl"), options).output()).success, `pg_ctl ${args.join(" ")}`);
}

async function queryValue(node: PgNode, sql: string): Promise<unknown> {
  return (await node.query(sql)).rows[0]?.[0];
}

testUnderLoad(
  "the cluster recovers from a SIGTERM to a standby's postmaster, and to the primary's",
  {},
  async ({ cluster, before }) => {
    const [standby] = await bothStandbys(cluster);
    const pid = present(standby.postmaster(), "a postmaster");

    Deno.kill(pid, "SIGTERM");
    await until(() => (standby.postmaster() ?? pid) !== pid || null, { what: "the standby starts again" });
    await cluster.settled();

    Deno.kill(present(before.primary.postmaster(), "a postmaster"), "SIGTERM");
    await cluster.untilWritable(before.epoch);
    await cluster.settled();
  },
);

testUnderLoad(
  "R13: a recovery target from ALTER SYSTEM does not end crash recovery early",
  { size: 1 },
  async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    await primary.query("alter system set recovery_target_time = '2001-01-01'");
    await primary.query("create table later ()");

    primary.killPostmaster();
    await cluster.untilWritable(epoch);
  },
);

Deno.test("R42: a lone primary that is stopped by hand keeps its unlogged tables", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    await primary.query("create unlogged table kept as select");

    await pgCtl(primary, "stop", "--no-wait");

    await cluster.untilWritable(epoch);
    assertEquals(await queryValue(primary, "select count(*) from kept"), "1");
  }));

Deno.test("R25: a server that is restarted with pg_ctl rejects client connections", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary } = await cluster.settled();

    await primary.killAgent();
    await pgCtl(primary, "restart");

    await assertRejects(() => connectPostgres({ address: { host: "127.0.0.1", port: primary.port, user: "app" } }));

    primary.restart();
    await cluster.settled();
  }));

Deno.test("a shell in the data directory does not hold up a restart", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary } = await cluster.settled();
    await using _shell = new Deno.Command("tail", { args: ["-f", "/dev/null"], cwd: primary.dataDir, ...nodeAccount() })
      .spawn();

    await runCtl(cluster, "node restart 1 --in-place --yes --timeout 30");
  }));

Deno.test("a configuration change is applied while the creation of a replication slot keeps failing", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.query(
      "select pg_create_physical_replication_slot('s' || i) from generate_series(1, current_setting('max_replication_slots')::int) i",
    );

    // The new node needs a replication slot, and none is free.
    const added = cluster.add(2);
    await untilLogged(primary, /all replication slots are in use/);

    await runCtl(cluster, "config set work_mem=17MB");
    await until(async () => await queryValue(primary, "show work_mem") === "17MB" || null, {
      what: "work_mem is applied",
    });

    await primary.query("select pg_drop_replication_slot('s1')");
    await added;
    await cluster.settled();
  }));

Deno.test("T30: limits from ALTER SYSTEM are overridden after a crash", () =>
  withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    await primary.query("select pg_create_logical_replication_slot('reader', 'pgoutput')");
    await primary.query("alter system set max_worker_processes = 4");
    await primary.query("alter system set max_connections = 200");

    await primary.killAgent();
    await pgCtl(primary, "stop", "--mode", "immediate");
    primary.restart();

    await cluster.untilWritable(epoch);
    assertEquals(
      await queryValue(
        primary,
        "select count(*) from pg_settings where source = 'configuration file' and name in ('max_worker_processes', 'max_connections')",
      ),
      "0",
    );
  }));

Deno.test("neither a start nor eject replays WAL into the empty mount point of a tablespace", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const run = await localCommandOf(primary.agent);
    const [location, volume] = [join(cluster.root, "space"), join(cluster.root, "volume")];
    await Deno.mkdir(location);
    await chownToNodeUser(location);
    await primary.query(`create tablespace space location '${location}'`);
    await primary.query("create table spaced tablespace space as select 0");
    await primary.query("checkpoint");
    await primary.query("insert into spaced select generate_series(1, 99)");

    // The tablespace's volume is unmounted, which leaves an empty directory.
    await primary.kill();
    await Deno.rename(location, volume);
    await Deno.mkdir(location);
    await chownToNodeUser(location);

    assertMatch((await run("eject --dry-run")).text, DISK_NOT_MOUNTED);
    primary.restart();
    await untilStatusMessage(cluster, primary, DISK_NOT_MOUNTED);

    await Deno.rename(volume, location);
    await cluster.untilWritable(epoch);
    assertEquals(await queryValue(primary, "select count(*) from spaced"), "100");
  }));

Deno.test("R23: a data directory that was moved behind a symlink is not used until pgraft restarts", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const { dataDir } = primary;

    primary.agent.process().signal("SIGSTOP");
    await pgCtl(primary, "stop");
    await Deno.rename(dataDir, `${dataDir}-big`);
    await Deno.symlink(`${dataDir}-big`, dataDir);
    primary.agent.process().signal("SIGCONT");

    await untilStatusMessage(cluster, primary, /has moved to/);

    await primary.killAgent();
    primary.restart();
    await cluster.untilWritable(epoch);

    // pg_ctl still finds the server through the symlink.
    await pgCtl(primary, "status");
    await primary.killAgent();
    await pgCtl(primary, "stop");
  }));

Deno.test("a standby that has lost a tablespace waits for an operator to reinitialize it", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const location = join(cluster.root, "space");
    await Deno.mkdir(location);
    await chownToNodeUser(location);
    await cluster.node(1).query(`create tablespace space location '${location}'`);
    await cluster.node(1).query("create table spaced tablespace space as select 0");
    const standby = await cluster.add(2);
    await cluster.settled();

    await standby.kill();
    const links = join(standby.dataDir, "pg_tblspc");
    for await (const { name } of Deno.readDir(links)) {
      await Deno.remove(await Deno.realPath(join(links, name)), { recursive: true });
    }
    standby.restart();

    await untilStatusMessage(cluster, standby, DISK_NOT_MOUNTED);

    await runCtl(cluster, "node reinit 2 --yes --timeout 60");
    await cluster.settled();
    assertEquals((await standby.queryLocally("select * from spaced")).rows, [["0"]]);
  }));

Deno.test("an in-place tablespace survives a crash", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    using session = await primary.connect();
    await session.query("set allow_in_place_tablespaces = on");
    await session.query("create tablespace space location ''");
    await session.query("checkpoint");
    await session.query("create table spaced tablespace space as select 0");

    primary.killPostmaster();

    await cluster.untilWritable(epoch);
    assertEquals(await queryValue(primary, "select count(*) from spaced"), "1");
  }));

Deno.test("R42: a logical consumer that confirms nothing does not turn a restart into a crash", () =>
  withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    // The walsender would otherwise give up on a silent consumer by itself.
    await primary.query("alter role postgres set wal_sender_timeout = 0");
    await primary.query("create unlogged table kept as select; create publication everything");
    await primary.query("select pg_create_logical_replication_slot('reader', 'pgoutput')");

    const connection = ["-h", join(primary.agent.directory, "run"), "-p", String(primary.port), "-U", "postgres"];
    const pluginOptions = ["-o", "proto_version=1", "-o", "publication_names=everything"];
    const args = [...connection, "-d", "postgres", "--start", "--no-loop", "-S", "reader", ...pluginOptions, "-f", "-"];
    const reader = new Deno.Command(findProgram("pg_recvlogical"), { args, cwd: "/", stdout: "null", ...nodeAccount() })
      .spawn();
    try {
      await until(
        async () => await queryValue(primary, "select pid from pg_stat_replication where state = 'streaming'") ?? null,
        { what: "the consumer streams" },
      );

      reader.kill("SIGSTOP");
      await primary.query("create table unconfirmed as select");
      // A reload makes the agent inspect the server again.
      await runCtl(cluster, "config set work_mem=17MB");
      await runCtl(cluster, "node restart 1 --in-place --yes --timeout 120");

      // A crash would have emptied the unlogged table.
      assertEquals(await queryValue(primary, "select count(*) from kept"), "1");
    } finally {
      reader.kill("SIGKILL");
      await reader.status;
    }
  }));

/**
 * Tests how pgraft copes with what an operator does to PostgreSQL behind its back.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * Every restart of a primary's PostgreSQL begins a new epoch. A test under load has clients insert rows throughout, and
 * fails if an acknowledged row is lost. `runCtl()` runs `pgraft ctl` and expects success. The steps of a test share its
 * cluster, and run in order until one fails. The rules and traps that comments cite are in docs/internals/rules.md.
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
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

const DISK_NOT_MOUNTED = /mount its disk/;

/** Runs pg_ctl on a node's data directory, and expects success. */
async function pgCtl({ dataDir }: PgNode, ...args: string[]): Promise<void> {
  const options = { args: ["-D", dataDir, "-l", "/dev/null", ...args], cwd: "/", ...nodeAccount() };
  assert((await new Deno.Command(findProgram("pg_ctl"), options).output()).success, `pg_ctl ${args.join(" ")}`);
}

async function queryValue(node: PgNode, sql: string): Promise<unknown> {
  return (await node.query(sql)).rows[0]?.[0];
}

async function createNodeDirectory(path: string): Promise<void> {
  await Deno.mkdir(path);
  await chownToNodeUser(path);
}

/** Creates the tablespace `space`, and in it the table `spaced` with the single row 0. */
async function createTablespaceWithTable(primary: PgNode, location: string): Promise<void> {
  await createNodeDirectory(location);
  await primary.query(`create tablespace space location '${location}'`);
  await primary.query("create table spaced tablespace space as select 0");
}

testStepsUnderLoad("the cluster recovers from a SIGTERM", {}, async ({ cluster, before }, step) => {
  await step("to a standby's postmaster", async () => {
    const [standby] = await bothStandbys(cluster);
    const oldPid = present(standby.postmaster(), "a postmaster");

    Deno.kill(oldPid, "SIGTERM");

    await until(() => {
      const pid = standby.postmaster();
      return pid === oldPid ? null : pid;
    }, { what: "the standby starts again" });
    await cluster.settled();
  });

  await step("to the primary's postmaster", async () => {
    Deno.kill(present(before.primary.postmaster(), "a postmaster"), "SIGTERM");

    await cluster.untilWritable(before.epoch);
    await cluster.settled();
  });
});

// Rule R13: a node's position is the end of the WAL on its disk, and it replays all of that before it is promoted.
testUnderLoad(
  "a recovery target from ALTER SYSTEM does not end crash recovery early",
  { size: 1 },
  async ({ cluster, before: { primary, epoch } }) => {
    // This target precedes every commit, so a recovery that obeyed it would lose the clients' rows.
    await primary.query("alter system set recovery_target_time = '2001-01-01'");
    await primary.query("create table later ()");

    primary.killPostmaster();

    await cluster.untilWritable(epoch);
  },
);

// Rule R42: after a clean shutdown, a primary starts without recovery, which would empty its unlogged tables.
Deno.test("a lone primary that is stopped by hand keeps its unlogged tables", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    // A select without columns yields one row.
    await primary.query("create unlogged table kept as select");

    await pgCtl(primary, "stop", "--no-wait");

    await cluster.untilWritable(epoch);
    assertEquals(await queryValue(primary, "select count(*) from kept"), "1");
  }));

// Rule R25: any start outside pgraft gives a standby that rejects clients, so that there is never a second primary.
Deno.test("a server that is restarted with pg_ctl rejects client connections", () =>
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
    // This idle process has the user and the working directory of PostgreSQL's own processes.
    const options = { args: ["-f", "/dev/null"], cwd: primary.dataDir, ...nodeAccount() };
    await using _shell = new Deno.Command("tail", options).spawn();

    // The command would time out if the agent waited for that process to exit.
    await runCtl(cluster, "node restart 1 --in-place --yes --timeout 30");
  }));

testSteps("while a new node waits for a free replication slot", { size: 1 }, async (cluster, step) => {
  const { primary } = await cluster.settled();
  await primary.query(
    `select pg_create_physical_replication_slot('s' || i)
       from generate_series(1, current_setting('max_replication_slots')::int) i`,
  );
  const adding = cluster.add(2);
  await untilLogged(primary, /all replication slots are in use/);

  await step("a configuration change is still applied", async () => {
    await runCtl(cluster, "config set work_mem=17MB");

    await until(async () => assertEquals(await queryValue(primary, "show work_mem"), "17MB"), {
      what: "work_mem is applied",
    });
  });

  await step("dropping a slot lets the node in", async () => {
    await primary.query("select pg_drop_replication_slot('s1')");

    await adding;
    await cluster.settled();
  });
});

// Trap T30: a hot standby needs limits such as max_connections at least as high as those that its WAL records.
Deno.test("limits from ALTER SYSTEM are overridden after a crash", () =>
  withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    // With a logical slot, PostgreSQL can recover only as a hot standby, which enforces these limits.
    await primary.query("select pg_create_logical_replication_slot('reader', 'pgoutput')");
    await primary.query("alter system set max_worker_processes = 4");
    await primary.query("alter system set max_connections = 200");

    await primary.killAgent();
    await pgCtl(primary, "stop", "--mode", "immediate");
    primary.restart();

    await cluster.untilWritable(epoch);
    const limitsFromAlterSystem = await primary.query(
      `select name from pg_settings
        where source = 'configuration file' and name in ('max_worker_processes', 'max_connections')`,
    );
    assertEquals(limitsFromAlterSystem.rows, []);
  }));

testSteps("after a crash, with a tablespace's disk not mounted", { size: 1 }, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();
  const runPgraft = await localCommandOf(primary.agent);
  const mountPoint = join(cluster.root, "space");
  const unmountedDisk = join(cluster.root, "volume");
  // Of 100 rows, 99 come after the checkpoint. Replaying them into the empty mount point would lose the first.
  await createTablespaceWithTable(primary, mountPoint);
  await primary.query("checkpoint");
  await primary.query("insert into spaced select generate_series(1, 99)");
  await primary.kill();
  await Deno.rename(mountPoint, unmountedDisk);
  await createNodeDirectory(mountPoint);

  await step("pgraft eject, which would start a plain PostgreSQL, asks for the disk", async () => {
    const { text } = await runPgraft("eject --dry-run");

    assertMatch(text, DISK_NOT_MOUNTED);
  });

  await step("a starting node asks for the disk", async () => {
    primary.restart();

    await untilStatusMessage(cluster, primary, DISK_NOT_MOUNTED);
  });

  await step("all rows are recovered once the disk is mounted", async () => {
    await Deno.rename(unmountedDisk, mountPoint);

    await cluster.untilWritable(epoch);
    assertEquals(await queryValue(primary, "select count(*) from spaced"), "100");
  });
});

/** Stops PostgreSQL and replaces its data directory with a symlink, while the agent is frozen. */
async function moveDataBehindSymlink(node: PgNode): Promise<void> {
  const { agent, dataDir } = node;
  agent.process().signal("SIGSTOP");
  await pgCtl(node, "stop");
  await Deno.rename(dataDir, `${dataDir}-big`);
  await Deno.symlink(`${dataDir}-big`, dataDir);
  agent.process().signal("SIGCONT");
}

// Rule R23: the agent recognizes the processes of PostgreSQL by their working directory, the data directory.
testSteps("a data directory that is moved behind a symlink", { size: 1 }, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();

  await step("is reported by the running agent", async () => {
    await moveDataBehindSymlink(primary);

    await untilStatusMessage(cluster, primary, /has moved to/);
  });

  await step("is used once the agent restarts", async () => {
    await primary.killAgent();
    primary.restart();

    await cluster.untilWritable(epoch);
  });

  await step("still works with pg_ctl", async () => {
    await pgCtl(primary, "status");
    await primary.killAgent();
    await pgCtl(primary, "stop");
  });
});

async function deleteTablespaceDirectories({ dataDir }: PgNode): Promise<void> {
  const links = join(dataDir, "pg_tblspc");
  for await (const { name } of Deno.readDir(links)) {
    await Deno.remove(await Deno.realPath(join(links, name)), { recursive: true });
  }
}

testSteps("a standby that has lost a tablespace", { size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster, step) => {
  await createTablespaceWithTable(cluster.node(1), join(cluster.root, "space"));
  const standby = await cluster.add(2);
  await cluster.settled();
  await standby.kill();
  await deleteTablespaceDirectories(standby);

  await step("asks for its disk", async () => {
    standby.restart();

    await untilStatusMessage(cluster, standby, DISK_NOT_MOUNTED);
  });

  await step("gets it back through reinit", async () => {
    await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);
    await cluster.settled();

    const { rows } = await standby.queryLocally("select * from spaced");
    assertEquals(rows, [["0"]]);
  });
});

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

/** Streams the publication `everything` from the slot `reader` with pg_recvlogical. Disposal kills it. */
function startConsumer({ agent, port }: PgNode): AsyncDisposable & { freeze(): void } {
  const connection = ["-h", join(agent.directory, "run"), "-p", String(port), "-U", "postgres"];
  const pluginOptions = ["-o", "proto_version=1", "-o", "publication_names=everything"];
  const args = [...connection, "-d", "postgres", "--start", "--no-loop", "-S", "reader", ...pluginOptions, "-f", "-"];
  const options = { args, cwd: "/", stdout: "null", ...nodeAccount() } as const;
  const child = new Deno.Command(findProgram("pg_recvlogical"), options).spawn();
  return {
    freeze: () => child.kill("SIGSTOP"),
    async [Symbol.asyncDispose](): Promise<void> {
      child.kill("SIGKILL");
      await child.status;
    },
  };
}

// Rule R42: after a clean shutdown, a primary starts without recovery.
Deno.test("a logical consumer that confirms nothing does not turn a restart into a crash", () =>
  withPgCluster({ size: 1, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    // The walsender would otherwise give up on a silent consumer by itself.
    await primary.query("alter role postgres set wal_sender_timeout = 0");
    await primary.query("create unlogged table kept as select; create publication everything");
    await primary.query("select pg_create_logical_replication_slot('reader', 'pgoutput')");
    await using consumer = startConsumer(primary);
    const walsenderPid = "select pid from pg_stat_replication where state = 'streaming'";
    await until(async () => await queryValue(primary, walsenderPid) ?? null, { what: "the consumer streams" });
    consumer.freeze();
    await primary.query("create table unconfirmed as select");
    // A reload makes the agent inspect the server again.
    await runCtl(cluster, "config set work_mem=17MB");

    await runCtl(cluster, "node restart 1 --in-place --yes --timeout 120");

    // A crash would have emptied the unlogged table.
    assertEquals(await queryValue(primary, "select count(*) from kept"), "1");
  }));

/**
 * Tests `pgraft eject`, which turns a node's data directory into a plain PostgreSQL server, on nodes in unusual states.
 *
 * A node's "agent" is its pgraft process. `run()` runs a pgraft command on the node, and `ejectAndStart()` ejects it
 * and runs the start command that it prints. `queryAsClient()` returns one value, as the user `app`. Every cluster has
 * an empty table `ledger`. The steps of a test share its cluster, and run in order.
 *
 * `assertRefused()` expects a command to exit with 1 and the given error. `fingerprintOf()` is a checksum of a node's
 * files. A cluster has three nodes by default, and `LONG_TIMEOUT_FLAGS` keep a busy machine from causing a failover.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { parseLsn, pathExists, present } from "../../base/mod.ts";
import { historyFileName, readControl, walSegmentName } from "../../pg/instance/mod.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { joinTokensIn } from "../kits/nodes/init_kit.ts";
import { canMakeNetworks, chownToNodeUser, startProcess, until } from "../kits/nodes/mod.ts";
import { type LocalCommand, localCommandOf } from "../kits/nodes/recover_kit.ts";
import { assertRefused, ejectAndStart, queryAsClient, runScript, startCommandIn } from "../kits/postgres/eject_kit.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  valueOn,
  writeWal,
} from "../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, processesNaming, withPgCluster } from "../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../kits/postgres/scenario_kit.ts";
import { findProgram } from "../kits/programs.ts";
import { EJECT } from "../wording/patterns/eject.ts";

const INCONSISTENT = /cloned or rewound, and is not consistent/;
/** The exit code of a command that needs a confirmation. */
const USAGE_ERROR = 2;

const COUNT_ROWS = "select count(*) from ledger";
const INSERT_100_ROWS = "insert into ledger select 1, generate_series(1, 100)";
const TIMELINE = "select timeline_id from pg_control_checkpoint()";
const SLOTS = "select coalesce(string_agg(slot_name, ','), '') from pg_replication_slots";
const SINGLE_NODE = { size: 1, flags: LONG_TIMEOUT_FLAGS };

/** The kit names these pg_hba rules `rule0` and `rule1`. */
const REJECT_RULES = ["host template1 app all reject", "host template1 postgres all reject"];

/** Gives a primary the objects and settings that must survive an ejection, and a slot of pgraft's that must not. */
async function customize(cluster: PgCluster, node: PgNode): Promise<void> {
  const space = await createNodeDirectory(join(cluster.root, "space"));
  await node.query(`create tablespace space location '${space}'`);
  await node.query("create unlogged table cache tablespace space as select 7 n; grant all on cache to app");
  await node.query("select pg_create_logical_replication_slot('mine', 'pgoutput')");
  await node.query("select pg_create_physical_replication_slot('pgraft_archive')");
  await node.query("alter system set maintenance_work_mem = '77MB'");
  await runCtl(cluster, "config set work_mem=6MB");
  await runCtl(cluster, "config set --unset hba.rule0");
  await untilShown(node, "work_mem", "6MB");
  await node.query("checkpoint");
}

const CUSTOMIZED_NODE = { ...SINGLE_NODE, parameters: { work_mem: "5MB", wal_level: "logical" }, hba: REJECT_RULES };

Deno.test("ejecting a cleanly stopped primary", (t) =>
  withPgCluster(CUSTOMIZED_NODE, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    await customize(cluster, node);
    const timeline = await valueOn(node, TIMELINE);

    await t.step(
      "is refused while pgraft runs",
      () => assertRefused(run, "eject --yes", /pgraft is still running on node1/),
    );

    await t.step("is refused while only PostgreSQL runs", async () => {
      await run("stop");

      await assertRefused(run, "eject --yes", /still in use by process/);
    });

    await run("stop --postgres");
    // If the ejection kept this setting, the logical slot would prevent the server's start.
    await appendToAutoConf(node, "wal_level = 'minimal'");
    const stoppedFiles = await fingerprintOf(node);

    await t.step("changes nothing in a dry run", async () => {
      const { text } = await run("eject --dry-run");

      assertMatch(text, /cleanly stopped primary[^]*Eject only one node[^]*nothing was changed/);
      assertEquals(await fingerprintOf(node), stoppedFiles);
    });

    await t.step("changes nothing without a confirmation", async () => {
      const { code } = await run("eject");

      assertEquals(code, USAGE_ERROR);
      assertEquals(await fingerprintOf(node), stoppedFiles);
    });

    const startCommand = startCommandIn(await ejectAndStart(run));
    const postmaster = node.postmaster();

    await t.step("makes pgraft's other commands leave the server alone", async () => {
      await assertRefused(run, "serve", EJECT.alreadyEjected);
      await assertRefused(run, "wipe --yes", /ejected/);
      await assertRefused(run, "rejoin --force", /ejected/);
      await assertRefused(run, "recover --lost 2", /ejected/);
      await run("stop --postgres");

      // The postmaster still has its PID.
      assertEquals(node.postmaster(), postmaster);
    });

    await t.step("only prints the start command again when it is repeated", async () => {
      const { text } = await run("eject --yes");

      assertEquals(startCommandIn(text), startCommand);
      assertEquals(node.postmaster(), postmaster);
    });

    await t.step("leaves a server that starts and accepts writes without any of pgraft's files", async () => {
      await runProgram(node, "pg_ctl", `-D ${node.dataDir} stop`);
      await deletePgraftFiles(node);

      await runScript(startCommand);

      await queryAsClient(node, INSERT_100_ROWS);
    });

    await t.step("keeps the rows of an unlogged table", async () => {
      // `customize()` has created the unlogged table with this one row.
      assertEquals(await queryAsClient(node, "select n from cache"), "7");
    });

    await t.step("keeps the timeline", async () => {
      assertEquals(await queryAsClient(node, TIMELINE), timeline);
    });

    await t.step("keeps only the user's slots", async () => {
      // The node also had pgraft's slot pgraft_archive.
      assertEquals(await queryAsClient(node, SLOTS), "mine");
    });

    await t.step("keeps the settings of ctl config and of ALTER SYSTEM", async () => {
      // ctl config has raised work_mem from its initial 5MB. The other value is from ALTER SYSTEM.
      assertEquals(await queryAsClient(node, "show work_mem"), "6MB");
      assertEquals(await queryAsClient(node, "show maintenance_work_mem"), "77MB");
    });

    await t.step("resets the settings that only a pgraft node needs", async () => {
      assertEquals(await queryAsClient(node, "show restart_after_crash"), "on");
      assertEquals(await queryAsClient(node, "show synchronous_standby_names"), "");
      assertEquals(await queryAsClient(node, "select current_setting('pgraft.node_id', true)"), "");
    });

    await t.step("keeps TLS", async () => {
      assertEquals(await queryAsClient(node, "select ssl from pg_stat_ssl where pid = pg_backend_pid()"), "t");
    });

    await t.step("keeps the pg_hba rule that rejects postgres, and not the removed one for app", async () => {
      await assertRejects(
        () => node.connect("template1"),
        Error,
        "rejects connection",
      );
      const address = { host: "127.0.0.1", port: node.port, user: "app" };
      using _admitted = await connectPostgres({ address, database: "template1" });
    });
  }));

Deno.test("ejecting a crashed standby", (t) =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    const [other, standby] = await bothStandbys(cluster);
    const run = await localCommandOf(standby.agent);
    // A standby keeps its logical slots from PostgreSQL 17 on.
    const hasSlot = Number(await valueOn(primary, "show server_version_num")) >= 170_000;
    if (hasSlot) await createLogicalSlot(standby, primary);
    // The standby receives 100 rows, and crashes before it has replayed them.
    await insertWithoutReplayOn(standby, primary);
    const timeline = Number(await valueOn(primary, TIMELINE));
    await standby.kill();
    const crashedFiles = await fingerprintOf(standby);

    await t.step("is refused while other agents are reachable", async () => {
      const [lowerId, higherId] = [primary.id, other.id].toSorted();

      await assertRefused(run, "eject --yes", new RegExp(`pgraft on node${lowerId} at .*pgraft on node${higherId}`));

      assertEquals(await fingerprintOf(standby), crashedFiles);
    });

    await t.step("is refused while only another node's PostgreSQL is reachable", async () => {
      await primary.kill();
      await other.agent.terminate();

      await assertRefused(run, "eject --yes", new RegExp(`still reachable: PostgreSQL on node${other.id} at`));

      assertEquals(await fingerprintOf(standby), crashedFiles);
    });

    await t.step("succeeds with a warning once all other nodes are down", async () => {
      await other.kill();

      const output = await ejectAndStart(run);

      assertMatch(
        output,
        new RegExp(`may be missing the latest commits acknowledged by the primary node${primary.id}`),
      );
    });

    await t.step("replays the WAL that it had only received", () => assertHasRows(standby, 100));

    await t.step("switches to a new timeline", async () => {
      assert(Number(await queryAsClient(standby, TIMELINE)) > timeline);
    });

    await t.step("keeps only the user's slots", async () => {
      assertEquals(await queryAsClient(standby, SLOTS), hasSlot ? "mine" : "");
    });
  }));

Deno.test("a crashed primary is ejected even if it cannot open as a hot standby and nobody can log in", () => {
  const parameters = { max_prepared_transactions: "2", max_locks_per_transaction: "100" };
  return withPgCluster({ ...SINGLE_NODE, parameters }, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    // The next start would have no room for a prepared transaction.
    await runCtl(cluster, "config set max_prepared_transactions=0");
    using session = await node.connect();
    using other = await node.connect();
    const execute = (sql: string): Promise<unknown> => session.query(sql, LONG_STATEMENT_MS);
    await execute(INSERT_100_ROWS);

    // A prepared transaction holds more locks than a hot standby has room for.
    await execute(sqlLoop(10_000, "execute format('create table t%s ()', i); if i % 500 = 0 then commit; end if"));
    await execute(`begin; ${sqlLoop(10_000, "execute format('lock t%s', i)")}; prepare transaction 'many'`);
    // An open transaction has so many subtransactions that a hot standby gets no snapshot.
    await execute(
      `begin; ${sqlLoop(100, "begin insert into ledger values (2, i); exception when others then null; end")}`,
    );
    // The superuser may not log in, and a replayed lock would block all other logins.
    await other.query("alter role postgres nologin");
    await other.query("begin; lock pg_authid; checkpoint", LONG_STATEMENT_MS);
    await node.kill();

    const output = await ejectAndStart(run);

    assertMatch(output, /last known primary[^]*Recovery completed on timeline/);
    await assertHasRows(node, 100);
    assertEquals(await queryAsClient(node, "select gid from pg_prepared_xacts"), "many");
  });
});

Deno.test("a crashed primary is ejected despite pending settings that would break its recovery", () =>
  withPgCluster({ ...SINGLE_NODE, parameters: { wal_level: "logical" } }, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    // This wal_level is too low for the slot, the connections are too few for the WAL, and the target is in the past.
    await runCtl(cluster, "config set wal_level=replica");
    await node.query("select pg_create_logical_replication_slot('mine', 'pgoutput')");
    await node.query("alter system set max_connections = 7");
    await node.query("alter system set recovery_target_time = '2001-01-01'");
    await node.query(INSERT_100_ROWS);
    await node.kill();

    await ejectAndStart(run);

    assertEquals(await queryAsClient(node, "select slot_name from pg_replication_slots"), "mine");
    // The ejection has raised it to what the WAL requires.
    assertNotEquals(await queryAsClient(node, "show max_connections"), "7");
  }));

Deno.test("ejecting a primary that has crashed close to wraparound, with a corrupted Raft log", (t) =>
  withPgCluster({ ...SINGLE_NODE, parameters: { work_mem: "5MB" } }, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    await node.query(INSERT_100_ROWS);
    await runCtl(cluster, "config set work_mem=6MB");
    await untilShown(node, "work_mem", "6MB");
    await run("stop --postgres");
    await crashNearWraparound(node);
    await runScript(`cd ${node.agent.directory}; for file in $(find raft -type f); do echo damaged > $file; done`);

    const output = await ejectAndStart(run);

    await t.step("warns of the Raft log before it recovers", () => {
      assertMatch(output, /Could not read the Raft log of node1[^]*Verify manually[^]*Recovery completed/);
    });

    await t.step("keeps the rows", async () => {
      assertEquals(await queryAsClient(node, COUNT_ROWS), "100");
    });

    await t.step("keeps a setting that was changed through the Raft log", async () => {
      assertEquals(await queryAsClient(node, "show work_mem"), "6MB");
    });
  }));

const ARCHIVING_PAIR = {
  size: 2,
  flags: LONG_TIMEOUT_FLAGS,
  parameters: { archive_mode: "on", archive_command: "false" },
};

Deno.test("a server that is ejected after its agent was killed", (t) =>
  withPgCluster(ARCHIVING_PAIR, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    const repository = await createNodeDirectory(join(cluster.root, "target"));
    // This segment waits to be archived, since archive_command fails.
    await node.query("select pg_switch_wal()");

    // Frozen, the guard notices the agent's death only after the ejection.
    const guards = guardsOf(node);
    assert(guards.length > 0);
    for (const pid of guards) Deno.kill(pid, "SIGSTOP");
    await node.killAgent();
    await cluster.node(2).kill();
    await runProgram(node, "pg_ctl", `-D ${node.dataDir} -m immediate stop`);
    await appendToAutoConf(node, `archive_command = 'cp %p ${repository}/%f'`);

    const output = await ejectAndStart((line) => run(`${line} --backup-repository ${repository}`));

    await t.step("is not stopped by that agent's guard", async () => {
      for (const pid of guards) Deno.kill(pid, "SIGCONT");

      await until(() => guardsOf(node).length === 0 || null, { what: "the guard has ended" });
      assertEquals(await queryAsClient(node, "select 1"), "1");
    });

    await t.step("archives nothing into the cluster's backup repository", async () => {
      assertMatch(output, /Archiving was disabled/);
      assertEquals(await queryAsClient(node, "show archive_mode"), "off");
      assertEquals(await Array.fromAsync(Deno.readDir(repository)), []);
    });
  }));

/** Enough rows that their replay can be interrupted. */
const CRASHED_ROWS = 300_000;

/** A crashed primary with {@linkcode CRASHED_ROWS} rows, whose files can be restored for each step. */
interface Crash {
  readonly node: PgNode;
  readonly run: LocalCommand;
  readonly timeline: number;
  readonly segmentBytes: number;
  /** The path of a base backup from before the rows. It stands for a clone that has not recovered yet. */
  readonly baseBackup: string;
  /** `pgraft eject --yes` for this node, to start as a process that can be killed. */
  readonly ejectCommand: { readonly command: string; readonly args: string[] };
  /** Kills the node, restores its files as of the crash, and runs a shell script in its data directory. */
  restore(script?: string): Promise<void>;
}

const FILES_THAT_EJECT_WRITES = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "recovery.signal",
  "standby.signal",
  "pg_ident.conf",
  "pg_hba.conf",
];

Deno.test("ejecting a crashed primary after an unfinished operation", (t) =>
  withPgCluster(SINGLE_NODE, async (cluster) => {
    const crash = await crashPrimary(cluster);

    await runRefusalSteps(t, crash);
    await runResumptionSteps(t, crash);
  }));

Deno.test(`following docs/runbooks/uninstall.md on two machines (${MACHINES_NEED})`, {
  ignore: !canMakeNetworks(),
}, (t) =>
  withMachines(async ({ add }) => {
    const one = withPublicSocket(await add("10.0.0.1"));
    const two = withPublicSocket(await add("10.0.0.2"));
    const psql = "sudo -u postgres psql -h /run/postgresql -qXAtc";
    const start = "systemctl enable --now pgraft";
    for (const machine of [one, two]) await machine.run("install -d -o postgres /run/postgresql");
    const [token] = joinTokensIn(await one.run(`pgraft init --address 10.0.0.1 --yes; ${start}`));
    await two.run(`pgraft init --join ${token} --yes; ${start}`);
    await one.retry(`${psql} 'create table t as select 7 n'`);
    await two.retry(`${psql} 'table t'; pgraft ctl health`);
    // Disables the service, and stops PostgreSQL.
    for (const machine of [two, one]) await machine.run(docBlock("docs/runbooks/uninstall.md#eject-stop"));

    await t.step("a dry run shows the node's WAL position", async () => {
      // Runs `pgraft eject --dry-run`.
      const output = await one.run(docBlock("docs/runbooks/uninstall.md#eject-compare"));

      assertMatch(output, /The WAL position of this node is LSN/);
    });

    await t.step("the ejected first node accepts writes as a plain server", async () => {
      // Runs `pgraft eject`. It asks for confirmation only in a terminal, which `script` provides.
      const output = await one.run(`echo y | script -qec '${docBlock("docs/runbooks/uninstall.md#eject")}' /dev/null`);
      const [startCommand] = present(/sudo -u postgres .* start/.exec(output), "the start command");
      await one.run(startCommand);

      assertEquals(await one.run(`${psql} 'update t set n = 8 returning n'`), "8");
    });

    // The user changes their mind, and revives the cluster from the second node.
    await one.run(`sudo -u postgres ${findProgram("pg_ctl")} -D /var/lib/pgraft/pg stop`);
    await two.run(`pgraft recover --lost 1; ${start}`);
    const replaceToken = joinTokensIn(await two.retry("pgraft ctl token join")).join();
    const rejoin = `pgraft init --join ${replaceToken} --replace node1 --yes`;

    await t.step("the first node cannot rejoin over its ejected data", async () => {
      const error = await one.run(`if ${rejoin}; then exit 1; fi`);

      assertMatch(error, /was ejected, and may be in use/);
    });

    await t.step("once that data is moved away, it rejoins without the write that followed the ejection", async () => {
      await one.run("mv /var/lib/pgraft/pg /var/lib/plain");

      // The recovered node first removes the lost member, and until then says to try again.
      await one.retry(rejoin);
      await one.run(start);

      assertEquals(await one.retry(`${psql} 'table t'`), "7");
    });
  }));

async function runRefusalSteps(t: Deno.TestContext, crash: Crash): Promise<void> {
  const { dataDir } = crash.node;
  const replaceWithBaseBackup = `cd /; rm -r ${dataDir}; cp -a ${crash.baseBackup} ${dataDir}`;

  // A clone is built in `.pgraft-new`.
  await t.step("refuses an unfinished clone", async () => {
    await crash.restore(`cd /; mv ${dataDir} ${dataDir}.pgraft-new`);
    await assertRefusedUnchanged(crash, /A clone into .* did not finish/);
  });

  await t.step("refuses a data directory that is being re-cloned", async () => {
    await crash.restore(`mkdir ${dataDir}.pgraft-new`);
    await assertRefusedUnchanged(crash, /A clone .* or remove .*pgraft-new/);
  });

  await t.step("refuses a clone that is not consistent yet", async () => {
    await crash.restore(replaceWithBaseBackup);
    await assertRefusedUnchanged(crash, INCONSISTENT);
  });

  await t.step("refuses an unfinished rewind", async () => {
    // This file exists while pg_rewind runs.
    await crash.restore(`touch ${dataDir}.rewinding`);
    await assertRefusedUnchanged(crash, /A rewind .* did not finish/);
  });

  await t.step("refuses a data directory without its WAL segments", async () => {
    // The name of a segment has 24 digits.
    await crash.restore("rm pg_wal/????????????????????????");
    await assertRefusedUnchanged(crash, /WAL .* before the consistent recovery point/);
  });

  await t.step("refuses an unfinished upgrade", async () => {
    // pgraft stages an upgrade in this directory, and pg_upgrade --link renames the old pg_control.
    await crash.restore(`mkdir -p ${dataDir}.pgraft-upgrade/new; mv global/pg_control global/pg_control.old`);
    await assertRefusedUnchanged(crash, /upgrade .* did not finish/);
  });

  await t.step("refuses a clone that was started without all its WAL", async () => {
    await crash.restore(replaceWithBaseBackup);
    await startWithoutLaterWal(crash);
    await assertRefused(crash.run, "eject --yes", INCONSISTENT);
  });
}

async function runResumptionSteps(t: Deno.TestContext, crash: Crash): Promise<void> {
  const { node, run } = crash;

  await t.step("succeeds after an interrupted promotion", async () => {
    await crash.restore(leavePromotionFiles(crash));

    await assertEjectsCompletely(crash);
  });

  for (const file of FILES_THAT_EJECT_WRITES) {
    await t.step(`resumes after failing to write ${file}`, async () => {
      // A directory at the path of the temporary file makes that one write fail.
      const obstacle = `${file}.pgraft-new`;
      await crash.restore(`mkdir -p ${obstacle}/x`);
      await assertRefused(run, "eject --yes", /run pgraft eject again/);
      await assertRefused(run, "serve", /did not finish: run pgraft eject again/);
      await until(() => node.processes().length === 0 || node.postmaster(), { what: "its server has settled" });

      await Deno.remove(join(node.dataDir, obstacle), { recursive: true });

      await assertEjectsCompletely(crash);
    });
  }

  await t.step("resumes if it stopped before recording its completion", async () => {
    await crash.restore();
    assertEquals((await run("eject --yes")).code, 0);
    // This file records the progress of an ejection, which is "begun" and then "done".
    await Deno.writeTextFile(join(node.agent.directory, "ejected"), "begun\n");

    await assertEjectsCompletely(crash);
  });

  for (const moment of ["during replay", "on the new timeline"] as const) {
    await t.step(`resumes after being killed ${moment}, without its server`, async () => {
      await crash.restore();
      await killEjection(crash, moment);

      await assertEjectsCompletely(crash);
    });

    await t.step(`resumes after being killed ${moment}, with its server`, async () => {
      await crash.restore();
      await killEjection(crash, moment);
      await node.kill();

      await assertEjectsCompletely(crash);
    });
  }
}

/** Checksums the names and contents of a node's files, except the Raft log, whose tail any reader may repair. */
function fingerprintOf({ agent }: PgNode): Promise<string> {
  return runScript(`find ${agent.directory} -name raft -prune -o -type f -print0 | sort -z | xargs -0 cksum | cksum`);
}

/** Runs one of PostgreSQL's programs as the owner of a node's data. */
async function runProgram({ dataDir }: PgNode, name: string, args: string): Promise<string> {
  const asOwner = Deno.uid() === 0 ? `runuser -u $(stat -c %U ${dataDir}) -- ` : "";
  return await runScript(`${asOwner}${findProgram(name)} ${args}`);
}

/** Enables the socket in /run/postgresql. The test runner turns it off, but this machine has a /run of its own. */
function withPublicSocket({ run, retry }: DocMachine): Pick<DocMachine, "run" | "retry"> {
  const unset = "unset PGRAFT_POSTGRESQL_PUBLIC_SOCKET; ";
  return { run: (script) => run(unset + script), retry: (script) => retry(unset + script) };
}

async function untilShown(node: PgNode, name: string, value: string): Promise<void> {
  await until(async () => await valueOn(node, `show ${name}`) === value || null, { what: `${name} is ${value}` });
}

/** Asserts that an ejected server has this many rows, and accepts 100 more. */
async function assertHasRows(node: PgNode, count: number): Promise<void> {
  await queryAsClient(node, INSERT_100_ROWS);
  assertEquals(await queryAsClient(node, COUNT_ROWS), `${count + 100}`);
}

async function createNodeDirectory(path: string): Promise<string> {
  await Deno.mkdir(path);
  await chownToNodeUser(path);
  return path;
}

async function appendToAutoConf({ dataDir }: PgNode, line: string): Promise<void> {
  await Deno.writeTextFile(join(dataDir, "postgresql.auto.conf"), `${line}\n`, { append: true });
}

/** Deletes a node's configuration, its run directory, and every other file outside its data directory. */
async function deletePgraftFiles({ agent, dataDir }: PgNode): Promise<void> {
  await runScript(`find ${agent.directory} ${dirname(agent.configFile)} -mindepth 1 \\
    -path ${dataDir} -prune -o -type f -exec rm -f {} +; rm -r ${agent.directory}/run`);
}

/** Creates the logical slot `mine` on a standby, which has to wait for a snapshot in the primary's WAL. */
async function createLogicalSlot(standby: PgNode, primary: PgNode): Promise<void> {
  const created = standby.queryLocally("select pg_create_logical_replication_slot('mine', 'pgoutput')");
  await until(async () => {
    await primary.query("select pg_log_standby_snapshot()");
    return await valueOn(standby, "select count(confirmed_flush_lsn) from pg_replication_slots") === "1" || null;
  }, { what: "the standby has a logical slot" });
  await created;
}

/** Inserts 100 rows, which both standbys receive, but which this one does not replay. */
async function insertWithoutReplayOn(standby: PgNode, primary: PgNode): Promise<void> {
  await freezeProcessByTitle(standby, /: startup/);
  await primary.query(INSERT_100_ROWS);
  const end = await valueOn(primary, "select pg_current_wal_flush_lsn()");
  const flushed = `select count(*) from pg_stat_replication where flush_lsn >= '${end}'`;
  await until(async () => await valueOn(primary, flushed) === "2" || null, { what: "both standbys have the rows" });
}

/** A statement that runs `body` for each `i` from 1 to `count`. */
function sqlLoop(count: number, body: string): string {
  return `do $$ begin for i in 1..${count} loop ${body}; end loop; end $$`;
}

/** Advances a stopped server's transaction ID almost to wraparound, and crashes it in single-user mode. */
async function crashNearWraparound(node: PgNode): Promise<void> {
  const { dataDir } = node;
  // This is about a million short of 2^31.
  const nearWraparoundXid = 0x7ff00000;
  await runProgram(node, "pg_resetwal", `-x ${nearWraparoundXid} ${dataDir}`);

  // Single-user mode does not run on a standby.
  await Deno.remove(join(dataDir, "standby.signal"));
  const crash = "select txid_current()\ncopy (select) to program 'kill -KILL $PPID'";
  const output = await runProgram(node, "postgres", `--single -D ${dataDir} postgres <<'END' || true\n${crash}\nEND`);
  assertMatch(output, /must be vacuumed within/);
  await runScript(`touch ${dataDir}/standby.signal`);
}

/** The PIDs of a node's guards. A guard is a process that stops PostgreSQL when its agent has died. */
function guardsOf({ dataDir }: PgNode): number[] {
  return processesNaming("pgraft-guard").filter((pid) => processesNaming(dataDir).includes(pid));
}

/** Returns the running agent's command line, with `eject --yes` in place of `serve`. */
async function ejectCommandOf({ agent }: PgNode): Promise<Crash["ejectCommand"]> {
  const commandLine = await Deno.readTextFile(`/proc/${agent.process().pid}/cmdline`);
  const [command = "", ...serveArgs] = commandLine.replace(/\0$/, "").split("\0");
  return { command, args: serveArgs.flatMap((arg) => arg === "serve" ? ["eject", "--yes"] : arg) };
}

/** Takes a base backup of the node, inserts the rows, kills it, and saves a copy of its files. */
async function crashPrimary(cluster: PgCluster): Promise<Crash> {
  const node = cluster.node(1);
  const { directory } = node.agent;
  const run = await localCommandOf(node.agent);
  const ejectCommand = await ejectCommandOf(node);

  const baseBackup = join(cluster.root, "clone");
  const login = `-h ${directory}/run -p ${node.port} -U postgres`;
  await runScript(`mkdir -m 700 ${baseBackup}`);
  await chownToNodeUser(baseBackup);
  await runCtl(cluster, "config hba add copies 'local replication all trust'");
  await until(() => runProgram(node, "pg_basebackup", `${login} -D ${baseBackup} -c fast -X fetch`), {
    what: "the base backup succeeds",
  });

  const walMegabytes = 16;
  await writeWal(node, walMegabytes);
  await node.query(`insert into ledger select 1, generate_series(1, ${CRASHED_ROWS})`);
  await node.kill();

  const snapshot = join(cluster.root, "snapshot");
  await runScript(`cp -a ${directory} ${snapshot}`);
  const control = await readControl(join(snapshot, "pg"));
  assert(control.ok);
  const { timeline, segmentBytes } = control.value;
  const restore = async (script = "true"): Promise<void> => {
    await node.kill();
    await runScript(`rm -rf ${directory}; cp -a ${snapshot} ${directory}; cd ${node.dataDir}; ${script}`);
    await chownToNodeUser(directory);
  };
  return { node, run, timeline, segmentBytes, baseBackup, ejectCommand, restore };
}

async function assertRefusedUnchanged({ node, run }: Crash, error: RegExp): Promise<void> {
  const before = await fingerprintOf(node);
  await assertRefused(run, "eject --yes", error);
  assertEquals(await fingerprintOf(node), before);
}

/** Asserts that an ejection succeeds without a warning, and that its server has all rows and accepts more. */
async function assertEjectsCompletely({ node, run }: Crash): Promise<void> {
  assertNotMatch(await ejectAndStart(run), /Warning/);
  await assertHasRows(node, CRASHED_ROWS);
}

/** Starts a base backup without the WAL after its checkpoint, and kills it once recovery has consumed backup_label. */
async function startWithoutLaterWal({ node, timeline, segmentBytes }: Crash): Promise<void> {
  const { dataDir } = node;
  const label = join(dataDir, "backup_label");
  const [, location = ""] = /^CHECKPOINT LOCATION: (.*)/m.exec(await Deno.readTextFile(label)) ?? [];
  const lsn = present(parseLsn(location), "an LSN");
  const segment = join(dataDir, "pg_wal", walSegmentName(timeline, Math.floor(lsn / segmentBytes), segmentBytes));

  // Shrinking the segment and extending it again fills its end with zeros.
  const checkpointRecordBytes = 120;
  await Deno.truncate(segment, lsn % segmentBytes + checkpointRecordBytes);
  await Deno.truncate(segment, segmentBytes);

  await runProgram(node, "pg_ctl", `-D ${dataDir} -l ${dataDir}/log -W -o '-k . -c listen_addresses=' start`);
  await until(async () => !await pathExists(label) || null, { what: "recovery has begun" });
  await node.kill();
}

/** A script that leaves what unfinished promotions do: a segment of a later timeline, and an empty history file. */
function leavePromotionFiles({ timeline, segmentBytes }: Crash): string {
  // A segment's name is its timeline in 8 digits, and its number in 16. `tail -c 17` takes those and the newline.
  const digitsOf = (id: number): string => walSegmentName(id, 0, segmentBytes).slice(0, 8);
  return `
    # Find the last segment that does not begin with zeros.
    for file in pg_wal/${digitsOf(timeline)}????????????????; do
      if cmp -s -n 2 $file /dev/zero; then :; else last=$file; fi
    done
    cp $last pg_wal/${digitsOf(timeline + 2)}$(echo $last | tail -c 17)
    touch promote pg_wal/${historyFileName(timeline + 1)}; rm standby.signal`;
}

/** Kills an ejection at a moment of its recovery. The server that it has started keeps running. */
async function killEjection(crash: Crash, moment: "during replay" | "on the new timeline"): Promise<void> {
  const { node, timeline } = crash;
  await using eject = startProcess({ name: "eject", ...crash.ejectCommand });
  const startupPid = await freezeProcessByTitle(node, /pgraft_eject: startup/);
  // The recovering server must not admit clients.
  await assertRejects(() => queryAsClient(node, "select"));

  eject.signal("SIGSTOP");
  Deno.kill(startupPid, "SIGCONT");
  if (moment === "on the new timeline") {
    const history = join(node.dataDir, "pg_wal", historyFileName(timeline + 1));
    await until(async () => await pathExists(history) || null, { what: moment, longestPauseMs: 1 });
  }

  await eject.kill();
  present(node.postmaster(), "the recovering server");
}

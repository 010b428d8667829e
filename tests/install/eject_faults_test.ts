/**
 * Tests `pgraft eject`, which turns a node's data directory into a plain PostgreSQL server, on nodes in unusual states.
 * `queryAsClient()` queries the ejected server, and each INSERT adds 100 rows.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { parseLsn, pathExists, present } from "../../base/mod.ts";
import { historyFileName, readControl, walSegmentName } from "../../pg/instance/mod.ts";
import { type DocMachine, MACHINES_NEED, withMachines } from "../kits/docs/machines.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { joinTokensIn } from "../kits/nodes/init_kit.ts";
import { canMakeNetworks, chownToNodeUser, startProcess, until } from "../kits/nodes/mod.ts";
import { localCommandOf } from "../kits/nodes/recover_kit.ts";
import { assertRefused, ejectAndStart, queryAsClient, runScript, startCommandIn } from "../kits/postgres/eject_kit.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  valueOn,
  writeWal,
} from "../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgNode, processesNaming, withPgCluster } from "../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../kits/postgres/scenario_kit.ts";
import { findProgram } from "../kits/programs.ts";
import { EJECT } from "../wording/patterns/eject.ts";

const bothAgentsMessage = (firstId: number, secondId: number): string =>
  `pgraft on node${firstId} at .*pgraft on node${secondId}`;
const INCONSISTENT = /cloned or rewound, and is not consistent/;
const mayLackCommitsMessage = (primaryId: number): RegExp =>
  new RegExp(`may be missing the latest commits acknowledged by the primary node${primaryId}`);
const postgresRespondsMessage = (nodeId: number): RegExp =>
  new RegExp(`still reachable: PostgreSQL on node${nodeId} at`);

const ROWS = "select count(*) from ledger";
const INSERT = "insert into ledger select 1, generate_series(1, 100)";
const TIMELINE = "select timeline_id from pg_control_checkpoint()";
const SLOTS = "select coalesce(string_agg(slot_name, ','), '') from pg_replication_slots";
const REJECT_RULES = ["host template1 app all reject", "host template1 postgres all reject"];
/** Enough bytes to hold a checkpoint record. */
const CHECKPOINT_BYTES = 120;
const SINGLE_NODE = { size: 1, flags: LONG_TIMEOUT_FLAGS };

/** Checksums the names and contents of a node's files, except the Raft log, whose tail any reader may repair. */
function fingerprintOf({ agent }: PgNode): Promise<string> {
  return runScript(`find ${agent.directory} -name raft -prune -o -type f -print0 | sort -z | xargs -0 cksum | cksum`);
}

/** Runs one of PostgreSQL's programs as the owner of a node's data. */
async function runProgram({ dataDir }: PgNode, name: string, args: string): Promise<string> {
  const asOwner = Deno.uid() === 0 ? `runuser -u $(stat -c %U ${dataDir}) -- ` : "";
  return await runScript(`${asOwner}${findProgram(name)} ${args}`);
}

/** The test runner turns that socket off, but these machines have a /run of their own. */
function withPublicSocket({ run, retry }: DocMachine): Pick<DocMachine, "run" | "retry"> {
  const unset = "unset PGRAFT_POSTGRESQL_PUBLIC_SOCKET; ";
  return { run: (script) => run(unset + script), retry: (script) => retry(unset + script) };
}

async function untilShown(node: PgNode, name: string, value: string): Promise<void> {
  await until(async () => await valueOn(node, `show ${name}`) === value || null, { what: `${name} is ${value}` });
}

Deno.test("an ejected primary keeps its timeline, unlogged tables, settings and pg_hba rules, and needs no pgraft file", () =>
  withPgCluster(
    { ...SINGLE_NODE, parameters: { work_mem: "5MB", wal_level: "logical" }, hba: REJECT_RULES },
    async (cluster) => {
      const node = cluster.node(1);
      const run = await localCommandOf(node.agent);

      // Create the state that must survive, and a slot of pgraft's that must not.
      const space = join(cluster.root, "space");
      await Deno.mkdir(space);
      await chownToNodeUser(space);
      await node.query(`create tablespace space location '${space}'`);
      await node.query("create unlogged table cache tablespace space as select 7 n; grant all on cache to app");
      await node.query("select pg_create_logical_replication_slot('mine', 'pgoutput')");
      await node.query("select pg_create_physical_replication_slot('pgraft_archive')");
      await node.query("alter system set maintenance_work_mem = '77MB'");
      await runCtl(cluster, "config set work_mem=6MB");
      await runCtl(cluster, "config set --unset hba.rule0");
      await untilShown(node, "work_mem", "6MB");
      await node.query("checkpoint");
      const timeline = await valueOn(node, TIMELINE);

      // Ejecting is refused until both pgraft and PostgreSQL have stopped.
      await assertRefused(run, "eject --yes", /pgraft is still running on node1/);
      await run("stop");
      await assertRefused(run, "eject --yes", /still in use by process/);
      await run("stop --postgres");
      await Deno.writeTextFile(join(node.dataDir, "postgresql.auto.conf"), "wal_level = 'minimal'\n", { append: true });

      // A dry run and an unconfirmed command change nothing.
      const before = await fingerprintOf(node);
      assertMatch(
        (await run("eject --dry-run")).text,
        /cleanly stopped primary[^]*Eject only one node[^]*nothing was changed/,
      );
      assertEquals((await run("eject")).code, 2);
      assertEquals(await fingerprintOf(node), before);

      // After the ejection, pgraft's commands leave the server alone.
      const start = startCommandIn(await ejectAndStart(run));
      const postmaster = node.postmaster();
      await assertRefused(run, "serve", EJECT.alreadyEjected);
      for (const line of ["wipe --yes", "rejoin --force", "recover --lost 2"]) {
        await assertRefused(run, line, /ejected/);
      }
      await run("stop --postgres");
      assertEquals(startCommandIn((await run("eject --yes")).text), start);
      assertEquals(node.postmaster(), postmaster);

      // The printed command starts the server even after every file outside the data directory is deleted.
      await runProgram(node, "pg_ctl", `-D ${node.dataDir} stop`);
      await runScript(`find ${node.agent.directory} ${dirname(node.agent.configFile)} -mindepth 1 \\
      -path ${node.dataDir} -prune -o -type f -exec rm -f {} +; rm -r ${node.agent.directory}/run`);
      await runScript(start);
      await queryAsClient(node, INSERT);

      const expected = {
        "select n from cache": "7",
        [TIMELINE]: timeline,
        [SLOTS]: "mine",
        "show work_mem": "6MB",
        "show maintenance_work_mem": "77MB",
        "show restart_after_crash": "on",
        "show synchronous_standby_names": "",
        "select ssl from pg_stat_ssl where pid = pg_backend_pid()": "t",
        "select current_setting('pgraft.node_id', true)": "",
      };
      for (const [sql, value] of Object.entries(expected)) assertEquals(await queryAsClient(node, sql), value, sql);

      // The first reject rule was unset above, so only the second applies.
      await assertRejects(() => node.connect("template1"), Error, "rejects connection");
      using _admitted = await connectPostgres({
        address: { host: "127.0.0.1", port: node.port, user: "app" },
        database: "template1",
      });
    },
  ));

Deno.test("an ejected standby replays all its WAL onto a new timeline, once all other nodes are down", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS, parameters: { wal_level: "logical" } }, async (cluster) => {
    const { primary: first } = await cluster.settled();
    const [next, standby] = await bothStandbys(cluster);
    const run = await localCommandOf(standby.agent);

    // A standby keeps its logical slots from PostgreSQL 17 on.
    const hasSlots = Number(await valueOn(first, "show server_version_num")) >= 170_000;
    if (hasSlots) {
      const slotCreated = standby.queryLocally("select pg_create_logical_replication_slot('mine', 'pgoutput')");
      await until(async () => {
        await first.query("select pg_log_standby_snapshot()");
        return await valueOn(standby, "select count(confirmed_flush_lsn) from pg_replication_slots") === "1" || null;
      }, { what: "the standby has a logical slot" });
      await slotCreated;
    }

    // Freeze replay, so that the standby receives rows that it has not applied.
    await freezeProcessByTitle(standby, /: startup/);
    await first.query(INSERT);
    const end = await valueOn(first, "select pg_current_wal_flush_lsn()");
    const flushed = `select count(*) from pg_stat_replication where flush_lsn >= '${end}'`;
    await until(async () => await valueOn(first, flushed) === "2" || null, { what: "both standbys have the rows" });
    const timeline = Number(await valueOn(first, TIMELINE));
    await standby.kill();

    // Ejecting is refused while another pgraft or PostgreSQL is reachable.
    const before = await fingerprintOf(standby);
    const agents = bothAgentsMessage(Math.min(first.id, next.id), Math.max(first.id, next.id));
    await assertRefused(run, "eject --yes", new RegExp(agents));
    await first.kill();
    await next.agent.terminate();
    await assertRefused(run, "eject --yes", postgresRespondsMessage(next.id));
    assertEquals(await fingerprintOf(standby), before);
    await next.kill();

    assertMatch(await ejectAndStart(run), mayLackCommitsMessage(first.id));

    await queryAsClient(standby, INSERT);
    assertEquals(await queryAsClient(standby, ROWS), "200");
    assert(Number(await queryAsClient(standby, TIMELINE)) > timeline);
    assertEquals(await queryAsClient(standby, SLOTS), hasSlots ? "mine" : "");
  }));

Deno.test("a crashed primary is ejected even if it cannot open as a hot standby and nobody can log in", () => {
  const parameters = { max_prepared_transactions: "2", max_locks_per_transaction: "100" };
  return withPgCluster({ ...SINGLE_NODE, parameters }, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);
    const repeat = (count: number, body: string): string =>
      `do $$ begin for i in 1..${count} loop ${body}; end loop; end $$`;

    // Leave WAL that a hot standby cannot handle: a prepared transaction with more locks than fit, an open one with
    // many subtransactions, and a lock on pg_authid.
    await runCtl(cluster, "config set max_prepared_transactions=0");
    using session = await node.connect();
    using other = await node.connect();

    for (
      const sql of [
        INSERT,
        repeat(10_000, "execute format('create table t%s ()', i); if i % 500 = 0 then commit; end if"),
        `begin; ${repeat(10_000, "execute format('lock t%s', i)")}; prepare transaction 'many'`,
        `begin; ${repeat(100, "begin insert into ledger values (2, i); exception when others then null; end")}`,
      ]
    ) await session.query(sql, LONG_STATEMENT_MS);
    await other.query("alter role postgres nologin");
    await other.query("begin; lock pg_authid; checkpoint", LONG_STATEMENT_MS);
    await node.kill();

    assertMatch(await ejectAndStart(run), /last known primary[^]*Recovery completed on timeline/);
    await queryAsClient(node, INSERT);
    assertEquals(await queryAsClient(node, ROWS), "200");
    assertEquals(await queryAsClient(node, "select gid from pg_prepared_xacts"), "many");
  });
});

Deno.test("a crashed primary is ejected with a logical slot that its pending wal_level does not allow", () =>
  withPgCluster({ ...SINGLE_NODE, parameters: { wal_level: "logical" } }, async (cluster) => {
    const node = cluster.node(1);
    const run = await localCommandOf(node.agent);

    await runCtl(cluster, "config set wal_level=replica");
    await node.query("select pg_create_logical_replication_slot('mine', 'pgoutput')");
    await node.query("alter system set max_connections = 7");
    await node.query("alter system set recovery_target_time = '2001-01-01'");
    await node.query(INSERT);
    await node.kill();

    await ejectAndStart(run);
    assertEquals(await queryAsClient(node, "select slot_name from pg_replication_slots"), "mine");
    assertEquals(await queryAsClient(node, "show max_connections") === "7", false);
  }));

Deno.test("a crashed primary is ejected close to transaction ID wraparound, and with a corrupted Raft log", () =>
  withPgCluster({ ...SINGLE_NODE, parameters: { work_mem: "5MB" } }, async (cluster) => {
    const node = cluster.node(1);
    const { dataDir } = node;
    const run = await localCommandOf(node.agent);

    await node.query(INSERT);
    await runCtl(cluster, "config set work_mem=6MB");
    await untilShown(node, "work_mem", "6MB");
    await run("stop --postgres");

    // Advance the transaction ID almost to wraparound, and crash the server in single-user mode.
    const nearWraparoundXid = 0x7ff00000;
    await runProgram(node, "pg_resetwal", `-x ${nearWraparoundXid} ${dataDir}`);
    await Deno.remove(join(dataDir, "standby.signal"));
    const crash = "select txid_current()\ncopy (select) to program 'kill -KILL $PPID'";
    const output = await runProgram(node, "postgres", `--single -D ${dataDir} postgres <<'END' || true\n${crash}\nEND`);
    assertMatch(output, /must be vacuumed within/);

    await runScript(`cd ${node.agent.directory}; touch ${dataDir}/standby.signal
      for file in $(find raft -type f); do echo damaged > $file; done`);

    assertMatch(
      await ejectAndStart(run),
      /Could not read the Raft log of node1[^]*Verify manually[^]*Recovery completed/,
    );
    assertEquals(await queryAsClient(node, ROWS), "100");
    assertEquals(await queryAsClient(node, "show work_mem"), "6MB");
  }));

Deno.test("a killed agent's guard process leaves the ejected server alone, and nothing is archived into the repository", () =>
  withPgCluster(
    { size: 2, flags: LONG_TIMEOUT_FLAGS, parameters: { archive_mode: "on", archive_command: "false" } },
    async (cluster) => {
      const node = cluster.node(1);
      const run = await localCommandOf(node.agent);
      const target = join(cluster.root, "target");
      await Deno.mkdir(target);
      await chownToNodeUser(target);
      await node.query("select pg_switch_wal()");

      // Freeze the guard, so that it notices the agent's death only after the ejection.
      const guards = (): number[] =>
        processesNaming("pgraft-guard").filter((pid) => processesNaming(node.dataDir).includes(pid));
      const frozen = guards();
      assert(frozen.length > 0);
      for (const pid of frozen) Deno.kill(pid, "SIGSTOP");

      await node.killAgent();
      await cluster.node(2).kill();
      await runProgram(node, "pg_ctl", `-D ${node.dataDir} -m immediate stop`);
      const command = `archive_command = 'cp %p ${target}/%f'\n`;
      await Deno.writeTextFile(join(node.dataDir, "postgresql.auto.conf"), command, { append: true });

      assertMatch(
        await ejectAndStart((line) => run(`${line} --backup-repository ${target}`)),
        /Archiving was disabled/,
      );

      for (const pid of frozen) Deno.kill(pid, "SIGCONT");
      await until(() => guards().length === 0 || null, { what: "the guard has ended" });

      assertEquals(await queryAsClient(node, "show archive_mode"), "off");
      assertEquals(await Array.fromAsync(Deno.readDir(target)), []);
    },
  ));

Deno.test("an incomplete data directory is refused, and an interrupted ejection can be run again", (t) =>
  withPgCluster(SINGLE_NODE, async (cluster) => {
    const node = cluster.node(1);
    const { dataDir, agent: { directory } } = node;
    const run = await localCommandOf(node.agent);
    const commandLine = await Deno.readTextFile(`/proc/${node.agent.process().pid}/cmdline`);
    const [command = "", ...serveArgs] = commandLine.split("\0");
    const [snapshot, clone] = [join(cluster.root, "snapshot"), join(cluster.root, "clone")];
    const login = `-h ${directory}/run -p ${node.port} -U postgres`;

    // Take a base backup, and a snapshot of the node after a crash with 300,000 more rows.
    await runScript(`mkdir -m 700 ${clone}`);
    await chownToNodeUser(clone);
    await runCtl(cluster, "config hba add copies 'local replication all trust'");
    await until(() => runProgram(node, "pg_basebackup", `${login} -D ${clone} -c fast -X fetch`), {
      what: "the base backup succeeds",
    });
    await writeWal(node, 16);
    await node.query("insert into ledger select 1, generate_series(1, 300000)");
    await node.kill();
    await runScript(`cp -a ${directory} ${snapshot}`);

    /** Runs a step that starts from the snapshot, altered by `script` in the data directory. */
    const step = (name: string, script: string, check: () => Promise<void>): Promise<boolean> =>
      t.step(name, async () => {
        await node.kill();
        await runScript(`rm -rf ${directory}; cp -a ${snapshot} ${directory}; cd ${dataDir}; ${script}`);
        await chownToNodeUser(directory);
        await check();
      });

    /** Ejects the node, and asserts that it has every row and accepts writes. */
    const assertEjects = async (): Promise<void> => {
      assertNotMatch(await ejectAndStart(run), /Warning/);
      await queryAsClient(node, INSERT);
      assertEquals(await queryAsClient(node, ROWS), "300100");
    };

    const asClone = `cd /; rm -r ${dataDir}; cp -a ${clone} ${dataDir}`;
    for (
      const [name, script, expectedError] of [
        [
          "refuses an unfinished clone",
          `cd /; mv ${dataDir} ${dataDir}.pgraft-new`,
          /A clone into .* did not finish/,
        ],
        [
          "refuses a data directory that is being re-cloned",
          `mkdir ${dataDir}.pgraft-new`,
          /A clone .* or remove .*pgraft-new/,
        ],
        ["refuses a clone that is not consistent yet", asClone, INCONSISTENT],
        ["refuses an unfinished rewind", `touch ${dataDir}.rewinding`, /A rewind .* did not finish/],
        [
          "refuses a data directory without the WAL that it needs",
          "rm pg_wal/????????????????????????",
          /WAL .* before the consistent recovery point/,
        ],
        [
          "refuses an unfinished upgrade",
          `mkdir -p ${dataDir}.pgraft-upgrade/new; mv global/pg_control global/pg_control.old`,
          /upgrade .* did not finish/,
        ],
      ] as const
    ) {
      await step(name, script, async () => {
        const before = await fingerprintOf(node);
        await assertRefused(run, "eject --yes", expectedError);
        assertEquals(await fingerprintOf(node), before);
      });
    }

    const control = await readControl(join(snapshot, "pg"));
    assert(control.ok);
    const { timeline, segmentBytes } = control.value;
    await step("refuses a clone that was started without all its WAL", asClone, async () => {
      const label = join(dataDir, "backup_label");
      const lsn = present(
        parseLsn(/^CHECKPOINT LOCATION: (.*)/m.exec(await Deno.readTextFile(label))?.[1] ?? ""),
        "an LSN",
      );
      const segment = join(dataDir, "pg_wal", walSegmentName(timeline, Math.floor(lsn / segmentBytes), segmentBytes));
      // Zero the WAL after the backup's checkpoint, and let a start consume backup_label.
      for (const size of [lsn % segmentBytes + CHECKPOINT_BYTES, segmentBytes]) await Deno.truncate(segment, size);
      await runProgram(node, "pg_ctl", `-D ${dataDir} -l ${dataDir}/log -W -o '-k . -c listen_addresses=' start`);
      await until(async () => !await pathExists(label) || null, { what: "recovery has begun" });
      await node.kill();
      await assertRefused(run, "eject --yes", INCONSISTENT);
    });

    // Leave the files of promotions that did not finish. The first eight digits of a segment's name are its timeline.
    const leaveStrayFiles = `for file in pg_wal/${
      walSegmentName(timeline, 0, segmentBytes).slice(0, 8)
    }????????????????; do
        if cmp -s -n 2 $file /dev/zero; then :; else last=$file; fi; done
      cp $last pg_wal/${walSegmentName(timeline + 2, 0, segmentBytes).slice(0, 8)}$(echo $last | tail -c 17)
      touch promote pg_wal/${historyFileName(timeline + 1)}; rm standby.signal`;
    await step("ejects after an interrupted promotion", leaveStrayFiles, assertEjects);

    // A directory at the path of its temporary file makes that one write fail.
    for (
      const file of [
        "postgresql.conf",
        "postgresql.auto.conf",
        "recovery.signal",
        "standby.signal",
        "pg_ident.conf",
        "pg_hba.conf",
      ]
    ) {
      await step(`resumes after failing to write ${file}`, `mkdir -p ${file}.pgraft-new/x`, async () => {
        await assertRefused(run, "eject --yes", /run pgraft eject again/);
        await assertRefused(run, "serve", /did not finish: run pgraft eject again/);
        await until(() => node.processes().length === 0 || node.postmaster(), { what: "its server has settled" });
        await Deno.remove(join(dataDir, `${file}.pgraft-new`), { recursive: true });
        await assertEjects();
      });
    }

    await step("resumes if it stopped before recording its completion", "true", async () => {
      assertEquals((await run("eject --yes")).code, 0);
      await Deno.writeTextFile(join(directory, "ejected"), "begun\n");
      await assertEjects();
    });

    // The node's own command line, which ends with an empty string, with `eject --yes` in place of `serve`.
    const args = serveArgs.slice(0, -1).flatMap((arg) => arg === "serve" ? ["eject", "--yes"] : arg);
    const isNewTimeline = (): Promise<boolean> => pathExists(join(dataDir, "pg_wal", historyFileName(timeline + 1)));
    for (const moment of ["during replay", "on the new timeline"]) {
      for (const withServer of [false, true]) {
        await step(
          `resumes after being killed ${moment}, ${withServer ? "with" : "without"} its server`,
          "true",
          async () => {
            await using eject = startProcess({ name: "eject", command, args });
            const startup = await freezeProcessByTitle(node, /pgraft_eject: startup/);
            await assertRejects(() => queryAsClient(node, "select"));

            eject.signal("SIGSTOP");
            Deno.kill(startup, "SIGCONT");
            if (moment === "on the new timeline") {
              await until(async () => await isNewTimeline() || null, { what: moment, longestPauseMs: 1 });
            }

            await eject.kill();
            present(node.postmaster(), "the recovering server");
            if (withServer) await node.kill();

            await assertEjects();
          },
        );
      }
    }
  }));

Deno.test(`docs/runbooks/uninstall.md ejects a node, which later rejoins as a new member (${MACHINES_NEED})`, {
  ignore: !canMakeNetworks(),
}, () =>
  withMachines(async ({ add }) => {
    const [one, two] = [withPublicSocket(await add("10.0.0.1")), withPublicSocket(await add("10.0.0.2"))];
    const psql = "sudo -u postgres psql -h /run/postgresql -qXAtc";
    const start = "systemctl enable --now pgraft";
    for (const machine of [one, two]) await machine.run("install -d -o postgres /run/postgresql");
    const [token] = joinTokensIn(await one.run(`pgraft init --address 10.0.0.1 --yes; ${start}`));
    await two.run(`pgraft init --join ${token} --yes; ${start}`);
    await one.retry(`${psql} 'create table t as select 7 n'`);
    await two.retry(`${psql} 'table t'; pgraft ctl health`);

    // Eject the first node, and write to it as a plain server.
    for (const machine of [two, one]) await machine.run(docBlock("docs/runbooks/uninstall.md#eject-stop"));
    assertMatch(
      await one.run(docBlock("docs/runbooks/uninstall.md#eject-compare")),
      /The WAL position of this node is LSN/,
    );
    // The command asks only in a terminal.
    const text = await one.run(`echo y | script -qec '${docBlock("docs/runbooks/uninstall.md#eject")}' /dev/null`);
    await one.run(present(/sudo -u postgres .* start/.exec(text), "the start command")[0]);
    assertEquals(await one.run(`${psql} 'update t set n = 8 returning n'`), "8");

    // The second node recovers alone, and the first rejoins it without the later write.
    await one.run(`sudo -u postgres ${findProgram("pg_ctl")} -D /var/lib/pgraft/pg stop`);
    await two.run(`pgraft recover --lost 1; ${start}`);
    const replaceToken = joinTokensIn(await two.retry("pgraft ctl token join")).join();
    const replace = `pgraft init --join ${replaceToken} --replace node1 --yes`;
    assertMatch(await one.run(`if ${replace}; then exit 1; fi`), /was ejected, and may be in use/);
    await one.run("mv /var/lib/pgraft/pg /var/lib/plain");
    // The recovered node first removes the lost member, and until then says to try again.
    await one.retry(replace);
    await one.run(start);
    assertEquals(await one.retry(`${psql} 'table t'`), "7");
  }));

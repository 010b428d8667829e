// Upgrades clusters from the major version OLD to NEW, with the commands that `upgradeBlock()` takes from the guide:
// - "major" upgrades, and "finish" then deletes the old version's files. "rehearse" is a dry run.
// - "keep-old" upgrades all but one standby, the kept node, from which "rollback" can restore the old version.
//
// CONTENT creates the tables `plain`, `parted` and the unlogged `scratch`. `assertVersionAndChecksums()` checks that
// every node runs the given version and still has their content. A ledger's clients write rows, and record which were
// acknowledged. The steps of a test share one cluster, by default of three nodes, and run in order. Without NEW, the
// tests are skipped, and LACKS_NEW adds the reason to their names.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, present, sendSignal } from "../../../base/mod.ts";
import { dataMajor, runCommand } from "../../../pg/instance/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { createTestRepository, onPrimary, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { ownerOf } from "../../kits/postgres/fault_kit.ts";
import {
  checkLedger,
  connectPostgres,
  type Ledger,
  type PgCluster,
  type PgNode,
  startLedger,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { runClient, writersOf } from "../../kits/postgres/router_kit.ts";
import { assertLedgerIntact, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { sqlValue, untilInstalled } from "../../kits/postgres/sql_kit.ts";
import {
  assertVersionAndChecksums,
  CONTENT,
  LACKS_NEW,
  NEW,
  OLD,
  sumsOf,
  UPGRADE_WAIT_MS,
  upgradeBlock,
} from "../../kits/postgres/upgrade_kit.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const ignore = LACKS_NEW !== "";
const EXIT_FAILURE = 1;
const OLD_FLAGS = { "postgresql-bin-dir": OLD.dir };
const OLD_CLUSTER = { flags: OLD_FLAGS, readyTimeoutMs: UPGRADE_WAIT_MS };

/** A cluster with content, as it was before the upgrade. */
interface Scenario {
  readonly cluster: PgCluster;
  readonly primary: PgNode;
  readonly checksums: string;
  /** Runs a shell script on that primary's node, checks its exit code, and returns its output. */
  run(script: string, exitCode?: number): Promise<string>;
}

async function createContent(cluster: PgCluster, statements: readonly string[] = CONTENT): Promise<Scenario> {
  await onPrimary(cluster, ...statements);
  const { primary } = await cluster.settled();
  const run: Scenario["run"] = (script, exitCode) => runShellOnNode(primary.agent, script, exitCode);
  return { cluster, primary, checksums: await sumsOf(primary), run };
}

function majorsOf(cluster: PgCluster): Promise<(number | null)[]> {
  return Promise.all(cluster.nodes.map(({ dataDir }) => dataMajor(dataDir)));
}

async function keptNodeOf(cluster: PgCluster): Promise<PgNode> {
  return present(cluster.nodes[(await majorsOf(cluster)).indexOf(OLD.major)], "the kept node");
}

/** Returns the inode of the table `plain` on each node. */
function inodesOfTable(cluster: PgCluster): Promise<(number | null)[]> {
  return Promise.all(cluster.nodes.map(async (node) => {
    const file = await sqlValue(node, "select pg_relation_filepath('plain')");
    return (await Deno.stat(join(node.dataDir, file ?? ""))).ino;
  }));
}

/** Each step removes its blocker again. */
async function testPreflight(step: Step, { cluster, primary, run }: Scenario): Promise<void> {
  const failedUpgrade = (): Promise<string> => run(upgradeBlock("major"), EXIT_FAILURE);

  await step("the same version is refused", async () => {
    assertMatch(await run(`pgraft ctl upgrade --to ${OLD.dir} --yes`, EXIT_FAILURE), /a newer major/);
  });

  await step("a column of type regproc, which pg_upgrade does not support, is a blocker", async () => {
    await primary.query("create table obstacle (name regproc)");

    assertMatch(await failedUpgrade(), /obstacle/);

    await primary.query("drop table obstacle");
  });

  await step("a role's preloaded library that the new version lacks is a blocker", async () => {
    await primary.query("create role picky");
    // PostgreSQL 17 removed old_snapshot. Every version has auto_explain.
    await primary.query("alter role picky set session_preload_libraries = auto_explain, old_snapshot");

    assertMatch(await failedUpgrade(), /old_snapshot/);

    await primary.query("drop role picky");
  });

  if (OLD.major < 17) {
    await step("a subscription is a blocker, because pg_upgrade preserves them only from version 17", async () => {
      await primary.query(
        "create subscription feed connection '' publication p with (connect = false, slot_name = none)",
      );

      assertMatch(await failedUpgrade(), /drop feed/);

      await primary.query("drop subscription feed");
    });
  }

  await step("the refused upgrades have not interrupted the primary", async () => {
    const changesOfPrimary = await cluster.history();

    assertEquals(changesOfPrimary.length, 1, "only the bootstrap");
  });

  // PostgreSQL refuses this role such a library, so the upgrade must not try to load it.
  await step("a dry run estimates the pause, despite a role's library outside the plugins directory", async () => {
    await primary.query("create role sly; alter role sly set local_preload_libraries = '/tmp/planted'");

    assertMatch(await run(upgradeBlock("rehearse")), /expect clients to wait/);
  });
}

async function testUpgrade(step: Step, scenario: Scenario, ledger: Ledger): Promise<void> {
  const { cluster, primary, checksums, run } = scenario;
  // These sessions go through the router, which keeps them open during the upgrade.
  using session = await connectPostgres({ address: writersOf(primary) });
  using statisticsSession = await connectPostgres({ address: writersOf(primary) });
  await session.query("set work_mem = '7MB'");
  await session.query("prepare mine as select id from plain where id = 1");
  // Each major version adds columns to this view.
  await statisticsSession.query("prepare theirs as select * from pg_stat_user_tables");

  await step("the upgrade succeeds", () => run(upgradeBlock("major")));

  await step("a session keeps its prepared statement and its setting", async () => {
    assertEquals((await session.query("execute mine")).rows, [["1"]]);
    assertEquals((await session.query("show work_mem")).rows, [["7MB"]]);
  });

  await step("a prepared statement whose columns have changed fails", async () => {
    await assertRejects(
      () => statisticsSession.query("execute theirs"),
      Error,
      "cached plan must not change result type",
    );
  });

  await step("every node runs the new version with the same content", async () => {
    await ledger.untilAcknowledged(ROWS);

    await assertVersionAndChecksums(cluster, NEW.major, checksums);
  });

  await step("no writing client has seen an error", () => {
    assertEquals(ledger.rows().filter(({ outcome }) => outcome !== "acknowledged"), []);
  });

  await step("an unlogged table keeps its 100 rows", async () => {
    // CONTENT inserts them. An unclean shutdown would have emptied the table.
    assertEquals(await sqlValue(primary, "select count(*) from scratch"), "100");
  });

  await step("pgraft's SQL functions still work", async () => {
    assertEquals(await sqlValue(primary, "select pgraft_get_leader() > 0"), "t");
  });

  await step("the upgrade's status says that it accepts connections", async () => {
    assertMatch(await run(upgradeBlock("status")), /PostgreSQL \d+ is accepting connections/);
  });
}

/** Makes a node the primary, writes to the unlogged table there, kills it, and restarts it after the failover. */
async function serveAsPrimaryAndCrash(cluster: PgCluster, node: PgNode): Promise<void> {
  const { primary } = await cluster.settled();
  if (primary !== node) await runShellOnNode(node.agent, `pgraft ctl switchover ${node.id} --yes`);
  const { epoch } = await cluster.settled();
  await node.query("insert into scratch select max(id) + 1 from scratch having count(*) > 0");
  await node.kill();
  await cluster.untilWritable(epoch);
  node.restart();
}

/** pg_checksums needs a server that has shut down cleanly. */
async function stopEverything(cluster: PgCluster): Promise<void> {
  for (const node of cluster.nodes) await node.agent.terminate();
  for (const node of cluster.nodes) {
    const pid = node.postmaster();
    if (pid !== null) sendSignal(pid, "SIGINT");
    await node.stopped();
  }
}

/** Leaves the cluster stopped. */
async function testAfterUpgrade(step: Step, scenario: Scenario, ledger: Ledger): Promise<void> {
  const { cluster, checksums, run } = scenario;

  await step("a new base backup is taken automatically", async () => {
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "verify");
  });

  await step("finishing the upgrade deletes the old data directories", async () => {
    await run(upgradeBlock("finish"));

    for (const { dataDir } of cluster.nodes) {
      await until(async () => assert(!await pathExists(`${dataDir}.pgraft-former`)), { what: "the files are deleted" });
    }
  });

  await step("each node can be the primary without the old files", async () => {
    for (const node of cluster.nodes) {
      await serveAsPrimaryAndCrash(cluster, node);
      await ledger.untilAcknowledged(ROWS);
    }

    await assertVersionAndChecksums(cluster, NEW.major, checksums);
  });

  await step("no acknowledged row is lost", async () => assertLedgerIntact(await checkLedger(cluster, ledger)));

  await step("every page on every node has a valid checksum", async () => {
    await stopEverything(cluster);

    for (const { dataDir } of cluster.nodes) {
      const program = join(NEW.dir, "pg_checksums");
      const { code, stderr } = await runCommand(program, ["--check", dataDir], { timeoutMs: UPGRADE_WAIT_MS });
      assertEquals(code, 0, stderr);
    }
  });
}

Deno.test(`a major upgrade under load:${LACKS_NEW}`, { ignore }, async (t) => {
  const step = orderedSteps(t);
  await using repository = await createTestRepository();
  await using cleanup = new AsyncDisposableStack();
  const walDisk = await Deno.makeTempDir({ dir: "/dev/shm" });
  cleanup.defer(() => Deno.remove(walDisk, { recursive: true }));
  await chownToNodeUser(walDisk);
  const flags = {
    ...OLD_FLAGS,
    ...repository.encryptedFlags,
    "bridge-create-extension": "true",
    "backup-test-interval": "0",
  };
  // Nodes 1 and 2 have their WAL on another file system, and node 3 in its data directory.
  const flagsOf = (id: number): Record<string, string> =>
    id === 3 ? {} : { "postgresql-wal-dir": join(walDisk, String(id)) };

  await withPgCluster({ ...OLD_CLUSTER, flags, flagsOf }, async (cluster) => {
    await untilInstalled(cluster);
    const scenario = await createContent(cluster);
    await untilRestorable(cluster);
    await using ledger = startLedger({
      hosts: cluster.routers(),
      spread: true,
      writers: 3,
      everyMs: 20,
      statementMs: UPGRADE_WAIT_MS,
    });
    const inodesBefore = await inodesOfTable(cluster);

    await testPreflight(step, scenario);
    await testUpgrade(step, scenario, ledger);
    // pg_upgrade hard-links a table's file, so its inode stays the same unless the node is cloned.
    await step("no node has been cloned", async () => assertEquals(await inodesOfTable(cluster), inodesBefore));
    await testAfterUpgrade(step, scenario, ledger);
  });
});

Deno.test(`an upgrade that can be rolled back:${LACKS_NEW}`, { ignore }, async (t) => {
  await withPgCluster(OLD_CLUSTER, async (cluster) => {
    const step = orderedSteps(t);
    const { primary, checksums, run } = await createContent(cluster);

    await step("one node is kept on the old version", async () => {
      await run(upgradeBlock("keep-old"));

      assertEquals((await majorsOf(cluster)).toSorted(), [OLD.major, NEW.major, NEW.major]);
    });

    // The rollback must undo this.
    await primary.query("delete from plain");

    await step("a rollback is refused while the kept data directory is damaged", async () => {
      const { dataDir } = await keptNodeOf(cluster);
      // This folder holds pg_control.
      await Deno.rename(join(dataDir, "global"), join(dataDir, "away"));

      assertMatch(await run(upgradeBlock("rollback"), EXIT_FAILURE), /old data directory is missing/);

      await Deno.rename(join(dataDir, "away"), join(dataDir, "global"));
    });

    await step("a rollback reports the commits that it discards", async () => {
      assertMatch(await run(upgradeBlock("rollback")), /WILL BE DISCARDED: \d+ so far/);
    });

    await step("every node returns to the old version and its content", async () => {
      await until(async () => assertEquals(await dataMajor(primary.dataDir), OLD.major), {
        what: "the former primary is cloned",
        timeoutMs: UPGRADE_WAIT_MS,
      });
      await assertVersionAndChecksums(cluster, OLD.major, checksums);
    });

    await step("the cluster can be upgraded again", async () => {
      await run(upgradeBlock("major"));

      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });
  });
});

Deno.test(`a single node with a tablespace${LACKS_NEW}`, { ignore }, async (t) => {
  await withPgCluster({ ...OLD_CLUSTER, size: 1 }, async (cluster) => {
    const step = orderedSteps(t);
    const location = join(cluster.root, "space");
    await Deno.mkdir(location);
    await chownToNodeUser(location);
    const { checksums, run } = await createContent(cluster, [
      `create tablespace space location '${location}'`,
      ...CONTENT,
      "alter table part1 set tablespace space",
    ]);

    await step("is upgraded without leaving the old version's folder in the tablespace", async () => {
      await run(upgradeBlock("major"));
      await run(upgradeBlock("finish"));

      // A tablespace has one folder for each major version.
      await until(async () => assertEquals((await listNames(location)).length, 1), {
        what: "the old files are deleted",
      });
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });

    await step("is joined by a later node on the new version", async () => {
      // Two nodes on one machine cannot share the tablespace's path.
      await onPrimary(cluster, "alter table part1 set tablespace pg_default", "drop tablespace space");

      await cluster.add(2);

      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });
  });
});

/** Needs postgresql.on_stop = stop, so that PostgreSQL stops together with pgraft. */
async function disableChecksums(node: PgNode): Promise<void> {
  await node.agent.terminate();
  await node.stopped();
  await runClient("pg_checksums", ["--disable", node.dataDir]);
  node.restart();
}

Deno.test(`a standby with a different data_checksums setting blocks the upgrade${LACKS_NEW}`, { ignore }, async () => {
  await withPgCluster({ ...OLD_CLUSTER, flags: { ...OLD_FLAGS, "postgresql-on-stop": "stop" } }, async (cluster) => {
    const { primary, checksums, run } = await createContent(cluster);
    await disableChecksums(present((await cluster.standbys())[0], "a standby"));
    // The standby now writes these pages without checksums.
    await primary.query("update plain set note = note");
    await cluster.settled();

    const output = await run(`pgraft ctl health --wait\n${upgradeBlock("major")}`, EXIT_FAILURE);

    assertMatch(output, /Data checksums are (on|off) on node/);
    await assertVersionAndChecksums(cluster, OLD.major, checksums);
  });
});

/** Deletes rows from a kept node in single-user mode, so that its files no longer match the primary's. */
async function modifyByHand(kept: PgNode): Promise<void> {
  await kept.agent.terminate();
  await Deno.remove(join(kept.dataDir, "standby.signal"));
  const script = `printf 'delete from parted where id > 100\\nvacuum parted\\n' |
    "$0" --single -D . -c synchronous_commit=local -c exit_on_error=on postgres`;
  const { success, stderr } = await new Deno.Command("sh", {
    args: ["-c", script, join(OLD.dir, "postgres")],
    cwd: kept.dataDir,
    ...ownerOf("postgres"),
  }).output();
  assert(success, new TextDecoder().decode(stderr));
  kept.restart();
}

Deno.test(`finishing an upgrade does not reuse the files of a kept node that was modified${LACKS_NEW}`, {
  ignore,
}, async () => {
  await withPgCluster(OLD_CLUSTER, async (cluster) => {
    const { checksums, run } = await createContent(cluster);
    await run(upgradeBlock("keep-old"));
    await modifyByHand(await keptNodeOf(cluster));

    await run(`${upgradeBlock("finish")}\npgraft ctl health --wait --timeout 1min`);

    // With its own files, the kept node would lack the rows that were deleted by hand.
    await assertVersionAndChecksums(cluster, NEW.major, checksums);
  });
});

/** Nodes 3 and 4 are at another site, such as a second data center. */
const TWO_SITES = { size: 4, flagsOf: (id: number): Record<string, string> => id > 2 ? { "node-site": "west" } : {} };

Deno.test(`a second site${LACKS_NEW}`, { ignore }, async (t) => {
  await withPgCluster({ ...OLD_CLUSTER, ...TWO_SITES }, async (cluster) => {
    const step = orderedSteps(t);
    const { checksums, run } = await createContent(cluster);
    // A node logs `AGENT.cloning` whenever it begins to clone. The standbys did so when they joined.
    const countClones = (): number => cluster.output().split(AGENT.cloning).length - 1;
    const clonesBefore = countClones();

    await step("is upgraded together with the first", async () => {
      await run(upgradeBlock("major"));
      await run(upgradeBlock("finish"));

      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });

    await step("can be switched over to after the upgrade", async () => {
      await run("pgraft ctl switchover --site west --yes");

      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });

    await step("has needed no clone for either", () => assertEquals(countClones(), clonesBefore));
  });
});

// Upgrades clusters from the major version OLD to NEW. `upgradeBlock()` returns a command from the upgrade guide, and
// `assertVersionAndChecksums()` checks that every node runs the given version and has the original table checksums.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, present, sendSignal } from "../../../base/mod.ts";
import { dataMajor, runCommand } from "../../../pg/instance/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { createTestRepository, onPrimary, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { ownerOf } from "../../kits/postgres/fault_kit.ts";
import { checkLedger, connectPostgres, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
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
import { AGENT } from "../../wording/patterns/agent.ts";

const ignore = LACKS_NEW !== "";
const OPTIONS = { flags: { "postgresql-bin-dir": OLD.dir }, readyTimeoutMs: UPGRADE_WAIT_MS };

Deno.test(`a major upgrade keeps every row and session, and clones nothing${LACKS_NEW}`, { ignore }, async (t) => {
  await using target = await createTestRepository();
  await using stack = new AsyncDisposableStack();
  // WAL needs a file system of its own.
  const walDisk = stack.adopt(
    await Deno.makeTempDir({ dir: "/dev/shm" }),
    (path) => Deno.remove(path, { recursive: true }),
  );
  await chownToNodeUser(walDisk);
  const options = {
    ...OPTIONS,
    flags: {
      ...OPTIONS.flags,
      ...target.encryptedFlags,
      "bridge-create-extension": "true",
      "backup-test-interval": "0",
    },
  };

  await withPgCluster({
    ...options,
    flagsOf: (id) => id === 3 ? {} : { "postgresql-wal-dir": join(walDisk, String(id)) },
  }, async (cluster) => {
    const step = async (name: string, run: () => Promise<unknown>): Promise<void> =>
      assert(await t.step(name, async () => void await run()));
    const { primary } = await cluster.settled();
    const run = (script: string, code = 0): Promise<string> => runShellOnNode(primary.agent, script, code);

    await untilInstalled(cluster);
    await onPrimary(cluster, ...CONTENT);
    await untilRestorable(cluster);
    const checksums = await sumsOf(primary);
    await using ledger = startLedger({
      hosts: cluster.routers(),
      spread: true,
      writers: 3,
      everyMs: 20,
      statementMs: UPGRADE_WAIT_MS,
    });

    // pg_upgrade hard-links a table's file, so its inode stays the same unless the node is cloned.
    const inodeOfTable = async (node: PgNode): Promise<number | null> =>
      (await Deno.stat(join(node.dataDir, await sqlValue(node, "select pg_relation_filepath('plain')") ?? ""))).ino;
    const inodesBefore = await Promise.all(cluster.nodes.map(inodeOfTable));

    await step("the preflight check reports each blocker before any session is paused", async () => {
      assertMatch(await run(`pgraft ctl upgrade --to ${OLD.dir} --yes`, 1), /a newer major/);

      // pg_upgrade does not support columns of type regproc.
      await primary.query("create table obstacle (name regproc)");
      assertMatch(await run(upgradeBlock("major"), 1), /obstacle/);

      await primary.query("drop table obstacle");
      await primary.query(
        "create role picky; alter role picky set session_preload_libraries = auto_explain, old_snapshot",
      );
      assertMatch(await run(upgradeBlock("major"), 1), /old_snapshot/);
      await primary.query("drop role picky");

      // From version 17 on, pg_upgrade preserves subscriptions.
      if (OLD.major < 17) {
        await primary.query(
          "create subscription feed connection '' publication p with (connect = false, slot_name = none)",
        );
        assertMatch(await run(upgradeBlock("major"), 1), /drop feed/);
        await primary.query("drop subscription feed");
      }

      assertEquals((await cluster.history()).length, 1);
    });

    await step("a dry run estimates the pause", async () => {
      // PostgreSQL refuses this role such a library, so the upgrade must not try to load it.
      await primary.query("create role sly; alter role sly set local_preload_libraries = '/tmp/planted'");
      assertMatch(await run(upgradeBlock("rehearse")), /expect clients to wait/);
    });

    await step("no client sees an error, and the tables keep their files", async () => {
      using unaffected = await connectPostgres({ address: writersOf(primary) });
      using affected = await connectPostgres({ address: writersOf(primary) });
      await unaffected.query("set work_mem = '7MB'");
      await unaffected.query("prepare mine as select id from plain where id = 1");
      // Each major version adds columns to this view.
      await affected.query("prepare theirs as select * from pg_stat_user_tables");

      await run(upgradeBlock("major"));

      assertEquals((await unaffected.query("execute mine")).rows, [["1"]]);
      assertEquals((await unaffected.query("show work_mem")).rows, [["7MB"]]);
      await assertRejects(() => affected.query("execute theirs"), Error, "cached plan must not change result type");

      await ledger.untilAcknowledged(ROWS);
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
      assertEquals(ledger.rows().filter(({ outcome }) => outcome !== "acknowledged"), []);
      assertEquals(await Promise.all(cluster.nodes.map(inodeOfTable)), inodesBefore);
      assertEquals(await sqlValue(primary, "select count(*) from scratch"), "100");
      assertEquals(await sqlValue(primary, "select pgraft_get_leader() > 0"), "t");
      assertMatch(await run(upgradeBlock("status")), /PostgreSQL \d+ is accepting connections/);
    });

    await step("a new base backup is taken automatically", async () => {
      await untilRestorable(cluster);
      await runBackupCtl(cluster, "verify");
    });

    await step("each node can become the primary after the old files are deleted", async () => {
      await run(upgradeBlock("finish"));

      for (const node of cluster.nodes) {
        await until(async () => !await pathExists(`${node.dataDir}.pgraft-former`) || null, {
          what: "the old files are deleted",
        });
      }

      for (const node of cluster.nodes) {
        const { primary: current } = await cluster.settled();
        if (current !== node) await runShellOnNode(node.agent, `pgraft ctl switchover ${node.id} --yes`);
        const { epoch } = await cluster.settled();
        await node.query("insert into scratch select max(id) + 1 from scratch having count(*) > 0");
        await node.kill();
        await cluster.untilWritable(epoch);
        node.restart();
        await ledger.untilAcknowledged(ROWS);
      }
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    });

    assertLedgerIntact(await checkLedger(cluster, ledger));

    await step("every page on every node has a valid checksum", async () => {
      for (const node of cluster.nodes) await node.agent.terminate();
      for (const node of cluster.nodes) {
        const pid = node.postmaster();
        if (pid !== null) sendSignal(pid, "SIGINT");
        await node.stopped();
        const { code, stderr } = await runCommand(join(NEW.dir, "pg_checksums"), ["--check", node.dataDir], {
          timeoutMs: UPGRADE_WAIT_MS,
        });
        assertEquals(code, 0, stderr);
      }
    });
  });
});

Deno.test(
  `a rollback restores the old version from the kept node, and reports the commits that it discards${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const checksums = await sumsOf(primary);

      await runShellOnNode(primary.agent, upgradeBlock("keep-old"));
      const majors = await Promise.all(cluster.nodes.map(({ dataDir }) => dataMajor(dataDir)));
      assertEquals(majors.toSorted(), [OLD.major, NEW.major, NEW.major]);
      await primary.query("delete from plain");

      // A rollback is refused while the kept data directory is damaged.
      const { dataDir } = present(cluster.nodes[majors.indexOf(OLD.major)], "the kept member");
      await Deno.rename(join(dataDir, "global"), join(dataDir, "away"));
      assertMatch(await runShellOnNode(primary.agent, upgradeBlock("rollback"), 1), /old data directory is missing/);
      await Deno.rename(join(dataDir, "away"), join(dataDir, "global"));

      assertMatch(await runShellOnNode(primary.agent, upgradeBlock("rollback")), /WILL BE DISCARDED: \d+ so far/);
      await until(async () => await dataMajor(primary.dataDir) === OLD.major || null, {
        what: "the primary is cloned",
        timeoutMs: UPGRADE_WAIT_MS,
      });
      await assertVersionAndChecksums(cluster, OLD.major, checksums);

      await runShellOnNode(primary.agent, upgradeBlock("major"));
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    }),
);

Deno.test(
  `a single node upgrades, and a later one joins with the new binaries${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      const location = join(cluster.root, "space");
      await Deno.mkdir(location);
      await chownToNodeUser(location);
      await onPrimary(
        cluster,
        `create tablespace space location '${location}'`,
        ...CONTENT,
        "alter table part1 set tablespace space",
      );
      const checksums = await sumsOf(primary);

      await runShellOnNode(primary.agent, `${upgradeBlock("major")}\n${upgradeBlock("finish")}`);
      await until(async () => (await listNames(location)).length === 1 || null, { what: "the old files are deleted" });
      await assertVersionAndChecksums(cluster, NEW.major, checksums);

      await onPrimary(cluster, "alter table part1 set tablespace pg_default", "drop tablespace space");
      await cluster.add(2);
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    }),
);

Deno.test(
  `a standby with a different data_checksums setting blocks the upgrade${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, flags: { ...OPTIONS.flags, "postgresql-on-stop": "stop" } }, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const [standby = primary] = await cluster.standbys();
      const checksums = await sumsOf(primary);

      await standby.agent.terminate();
      await standby.stopped();
      await runClient("pg_checksums", ["--disable", standby.dataDir]);
      standby.restart();
      await primary.query("update plain set note = note");
      await cluster.settled();

      assertMatch(
        await runShellOnNode(primary.agent, `pgraft ctl health --wait\n${upgradeBlock("major")}`, 1),
        /Data checksums are (on|off) on node/,
      );
      await assertVersionAndChecksums(cluster, OLD.major, checksums);
    }),
);

Deno.test(
  `a kept node whose old version was started manually is cloned instead of linked${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const checksums = await sumsOf(primary);
      await runShellOnNode(primary.agent, upgradeBlock("keep-old"));
      const majors = await Promise.all(cluster.nodes.map(({ dataDir }) => dataMajor(dataDir)));
      const kept = present(cluster.nodes[majors.indexOf(OLD.major)], "the kept member");

      // Modify the kept data directory in single-user mode, so that it no longer matches the primary's.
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

      await runShellOnNode(primary.agent, `${upgradeBlock("finish")}\npgraft ctl health --wait --timeout 1min`);
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
    }),
);

Deno.test(
  `a second site is upgraded without a clone, and can be switched over to${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, size: 4, flagsOf: (id) => id > 2 ? { "node-site": "west" } : {} }, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const checksums = await sumsOf(primary);
      const countClones = (): number => cluster.output().split(AGENT.cloning).length;
      const clonesBefore = countClones();

      await runShellOnNode(primary.agent, `${upgradeBlock("major")}\n${upgradeBlock("finish")}`);
      await assertVersionAndChecksums(cluster, NEW.major, checksums);

      await runShellOnNode(primary.agent, "pgraft ctl switchover --site west --yes");
      await assertVersionAndChecksums(cluster, NEW.major, checksums);
      assertEquals(countClones(), clonesBefore);
    }),
);

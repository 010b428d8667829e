import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, present, sendSignal } from "../../../base/mod.ts";
import { dataMajor, runCommand } from "../../../pg/instance/mod.ts";
import { runBesideNode } from "../../kits/docs/shell_kit.ts";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import { makeTestTarget, onPrimary, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { ownerOf } from "../../kits/postgres/fault_kit.ts";
import { checkLedger, connectPostgres, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { runClient, writersOf } from "../../kits/postgres/router_kit.ts";
import { assertSound, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { sqlValue, untilInstalled } from "../../kits/postgres/sql_kit.ts";
import {
  assertWhole,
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
  await using target = await makeTestTarget();
  await using stack = new AsyncDisposableStack();
  // WAL needs a file system of its own.
  const walDisk = stack.adopt(
    await Deno.makeTempDir({ dir: "/dev/shm" }),
    (path) => Deno.remove(path, { recursive: true }),
  );
  await giveToNodes(walDisk);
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
    const run = (script: string, code = 0): Promise<string> => runBesideNode(primary.agent, script, code);
    await untilInstalled(cluster);
    await onPrimary(cluster, ...CONTENT);
    await untilRestorable(cluster);
    const sums = await sumsOf(primary);
    await using ledger = startLedger({
      hosts: cluster.routers(),
      spread: true,
      writers: 3,
      everyMs: 20,
      statementMs: UPGRADE_WAIT_MS,
    });
    const fileOf = async (node: PgNode): Promise<number | null> =>
      (await Deno.stat(join(node.dataDir, await sqlValue(node, "select pg_relation_filepath('plain')") ?? ""))).ino;
    const files = await Promise.all(cluster.nodes.map(fileOf));

    await step("an obstacle is named before any session is held", async () => {
      assertMatch(await run(`pgraft ctl upgrade --to ${OLD.dir} --yes`, 1), /a newer major/);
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
    await step("the rehearsal tells the pause", async () => {
      // PostgreSQL refuses this role such a library, so the upgrade must not try to load it.
      await primary.query("create role sly; alter role sly set local_preload_libraries = '/tmp/planted'");
      assertMatch(await run(upgradeBlock("rehearse")), /expect clients to wait/);
    });
    await step("no client sees an error, and the tables keep their files", async () => {
      using same = await connectPostgres({ place: writersOf(primary) });
      using changed = await connectPostgres({ place: writersOf(primary) });
      await same.query("set work_mem = '7MB'");
      await same.query("prepare mine as select id from plain where id = 1");
      // Each major version adds columns to this view.
      await changed.query("prepare theirs as select * from pg_stat_user_tables");
      await run(upgradeBlock("major"));
      assertEquals((await same.query("execute mine")).rows, [["1"]]);
      assertEquals((await same.query("show work_mem")).rows, [["7MB"]]);
      await assertRejects(() => changed.query("execute theirs"), Error, "cached plan must not change result type");
      await ledger.untilAcknowledged(ROWS);
      await assertWhole(cluster, NEW.major, sums);
      assertEquals(ledger.rows().filter(({ outcome }) => outcome !== "acknowledged"), []);
      assertEquals(await Promise.all(cluster.nodes.map(fileOf)), files);
      assertEquals(await sqlValue(primary, "select count(*) from scratch"), "100");
      assertEquals(await sqlValue(primary, "select pgraft_get_leader() > 0"), "t");
      assertMatch(await run(upgradeBlock("status")), /PostgreSQL \d+ is accepting connections/);
    });
    await step("a new base backup follows by itself", async () => {
      await untilRestorable(cluster);
      await runBackupCtl(cluster, "verify");
    });
    await step("each member takes over, after the old files are gone", async () => {
      await run(upgradeBlock("finish"));
      for (const node of cluster.nodes) {
        await until(async () => !await pathExists(`${node.dataDir}.pgraft-former`) || null, {
          what: "the old files are gone",
        });
      }
      for (const node of cluster.nodes) {
        const { primary: current } = await cluster.settled();
        if (current !== node) await runBesideNode(node.agent, `pgraft ctl switchover ${node.id} --yes`);
        const { epoch } = await cluster.settled();
        await node.query("insert into scratch select max(id) + 1 from scratch having count(*) > 0");
        await node.kill();
        await cluster.opened(epoch);
        node.restart();
        await ledger.untilAcknowledged(ROWS);
      }
      await assertWhole(cluster, NEW.major, sums);
    });
    assertSound(await checkLedger(cluster, ledger));
    await step("every page of every member has its checksum", async () => {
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
  `a rollback returns to the kept member, and says what it discards${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const sums = await sumsOf(primary);
      await runBesideNode(primary.agent, upgradeBlock("keep-old"));
      const majors = await Promise.all(cluster.nodes.map(({ dataDir }) => dataMajor(dataDir)));
      assertEquals(majors.toSorted(), [OLD.major, NEW.major, NEW.major]);
      await primary.query("delete from plain");
      const { dataDir } = present(cluster.nodes[majors.indexOf(OLD.major)], "the kept member");
      await Deno.rename(join(dataDir, "global"), join(dataDir, "away"));
      assertMatch(await runBesideNode(primary.agent, upgradeBlock("rollback"), 1), /old data directory is missing/);
      await Deno.rename(join(dataDir, "away"), join(dataDir, "global"));
      assertMatch(await runBesideNode(primary.agent, upgradeBlock("rollback")), /WILL BE DISCARDED: \d+ so far/);
      await until(async () => await dataMajor(primary.dataDir) === OLD.major || null, {
        what: "the primary is cloned",
        timeoutMs: UPGRADE_WAIT_MS,
      });
      await assertWhole(cluster, OLD.major, sums);
      await runBesideNode(primary.agent, upgradeBlock("major"));
      await assertWhole(cluster, NEW.major, sums);
    }),
);

Deno.test(
  `a single node upgrades, and a later one joins with the new programs${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      const location = join(cluster.root, "space");
      await Deno.mkdir(location);
      await giveToNodes(location);
      await onPrimary(
        cluster,
        `create tablespace space location '${location}'`,
        ...CONTENT,
        "alter table part1 set tablespace space",
      );
      const sums = await sumsOf(primary);
      await runBesideNode(primary.agent, `${upgradeBlock("major")}\n${upgradeBlock("finish")}`);
      await until(async () => (await listNames(location)).length === 1 || null, { what: "the old files are gone" });
      await assertWhole(cluster, NEW.major, sums);
      await onPrimary(cluster, "alter table part1 set tablespace pg_default", "drop tablespace space");
      await cluster.add(2);
      await assertWhole(cluster, NEW.major, sums);
    }),
);

Deno.test(
  `a standby with other data checksums is an obstacle before the pause${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, flags: { ...OPTIONS.flags, "postgresql-on-stop": "stop" } }, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const [odd = primary] = await cluster.standbys();
      const sums = await sumsOf(primary);
      await odd.agent.terminate();
      await odd.stopped();
      await runClient("pg_checksums", ["--disable", odd.dataDir]);
      odd.restart();
      await primary.query("update plain set note = note");
      await cluster.settled();
      assertMatch(
        await runBesideNode(primary.agent, `pgraft ctl health --wait\n${upgradeBlock("major")}`, 1),
        /Data checksums are (on|off) on node/,
      );
      await assertWhole(cluster, OLD.major, sums);
    }),
);

Deno.test(
  `a kept member whose old version was started by hand is cloned instead of linked${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const sums = await sumsOf(primary);
      await runBesideNode(primary.agent, upgradeBlock("keep-old"));
      const majors = await Promise.all(cluster.nodes.map(({ dataDir }) => dataMajor(dataDir)));
      const kept = present(cluster.nodes[majors.indexOf(OLD.major)], "the kept member");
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
      await runBesideNode(primary.agent, `${upgradeBlock("finish")}\npgraft ctl health --wait --timeout 1min`);
      await assertWhole(cluster, NEW.major, sums);
    }),
);

Deno.test(
  `a second site is upgraded without a clone, and takes over${LACKS_NEW}`,
  { ignore },
  () =>
    withPgCluster({ ...OPTIONS, size: 4, flagsOf: (id) => id > 2 ? { "node-site": "west" } : {} }, async (cluster) => {
      await onPrimary(cluster, ...CONTENT);
      const { primary } = await cluster.settled();
      const sums = await sumsOf(primary);
      const countClones = (): number => cluster.output().split(AGENT.cloning).length;
      const clones = countClones();
      await runBesideNode(primary.agent, `${upgradeBlock("major")}\n${upgradeBlock("finish")}`);
      await assertWhole(cluster, NEW.major, sums);
      await runBesideNode(primary.agent, "pgraft ctl switchover --site west --yes");
      await assertWhole(cluster, NEW.major, sums);
      assertEquals(countClones(), clones);
    }),
);

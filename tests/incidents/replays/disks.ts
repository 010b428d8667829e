import { assertEquals } from "@std/assert";
import { connectPostgres, LEDGER_TABLE } from "../../kits/postgres/mod.ts";
import { moveRaftLeader, outcomeOf, tryLogin, writeWal } from "../faults.ts";
import type { Replays, Scene } from "../replay.ts";
import { DATA_DIR, PGDATA, PORTS } from "../testbed/host.ts";
import { waitFor } from "../testbed/testbed.ts";

const SLOW_WRITE_MS = 200;
const AMPLE_SPACE_MB = 1000;
/** After the header of a Raft log segment, and long before its last record. */
const EARLY_RECORD_OFFSET = 1000;
const TEST_WRITE = `dd if=/dev/zero of=${DATA_DIR}/test-write bs=1M count=64 conv=fsync`;

function verifyWriteError(scene: Scene, error: string, host = scene.primary): Promise<void> {
  return scene.verifyFault(error, async () => (await host.trySh(TEST_WRITE)).stderr.includes(error));
}

export const REPLAYS: Replays = {
  "disks/primary-disk-full": {
    run: async (scene) => {
      const { primary } = scene;
      await primary.disk.set("full");
      await verifyWriteError(scene, "No space left on device");
      await outcomeOf(() => writeWal(primary, 128));
      await scene.expectNewPrimary();
      await primary.disk.set("ok");
    },
  },

  "disks/frozen-primary-disk": {
    run: async (scene) => {
      const { primary } = scene;
      await primary.disk.set("hang");
      const pid = await primary.spawn(`exec touch ${DATA_DIR}/test-write`);
      await scene.verifyFault("a write hangs", async () => await primary.sh(`ps -o state= ${pid}`) === "D");
      await scene.expectNewPrimary();
      await scene.hold();
      await primary.disk.set("ok");
    },
  },

  "disks/detached-data-volume": {
    run: async (scene) => {
      await scene.primary.disk.set("fail");
      await verifyWriteError(scene, "Input/output error");
      await scene.expectNewPrimary();
      await scene.primary.kill();
      await scene.primary.powerOn();
    },
  },

  "disks/empty-lock-file": {
    run: async (scene) => {
      const { primary } = scene;
      await primary.kill();
      const lockFile = primary.path(`${DATA_DIR}/run/.s.PGSQL.${PORTS.postgres}.lock`);
      await Deno.truncate(lockFile);
      await scene.verifyFault("the lock file is empty", async () => (await Deno.stat(lockFile)).size === 0);
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "disks/missing-relation-map": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const oid = await primary.sql("select oid from pg_database where datname = 'app'");
      await primary.sh(`rm ${PGDATA}/base/${oid}/pg_filenode.map`);
      await scene.verifyFault("logins to the database fail", async () => await tryLogin(primary, "app") === "58P01");
      await scene.handle(/^database_unavailable node1:.*pg_filenode\.map/, /switchover.*reinit/, async () => {
        await testbed.ctl("switchover --yes");
        await testbed.ctl(`node reinit ${primary.name} --yes`);
      });
      using _session = await connectPostgres({ address: primary.router, database: "app" });
      await waitFor("the node can open the database", async () => await tryLogin(primary, "app") === "ok");
    },
  },

  "disks/corrupt-standby-wal": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      await standby.kill();
      await standby.boot();
      await standby.sh(`truncate --size=0 ${PGDATA}/pg_wal/${"?".repeat(24)}`);
      const redoFile = await standby.sh(`pg_controldata ${PGDATA} | awk '/REDO WAL file/ { print $NF }'`);
      await scene.verifyFault(
        "the checkpoint's WAL segment is empty",
        async () => (await Deno.stat(standby.path(`${PGDATA}/pg_wal/${redoFile}`))).size === 0,
      );
      await standby.sh("systemctl start pgraft");
      await scene.expectWrites();
      await testbed.untilHealthy();
    },
  },

  "disks/volume-remounted-read-only": {
    run: async (scene) => {
      const { primary } = scene;
      await primary.sh(`mount -o remount,errors=remount-ro ${DATA_DIR}
        device=$(findmnt --noheadings --nofsroot --output SOURCE ${DATA_DIR})
        echo test >/sys/fs/ext4/$(basename $device)/trigger_fs_error`);
      await verifyWriteError(scene, "Read-only file system");
      await scene.expectNewPrimary();
      await primary.powerOff();
      await primary.powerOn();
    },
  },

  "disks/burst-credits-exhausted": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      await primary.disk.set("slow");
      await scene.verifyFault("a small write is slow, but succeeds", async () => {
        // Write without pauses, so as not to miss the start of a stall.
        const deadlineMs = performance.now() + 5 * SLOW_WRITE_MS;
        while (performance.now() < deadlineMs) {
          const startMs = performance.now();
          await Deno.writeTextFile(primary.path(`${DATA_DIR}/test-write`), "x");
          if (performance.now() - startMs >= SLOW_WRITE_MS) return true;
        }
        return false;
      });
      await scene.hold(30_000);
      await scene.expectWrites();
      assertEquals((await testbed.primary()).name, primary.name);
      await primary.disk.set("ok");
    },
  },

  "disks/all-disks-full": {
    setUp: async (testbed) => {
      // The table must not get free space back, which would let small inserts succeed.
      await (await testbed.primary()).sql(`alter table ${LEDGER_TABLE} set (autovacuum_enabled = off)`);
    },
    run: async (scene) => {
      const { testbed, primary, standbys } = scene;
      for (const host of [...standbys, primary]) await host.disk.set("full");
      const grow = `insert into ${LEDGER_TABLE} select 0, generate_series(1, 1000000)`;
      await scene.verifyFault(
        "the table cannot grow",
        async () => await outcomeOf(() => primary.sql(grow)) === "53100",
      );
      await scene.hold(20_000);
      await scene.expectFinding(/^not_writable /);
      await scene.handle(/^disk node1:/, /Enlarge the disk/, async () => {
        for (const host of testbed.nodes) await host.disk.set("ok");
      });
    },
  },

  "disks/standby-disk-full": {
    run: async (scene) => {
      const { primary, standby } = scene;
      await standby.disk.set("full");
      await verifyWriteError(scene, "No space left on device", standby);
      await writeWal(primary, 128);
      await scene.expectFinding(/^(disk|server|node_unreachable) node2:/);
      await scene.hold();
      await scene.expectWrites();
      await standby.disk.set("ok");
    },
  },

  "disks/frozen-leader-disk": {
    run: async (scene) => {
      const { testbed, primary, standby, otherStandby } = scene;
      await moveRaftLeader(testbed, standby);
      await standby.disk.set("hang");
      const pid = await standby.spawn(`exec touch ${DATA_DIR}/test-write`);
      await scene.verifyFault("a write hangs", async () => await standby.sh(`ps -o state= ${pid}`) === "D");
      await scene.hold(30_000);
      await scene.expectLogins([primary, otherStandby]);
      await scene.expectWrites();
      await standby.disk.set("ok");
    },
  },

  "disks/corrupt-consensus-log": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      await standby.powerOff();
      await standby.boot();
      const segment = await standby.sh(`ls ${DATA_DIR}/raft/*.log | head -n 1`);
      const original = await standby.sh(`md5sum ${segment}`);
      await standby.sh(`printf corrupted | dd of=${segment} bs=1 seek=${EARLY_RECORD_OFFSET} conv=notrunc`);
      await scene.verifyFault("the log has changed", async () => await standby.sh(`md5sum ${segment}`) !== original);
      await standby.sh("systemctl start pgraft");
      await waitFor(
        "the node names a fix",
        () => /is corrupted at byte.*delete the directory raft\//.test(standby.log()),
      );
      await scene.expectWrites();
      await standby.sh(`systemctl stop pgraft; rm -r ${DATA_DIR}/raft; systemctl start pgraft`);
      await testbed.untilHealthy();
    },
  },

  "disks/primary-out-of-inodes": {
    run: async (scene) => {
      const { primary } = scene;
      const spool = `${DATA_DIR}/spool`;
      await primary.trySh(`mkdir ${spool}; cd ${spool}; seq $(df --output=iavail . | tail -n 1) | xargs touch`);
      await scene.verifyFault("no file can be created, although there is space", async () => {
        const { stderr } = await primary.trySh(`mktemp --tmpdir=${spool}`);
        const freeMb = Number(await primary.sh(`df -m --output=avail ${spool} | tail -n 1`));
        return stderr.includes("No space left on device") && freeMb > AMPLE_SPACE_MB;
      });

      await scene.expectFinding(/^disk node1:.*inodes/);
      await scene.expectNewPrimary();
      await (await scene.testbed.primary()).sql("create table needs_a_file (id int)");
      await primary.sh(`rm -r ${spool}`);
    },
  },
};

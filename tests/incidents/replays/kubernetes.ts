import { assertEquals } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { tryLogin } from "../faults.ts";
import type { Replays, Scene } from "../replay.ts";
import { DATA_DIR, type Host, PGDATA } from "../testbed/host.ts";
import { type Testbed, type TestbedOptions, waitFor } from "../testbed/testbed.ts";

/** The chart's `terminationGracePeriodSeconds`. */
const GRACE_PERIOD_SECONDS = 150;
/** The chart's `minReadySeconds`. */
const MIN_READY_MS = 5000;
const CLONE_DIR = `${PGDATA}.pgraft-new`;
const INTERRUPTED_CLONES = 2;
const NEW_ADDRESS_OFFSET = 100;

/** Replaces the image's `pgraft-check`, which needs socat. */
const CHECK_SCRIPT = `#!/bin/sh
exec curl --silent --fail --max-time 3 --output /dev/null --unix-socket ${DATA_DIR}/api.sock "http://localhost$1"
`;

/** Like the chart's pods, the nodes have DNS names and a pre-stop hook, and PostgreSQL stops with pgraft. */
const PODS: TestbedOptions = {
  addressing: "names",
  initFlags: () => "--postgresql-on-stop stop",
  prepare: async (host) => {
    await Deno.copyFile(join(REPOSITORY_ROOT, "deploy/docker/pgraft-pre-stop"), host.path("/usr/bin/pgraft-pre-stop"));
    await Deno.writeTextFile(host.path("/usr/bin/pgraft-check"), CHECK_SCRIPT, { mode: 0o755 });
  },
};

/** Runs the pre-stop hook, sends SIGTERM, and kills what is left when pgraft exits or the grace period ends. */
async function stopPod(host: Host): Promise<void> {
  await host.trySh(`
    touch /run/pgraft.stop
    timeout ${GRACE_PERIOD_SECONDS} sh -c '
      sh /usr/bin/pgraft-pre-stop
      kill -TERM $(cat /run/pgraft.pid)
      flock /run/pgraft.lock true' >>/var/log/pgraft.log 2>&1`);
  await host.kill();
}

/** Adds enough data that a clone can be interrupted. */
async function addFiller(testbed: Testbed): Promise<void> {
  const primary = await testbed.primary();
  await primary.sql("create table filler as select repeat('x', 1000) from generate_series(1, 60000)");
}

/** Waits for a clone that began after the service was last started, and suspends it partway. */
async function suspendClone(scene: Scene, host: Host): Promise<void> {
  await host.sh(`
    until [[ ${CLONE_DIR}/pg_wal -nt /run/pgraft.lock && -d ${CLONE_DIR}/base ]]; do sleep 0.01; done
    pkill -STOP -x pg_basebackup || kill -STOP $(cat /run/pgraft.pid)`);
  // A base backup ends with pg_control.
  await scene.verifyFault("the clone is incomplete", () => !existsSync(host.path(`${CLONE_DIR}/global/pg_control`)));
}

export const REPLAYS: Replays = {
  "kubernetes/primary-dies-during-join": {
    ...PODS,
    size: 1,
    setUp: addFiller,
    run: async (scene) => {
      const { testbed, primary } = scene;
      const second = await testbed.addHost();
      await testbed.join(second);
      await suspendClone(scene, second);
      await primary.powerOff();
      await second.signal(/pg_basebackup/, "CONT");
      await primary.powerOn();
      await scene.expectWrites();
      assertEquals((await testbed.untilHealthy()).name, primary.name);
    },
  },

  "kubernetes/slow-fast-shutdown": {
    ...PODS,
    run: async (scene) => {
      const { primary } = scene;
      const pid = await primary.sql("select pid from pg_stat_activity where backend_type = 'checkpointer'");
      await primary.spawn(`
        kill -STOP ${pid}
        until grep -qs stopping ${PGDATA}/postmaster.pid; do sleep 0.5; done
        sleep 70
        kill -CONT ${pid}`);
      await scene.verifyFault("the checkpointer stalls", async () => await primary.sh(`ps -o state= ${pid}`) === "T");
      await stopPod(primary);
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "kubernetes/fsgroup-changes-permissions": {
    ...PODS,
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      for (const host of testbed.nodes) {
        // Files may disappear during the traversal.
        await host.trySh(`set +e; chmod -R g+rwX ${DATA_DIR}; find ${DATA_DIR} -type d -exec chmod g+s {} +`);
        await scene.verifyFault("the mode is 2770", async () => await host.sh(`stat -c %a ${PGDATA}`) === "2770");
      }
      const readStartTime = (): Promise<string> => primary.sql("select pg_postmaster_start_time()");
      const startTime = await readStartTime();
      await primary.signal("postmaster", "KILL");
      await waitFor("PostgreSQL starts after the crash", async () => await readStartTime() !== startTime);
      await testbed.untilHealthy();

      await stopPod(standby);
      await standby.powerOn();
      await waitFor("PostgreSQL starts in the new pod", () => standby.sql("select 1"));
    },
  },

  "kubernetes/all-pod-addresses-change": {
    ...PODS,
    run: async (scene) => {
      const { testbed } = scene;
      await Promise.all(testbed.hosts.map((host) => host.kill()));
      for (const host of testbed.hosts) {
        const address = testbed.network.hostOf(host.id + NEW_ADDRESS_OFFSET);
        await host.boot();
        await host.sh(`ip -4 addr flush dev eth0; ip addr add ${address}/24 dev eth0`);
        testbed.publishAddress(host.address, address);
        await scene.verifyFault(
          `${host.address} resolves to ${address}`,
          async () => (await host.sh(`getent ahosts ${host.address}`)).startsWith(address),
        );
      }
      await Promise.all(testbed.hosts.map((host) => host.sh("systemctl start pgraft")));
    },
  },

  "kubernetes/terminating-pod-loses-network": {
    ...PODS,
    run: async (scene) => {
      const { primary } = scene;
      await primary.setConnected(false);
      const stopped = stopPod(primary);
      await scene.verifyFault("the pod is unreachable", async () => await tryLogin(primary) === "timeout");
      await scene.expectNewPrimary();
      await stopped;
      await primary.powerOn();
    },
  },

  "kubernetes/probe-kills-clone": {
    ...PODS,
    setUp: addFiller,
    run: async (scene) => {
      const { primary, standby } = scene;
      const readInode = (): Promise<string> => standby.sh(`stat -c %i ${PGDATA}`);
      const formerInode = await readInode();
      await primary.spawn(`pgraft ctl node reinit ${standby.name} --yes`);
      for (let attempt = 0; attempt < INTERRUPTED_CLONES; attempt++) {
        await suspendClone(scene, standby);
        await standby.kill();
        await scene.expectWrites();
        await standby.powerOn();
      }
      await waitFor("the clone replaces the data directory", async () => await readInode() !== formerInode);
    },
  },

  "kubernetes/pod-gets-empty-volume": {
    ...PODS,
    run: async (scene) => {
      const { testbed, primary } = scene;
      await stopPod(primary);
      await primary.boot();
      await primary.sh(`find ${DATA_DIR} -mindepth 1 -delete`);
      await scene.verifyFault("the volume is empty", async () => await primary.sh(`ls -A ${DATA_DIR}`) === "");
      await primary.sh("systemctl start pgraft");
      const advice = /code=node_start_failed .*pgraft init --join TOKEN --replace node1/;
      await waitFor("the node reports how to replace it", () => advice.test(primary.log()));
      await scene.expectNewPrimary();
      await scene.expectFinding(/^node_unreachable node1:/);
      assertEquals(await primary.sh(`find ${DATA_DIR} -name PG_VERSION`), "", "no database was created");

      await primary.kill();
      await primary.boot();
      await testbed.init(primary, `--join '${await testbed.createJoinToken()}' --replace ${primary.name}`);
      await primary.sh("systemctl start pgraft");
    },
  },

  "kubernetes/primary-pod-force-deleted": {
    ...PODS,
    run: async (scene) => {
      const { primary, standbys } = scene;
      await primary.setConnected(false);
      await primary.kill();
      await scene.verifyFault("the pod is unreachable, and no standby has been promoted", async () => {
        if (await tryLogin(primary) !== "timeout") return false;
        const inRecovery = await Promise.all(standbys.map((host) => host.sql("select pg_is_in_recovery()")));
        return !inRecovery.includes("f");
      });
      await primary.powerOn();
    },
  },

  "kubernetes/statefulset-rolling-update": {
    ...PODS,
    run: async (scene) => {
      const { testbed } = scene;
      for (const host of testbed.hosts.toReversed()) {
        await stopPod(host);
        await scene.verifyFault(`${host.name} is down`, async () => await tryLogin(host) !== "ok");
        await host.powerOn();
        await waitFor(`${host.name} is ready`, async () => (await host.trySh("pgraft-check /readyz")).code === 0);
        await Promise.all([scene.hold(MIN_READY_MS), scene.expectWrites()]);
      }
      await scene.expectNewPrimary();
      const [latest] = await testbed.history();
      assertEquals(latest?.reason, "switchover");
    },
  },
};

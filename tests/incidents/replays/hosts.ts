import { assert, assertEquals, assertMatch } from "@std/assert";
import { connect } from "node:net";
import { parseLsn, present } from "../../../base/mod.ts";
import { connectPostgres } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { addFirewallRule, moveRaftLeader, outcomeOf, tryLogin, writeWal } from "../faults.ts";
import type { Replays, Scene } from "../replay.ts";
import { asPostgres, DATA_DIR, type Host, PGDATA, PORTS } from "../testbed/host.ts";
import { waitFor } from "../testbed/testbed.ts";

const LOCALE = "it_IT.utf8";
const INSTALL_LOCALE = `cp -a /usr/lib/locale/C.utf8 /usr/lib/locale/${LOCALE}`;
const FOREIGN_PGDATA = "/tmp/main";
const LOG_PIPE = "/run/log.pipe";
const LOG_COLLECTOR = /^log-collector$/;
/** 200 MB in total, which is more than the default five log files of 16 MB hold. */
const FLOOD = { statements: 800, statementBytes: 256 * 1024, intervalMs: 50 };
const LOG_FILES = 5;
const POSITION_TIMEOUT_MS = 30_000;
const SPARE_FILES = 100;
const LEAK_INTERVAL_MS = 50;
const THROTTLING = { cores: 0.5, queries: 8, periods: 20, queryTimeoutMs: 600_000 };

/** Opens more connections to a router than it has files for, and keeps adding more, because it closes silent ones. */
function leakConnections({ address }: Host): Disposable {
  const stack = new DisposableStack();
  const leak = (): void => {
    const socket = connect(PORTS.readWrite, address);
    socket.on("error", () => socket.destroy());
    stack.defer(() => socket.destroy());
  };
  for (let count = 0; count < 2 * SPARE_FILES; count++) leak();
  const timer = setInterval(leak, LEAK_INTERVAL_MS);
  stack.defer(() => clearInterval(timer));
  return stack;
}

function verifyPaused(scene: Scene, host: Host): Promise<void> {
  return scene.verifyFault(`${host.name} does not respond`, async () => await tryLogin(host) === "timeout");
}

/** Suspends the process that a PID file on the primary names, and returns its PID. */
async function suspend(scene: Scene, pidFile: string): Promise<string> {
  const { primary } = scene;
  const pid = await primary.sh(`head -n 1 ${pidFile}`);
  await primary.sh(`kill -STOP ${pid}`);
  await scene.verifyFault("the process is suspended", async () => await primary.sh(`ps -o state= ${pid}`) === "T");
  return pid;
}

async function expectSamePrimary(scene: Scene): Promise<void> {
  await scene.expectWrites();
  assertEquals((await scene.testbed.primary()).name, scene.primary.name);
}

/** Reads a node's own LSN from `ctl failover status`, as the lost-quorum runbook says to. */
function shownLsn(host: Host): Promise<number> {
  return waitFor(`${host.name} shows its WAL position`, async () => {
    const output = await host.sh(`pgraft ctl failover status ${host.name}`);
    const [, lsn] = /LSN (\S+) \(primary change 1\)/.exec(output) ?? [];
    return lsn !== undefined && parseLsn(lsn);
  }, POSITION_TIMEOUT_MS);
}

export const REPLAYS: Replays = {
  "hosts/short-vm-pause": {
    run: async (scene) => {
      await scene.primary.pause();
      await Promise.all([verifyPaused(scene, scene.primary), scene.hold(5000)]);
      await scene.primary.resume();
      await scene.hold();
      await expectSamePrimary(scene);
    },
  },

  "hosts/standby-missing-locale": {
    run: async (scene) => {
      const { primary, standby, otherStandby } = scene;
      for (const host of [primary, otherStandby]) await host.sh(INSTALL_LOCALE);
      await primary.sql(`create database shop owner app template template0 locale_provider libc locale '${LOCALE}'`);
      await scene.verifyFault(
        "the standby cannot open the database",
        async () => await tryLogin(standby, "shop") !== "ok" && standby.serverLog().includes("locale is incompatible"),
      );
      await scene.handle(/^database_unavailable node2:.*locale/, /\binstall\b/i, async ({ title }) => {
        assertMatch(title, /\bshop\b/);
        await standby.sh(INSTALL_LOCALE);
      });
      await scene.testbed.untilHealthy();
      assertEquals(await tryLogin(standby, "shop"), "ok");

      await primary.kill();
      const successor = await scene.expectNewPrimary();
      using session = await connectPostgres({ address: successor.router, database: "shop" });
      await session.query("create table orders ()");
      await primary.powerOn();
    },
  },

  "hosts/primary-and-standby-crash": {
    run: async (scene) => {
      const { primary, standby } = scene;
      const syncState = `select sync_state from pg_stat_replication where client_addr = '${standby.address}'`;
      assertMatch(await primary.sql(syncState), /^(sync|quorum)$/);
      await Promise.all([primary.powerOff(), standby.signal(/^postgres: .*checkpointer/, "KILL")]);
      await scene.verifyFault("the standby has crashed", () => standby.serverLog().includes("terminated by signal 9"));
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "hosts/reused-postmaster-pid": {
    run: async (scene) => {
      const { primary } = scene;
      const pidFile = `${PGDATA}/postmaster.pid`;
      await primary.powerOff();
      await primary.boot();
      const pid = await primary.spawn(`exec ${asPostgres("exec sleep infinity")}`);
      await primary.shAsPostgres(`sed -i '1c ${pid}' ${pidFile} ${DATA_DIR}/run/.s.PGSQL.${PORTS.postgres}.lock`);
      await scene.verifyFault(
        "postmaster.pid names an unrelated process",
        async () => await primary.sh(`ps -o comm= $(head -n 1 ${pidFile})`) === "sleep",
      );
      await primary.sh("systemctl start pgraft");
      await scene.expectWrites();
      await scene.testbed.untilHealthy();
      assertMatch(await primary.sh(`ps -o state=,comm= ${pid}`), /^S +sleep$/);
    },
  },

  "hosts/frozen-raft-leader": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      await moveRaftLeader(testbed, standby);
      await standby.pause();
      await Promise.all([verifyPaused(scene, standby), scene.hold()]);
      await waitFor("another node is the Raft leader", async () => await testbed.leader() !== standby);
      await expectSamePrimary(scene);
      await standby.resume();
    },
  },

  "hosts/frozen-manager": {
    run: async (scene) => {
      await suspend(scene, "/run/pgraft.pid");
      await scene.hold(60_000);
      await scene.expectWrites();
      await scene.primary.signal("pgraft", "CONT");
    },
  },

  "hosts/heavy-logging": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      await testbed.ctl("config set log_statement=all --yes");
      using session = await primary.connect();
      const statement = `select length('${"x".repeat(FLOOD.statementBytes)}')`;
      await scene.verifyFault("large statements are logged", async () => {
        await session.query(statement);
        return primary.serverLog().includes(statement);
      });
      for (let sent = 0; sent < FLOOD.statements; sent++) {
        await Promise.all([session.query(statement), scene.hold(FLOOD.intervalMs)]);
      }
      await scene.expectWrites();
      await waitFor("rotation has discarded the oldest lines", async () => {
        const sizes = (await primary.sh(`stat --format=%s ${DATA_DIR}/run/server.log*`)).split("\n").map(Number);
        const totalBytes = sizes.reduce((sum, size) => sum + size);
        return sizes.length <= LOG_FILES && totalBytes < 0.8 * FLOOD.statements * FLOOD.statementBytes;
      });
    },
  },

  "hosts/blocked-log-output": {
    prepare: async (host) => {
      await host.sh(`mkfifo ${LOG_PIPE}; echo 'exec >${LOG_PIPE} 2>&1' >/etc/default/pgraft`);
      await host.spawn(`exec -a log-collector cat <>${LOG_PIPE}`);
    },
    run: async (scene) => {
      const { primary } = scene;
      const hasLoggedReload = (): boolean => primary.log().includes("code=config_reloaded");
      await primary.signal(LOG_COLLECTOR, "STOP");
      const fill = `tr '\\0' ' ' </dev/zero | dd of=${LOG_PIPE} bs=4096 iflag=fullblock oflag=nonblock`;
      await scene.verifyFault(
        "the pipe is full",
        async () => (await primary.trySh(fill)).stderr.includes("Resource temporarily unavailable"),
      );
      // Each reload is logged.
      await primary.sh("for _ in {1..20}; do systemctl reload pgraft; sleep 1; done");
      await expectSamePrimary(scene);
      using _session = await connectPostgres({ address: primary.router });
      assert(!hasLoggedReload());
      await primary.signal(LOG_COLLECTOR, "CONT");
      await waitFor("the blocked messages arrive", hasLoggedReload);
    },
  },

  "hosts/hung-postmaster": {
    run: async (scene) => {
      const pid = await suspend(scene, `${PGDATA}/postmaster.pid`);
      await scene.expectNewPrimary();
      // pgraft may have killed it.
      await scene.primary.trySh(`kill -CONT ${pid}`);
    },
  },

  "hosts/file-descriptor-exhaustion": {
    run: async (scene) => {
      const { primary } = scene;
      const pid = await primary.sh("cat /run/pgraft.pid");
      const limit = Number(await primary.sh(`ls /proc/${pid}/fd | wc -l`)) + SPARE_FILES;
      await primary.shAsPostgres(`prlimit --pid ${pid} --nofile=${limit}:`);
      {
        using _leak = leakConnections(primary);
        await scene.verifyFault(
          "the router runs out of descriptors",
          () => primary.log().includes("code=router_out_of_files"),
        );
        await scene.hold(30_000);
        await scene.expectWrites();
      }
      await waitFor("the router accepts clients", async () => {
        using session = await connectPostgres({ address: primary.router });
        return await session.query("select 1");
      });
    },
  },

  "hosts/process-limit-reached": {
    run: async (scene) => {
      const { primary } = scene;
      // The host stays at its limit even if processes exit.
      primary.cgroup.limitTasks(1);
      await scene.verifyFault("PostgreSQL cannot fork", async () => {
        await Promise.allSettled([tryLogin(primary)]);
        return primary.serverLog().includes("could not fork new process");
      });
      await scene.expectWrites();
      primary.cgroup.limitTasks(null);
      // Unlike systemd, the testbed's supervisor gives up if it cannot fork. This does nothing if it still runs.
      await primary.sh("systemctl start pgraft");
    },
  },

  "hosts/restart-without-primary": {
    run: async (scene) => {
      const { testbed: { hosts }, primary, standbys } = scene;
      await Promise.all(hosts.map((host) => host.powerOff()));
      await scene.verifyFault("no host responds", async () => {
        const outcomes = await Promise.all(hosts.map((host) => tryLogin(host)));
        return !outcomes.includes("ok");
      });
      for (const host of standbys) await host.powerOn();
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "hosts/postgres-port-taken": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      const pgCtl = `pg_ctl -D ${FOREIGN_PGDATA} -l ${FOREIGN_PGDATA}.log -o '-k /tmp'`;
      await standby.sh("systemctl stop pgraft");
      await standby.kill();
      await standby.boot();
      await standby.shAsPostgres(`initdb --no-sync -D ${FOREIGN_PGDATA}; ${pgCtl} start`);
      await scene.verifyFault(
        "another server listens",
        () => standby.sh(`pg_isready -h 127.0.0.1 -p ${PORTS.postgres}`),
      );
      await standby.sh("systemctl start pgraft");
      await scene.expectFinding(/^server node2:/, new RegExp(String(PORTS.postgres)));
      await scene.expectLogins([standby]);
      await moveRaftLeader(testbed, standby);
      await scene.hold();
      await standby.shAsPostgres(`${pgCtl} stop`);
    },
  },

  "hosts/cpu-throttled": {
    run: async (scene) => {
      const { primary } = scene;
      using sessions = new DisposableStack();
      const queries: Promise<string>[] = [];
      primary.cgroup.limitCpu(THROTTLING.cores);
      while (queries.length < THROTTLING.queries) {
        const session = sessions.use(await connectPostgres({ address: primary.router }));
        queries.push(outcomeOf(() => session.query("do 'begin loop end loop; end'", THROTTLING.queryTimeoutMs)));
      }
      await scene.verifyFault("the host is throttled", () => primary.cgroup.throttledPeriods > THROTTLING.periods);
      await scene.hold(30_000);
      await expectSamePrimary(scene);
      sessions.dispose();
      await Promise.all(queries);
      primary.cgroup.limitCpu(null);
    },
  },

  "hosts/socket-file-deleted": {
    run: async (scene) => {
      const { primary } = scene;
      const socket = `${DATA_DIR}/run/.s.PGSQL.${PORTS.postgres}`;
      const listing = await primary.sh(`rm -rf /tmp/*; rm ${socket} ${socket}.lock; ls -d ${DATA_DIR}/run/.s.*`);
      await scene.verifyFault("the socket is deleted", () => !listing.split("\n").includes(socket));
      await scene.hold();
      await scene.expectWrites();
      await waitFor("the socket has returned", () => primary.sql("select 1"));
    },
  },

  "hosts/snapshot-reverted": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const snapshot = standby.path("/snapshot");
      await standby.pause();
      await runTool(["cp", "--archive", standby.disk.path, snapshot]);
      await standby.resume();
      await testbed.untilHealthy();

      await testbed.ctl("kv put written-after-snapshot yes");
      await writeWal(primary, 48);
      const lsn = await primary.sql("checkpoint; select pg_current_wal_lsn()");
      await waitFor("the standby replays", () => standby.sql(`select true where pg_last_wal_replay_lsn() >= '${lsn}'`));
      await standby.sql("checkpoint");
      const readCheckpoint = `pg_controldata ${PGDATA} | grep 'Latest checkpoint location'`;
      const newestCheckpoint = await standby.sh(readCheckpoint);

      await standby.kill();
      await standby.boot();
      await standby.sh(`find ${DATA_DIR} -mindepth 1 -delete; cp --archive /snapshot/. ${DATA_DIR}`);
      await scene.verifyFault("the disk is older", async () => await standby.sh(readCheckpoint) !== newestCheckpoint);
      await standby.sh("systemctl start pgraft");
      await scene.expectWrites();
      await testbed.untilHealthy();
      await waitFor("the node has the newest key", () => standby.sh("pgraft ctl kv get written-after-snapshot"));
    },
  },

  "hosts/replica-ahead-after-lost-quorum": {
    size: 4,
    initFlags: (host) => host.id === 4 ? "--replica" : "",
    run: async (scene) => {
      const { testbed, primary, standby: lagging, otherStandby } = scene;
      const replica = present(scene.standbys[2], "the replica");
      const hasReceived = async (host: Host, lsn: string): Promise<boolean> =>
        await host.sql(`select pg_last_wal_receive_lsn() >= '${lsn}'`) === "t";
      await addFirewallRule(lagging, `ip saddr ${primary.address} tcp sport ${PORTS.postgres}`);
      await scene.expectWrites();

      // From here on no commit is acknowledged, so the asynchronous replica can receive all that were.
      await otherStandby.kill();
      const lastLsn = await primary.sql("select pg_current_wal_flush_lsn()");
      await scene.verifyFault(
        "only the replica has every commit",
        async () => await hasReceived(replica, lastLsn) && !await hasReceived(lagging, lastLsn),
      );
      await primary.kill();
      await scene.expectFinding(/^no_quorum /);

      assert(await shownLsn(replica) > await shownLsn(lagging), "the replica is shown to be ahead");
      await replica.kill();
      await replica.powerOn();
      assert(await shownLsn(replica) > await shownLsn(lagging), "the replica is shown to be ahead after its reboot");

      scene.wasOperatorNeeded = true;
      await lagging.kill();
      const lost = [primary, lagging, otherStandby];
      for (const host of lost) testbed.nodes.delete(host);
      const output = await replica.sh(`pgraft recover --lost ${lost.map(({ name }) => name).join(",")} 2>&1`);
      assertMatch(output, /WAL position of node4 is LSN/);
    },
  },
};

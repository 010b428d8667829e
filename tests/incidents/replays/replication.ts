import { assertEquals, assertNotEquals, assertNotMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { applicationName, slotName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { connectPostgres, TEST_PASSWORD, type WireConnection } from "../../kits/postgres/mod.ts";
import {
  addFirewallRule,
  changeLinks,
  clearFirewall,
  crashWithDivergedWal,
  crashWithUnsentWal,
  hasFirewallMatched,
  outcomeOf,
  restoreLinks,
  suspendRewind,
  switchOver,
  writeWal,
} from "../faults.ts";
import type { Replays } from "../replay.ts";
import { asPostgres, DATA_DIR, type Host, PGDATA, PORTS } from "../testbed/host.ts";
import { RECOVERY_TIMEOUT_MS, type Testbed, waitFor } from "../testbed/testbed.ts";

const MAX_CONNECTIONS = 100;
const SEGMENT_BYTES = 16 * 1024 * 1024;
const JOIN_POLL_MS = 20;
const TABLESPACE_DIR = "/srv/tablespace";
const REWIND_COMPLETED = /\bcode=rewind_completed\b/;
const BOTH_SLOTS_HAVE_XMIN = "select count(xmin) = 2 from pg_replication_slots where active";
const STARTUP_PROCESS = /^postgres: .*startup/;
const BULK_ROWS = 4_000_000;
const MANY = { databases: 150, files: 40_000 };

function hasReplayBacklog(size: string): string {
  return `select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > pg_size_bytes('${size}')`;
}

async function isTrue(host: Host, query: string): Promise<boolean> {
  return await host.sql(query) === "t";
}

function selectFromSlot(expression: string, owner: Host): string {
  return `select ${expression} from pg_replication_slots where slot_name = '${slotName(owner.id)}'`;
}

/** A firewall match for what a host's PostgreSQL sends. */
function sentBy(host: Host): string {
  return `ip saddr ${host.address} tcp sport ${PORTS.postgres}`;
}

function allowReceivewal(testbed: Testbed): Promise<string> {
  return testbed.ctl("config set --yes hba.receivewal='hostssl replication postgres all scram-sha-256'");
}

/** Streams a host's WAL as the superuser, whose privileges pgraft cannot revoke. Returns the client's PID. */
function startReceivewal(host: Host, name: string, flags: string): Promise<number> {
  const source = `host=${host.address} user=postgres password=${TEST_PASSWORD} application_name=${name}`;
  return host.spawn(`exec pg_receivewal --dbname='${source}' --directory="$(mktemp -d)" ${flags}`);
}

export const REPLAYS: Replays = {
  "replication/rewind-connection-refused": {
    run: async (scene) => {
      const { primary } = scene;
      await crashWithDivergedWal(scene);
      const successor = await scene.expectNewPrimary();
      await waitFor(
        "the new primary can be the source of a rewind",
        () => isTrue(successor, "select timeline_id > 1 from pg_control_checkpoint()"),
      );
      using sessions = new DisposableStack();
      const outcome = await outcomeOf(async () => {
        for (let count = 0; count <= MAX_CONNECTIONS; count++) sessions.use(await successor.connect());
      });
      await scene.verifyFault("no connection slot is free", () => outcome === "53300");
      await primary.powerOn();
      await waitFor("a rewind starts", () => /\bcode=rewind_started\b/.test(primary.log()));
      await scene.hold();
      await scene.verifyFault("the rewind has not succeeded", () => !REWIND_COMPLETED.test(primary.log()));
      sessions.dispose();
      await waitFor("the rewind succeeds", () => REWIND_COMPLETED.test(primary.log()));
    },
  },

  "replication/member-slot-invalidated": {
    setUp: (testbed) => testbed.ctl("config set --yes max_slot_wal_keep_size=64MB wal_keep_size=0"),
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await standby.kill();
      await scene.verifyFault("the slot is invalidated", async () => {
        // The synchronous commit keeps the other standby within the limit.
        await primary.sql("select pg_switch_wal(), pg_logical_emit_message(true, 'load', '')");
        await primary.sql("checkpoint");
        return primary.serverLog().includes(`invalidating obsolete replication slot "${slotName(standby.id)}"`);
      });
      await scene.expectWrites();
      await standby.powerOn();
      await testbed.untilHealthy();
      const isValid = selectFromSlot("active and wal_status = 'reserved' and invalidation_reason is null", standby);
      await waitFor("the standby uses a valid slot", () => isTrue(primary, isValid));
    },
  },

  "replication/idle-slots-hold-xmin": {
    setUp: (testbed) => testbed.ctl("config set --yes hot_standby_feedback=on"),
    run: async (scene) => {
      await scene.verifyFault("the slots hold an xmin", () => isTrue(scene.primary, BOTH_SLOTS_HAVE_XMIN));
      const successor = await switchOver(scene.testbed);
      await waitFor("both standbys send feedback", () => isTrue(successor, BOTH_SLOTS_HAVE_XMIN));
      await successor.sql("create table dead_rows as select generate_series(1, 1000)");
      await successor.sql("delete from dead_rows");
      await waitFor("VACUUM removes the dead rows", async () => {
        await successor.sql("vacuum dead_rows");
        return await isTrue(successor, "select pg_relation_size('dead_rows') = 0");
      });
    },
  },

  "replication/duplicate-application-name": {
    setUp: allowReceivewal,
    run: async (scene) => {
      const { testbed, primary } = scene;
      const incarnation = Number(await primary.sh(`cat ${PGDATA}/pgraft_copy`));
      const epoch = Number(await primary.sql("select split_part(application_name, '_', 4) from pg_stat_replication"));
      const name = applicationName({ id: primary.id, incarnation }, epoch);
      const pid = await startReceivewal(primary, name, "--synchronous");
      const fromClient = `from pg_stat_replication where application_name = '${name}'`;
      await scene.verifyFault("the client confirms WAL", () => primary.sql(`select flush_lsn ${fromClient}`));
      await scene.hold();
      assertEquals(await primary.sql(`select count(*) ${fromClient} and sync_state <> 'async'`), "0");
      assertNotMatch(await primary.sql("show synchronous_standby_names"), new RegExp(name));
      await testbed.ctl("switchover --yes");
      await scene.expectNewPrimary();
      await primary.trySh(`kill ${pid}`);
    },
  },

  "replication/standby-joins-and-drops": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const joiner = await testbed.addHost();
      using session = await primary.connect();
      const isStreaming = async (): Promise<boolean> => {
        const { rows } = await session.query(`
          select pid from pg_stat_replication
          where client_addr = '${joiner.address}' and state = 'streaming' and application_name ~ '^pgraft_[0-9]+_'`);
        return rows.length > 0;
      };
      await testbed.join(joiner);
      // A clone streams WAL too, but not to a WAL receiver.
      await until(async () => (await isStreaming() && joiner.processes(/walreceiver/).length > 0) || null, {
        what: "the new standby streams",
        timeoutMs: RECOVERY_TIMEOUT_MS,
        longestPauseMs: JOIN_POLL_MS,
      });
      await joiner.kill();
      await scene.verifyFault("the new standby has disconnected", async () => !await isStreaming());
      await scene.hold();
      await scene.expectWrites();
      await joiner.powerOn();
      await testbed.untilHealthy();
    },
  },

  "replication/interrupted-promotion-checkpoint": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      const timeline = await standby.sql("select timeline_id from pg_control_checkpoint()");
      await standby.signal(/: checkpointer/, "STOP");
      await testbed.ctl(`switchover ${standby.name} --yes`);
      await scene.verifyFault(
        "the new primary has not completed a checkpoint",
        () =>
          isTrue(standby, `select not pg_is_in_recovery() and timeline_id = ${timeline} from pg_control_checkpoint()`),
      );
      await scene.expectWrites();

      // A switchover would wait for the checkpoint. Isolation demotes the node during it, and keeps pgraft running.
      await changeLinks(testbed, standby, { isCut: true });
      const successor = await scene.expectNewPrimary(standby);
      await restoreLinks(testbed);
      await testbed.untilHealthy();

      const rival = present((await testbed.standbys()).find((host) => host !== standby), "another standby");
      await testbed.ctl(`node tags ${rival.name} nofailover=true`);
      await crashWithDivergedWal(scene, successor);
      assertEquals((await scene.expectNewPrimary(successor)).name, standby.name);
      await successor.powerOn();
      await testbed.ctl(`node tags ${rival.name} nofailover=false`);
    },
  },

  "replication/one-failing-slot": {
    setUp: allowReceivewal,
    run: async (scene) => {
      const { primary, standby, otherStandby } = scene;
      const pid = await startReceivewal(standby, "slot_holder", `--slot=${slotName(primary.id)}`);
      const advance = `${selectFromSlot("pg_replication_slot_advance(slot_name, restart_lsn)", primary)} and active`;
      const isHeld = async (): Promise<boolean> => await outcomeOf(() => standby.sql(advance)) === "55006";
      await scene.verifyFault("the first slot cannot be advanced", isHeld);
      const lsn = await primary.sql("select pg_switch_wal()");
      await primary.sql("checkpoint");
      await waitFor("the other slot advances", async () => {
        // No slot advances past the last restartpoint, which would otherwise take minutes.
        await standby.sql("checkpoint");
        return await isTrue(standby, selectFromSlot(`restart_lsn > '${lsn}'`, otherStandby));
      });
      await scene.verifyFault("the first slot still cannot be advanced", isHeld);
      await standby.sh(`kill ${pid}`);
    },
  },

  "replication/torn-wal-record": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      const recordBytes = 3 * SEGMENT_BYTES;
      for (const host of standbys) {
        await addFirewallRule(host, `${sentBy(primary)} quota over ${recordBytes / 2} bytes`);
      }
      const endLsn = await primary.sql(`
        set synchronous_commit = local;
        select pg_logical_emit_message(true, 'load', repeat('x', ${recordBytes}))`);
      const isTorn = `select '${endLsn}'::pg_lsn - pg_last_wal_receive_lsn() between 1 and ${2 * SEGMENT_BYTES}`;
      for (const host of standbys) {
        await scene.verifyFault(`the WAL of ${host.name} ends within the record`, () => isTrue(host, isTorn));
      }
      await primary.kill();
      await scene.expectNewPrimary();
      for (const host of standbys) await clearFirewall(host);
      await primary.powerOn();
    },
  },

  "replication/failover-with-tablespace": {
    prepare: (host) => host.sh(`mkdir -p /srv; install -d -m 700 -o postgres -g postgres ${TABLESPACE_DIR}`),
    setUp: async (testbed) => {
      const primary = await testbed.primary();
      await primary.sql(`create tablespace extra location '${TABLESPACE_DIR}'`);
      await primary.sql("create table orders tablespace extra as select generate_series(1, 1000); checkpoint");
    },
    run: async (scene) => {
      const { testbed, primary } = scene;
      await primary.kill();
      await primary.boot();
      await primary.sh(`find ${PGDATA} -mindepth 1 -delete`);
      await scene.verifyFault("the tablespace holds data", () => primary.sh(`find ${TABLESPACE_DIR} -type f -size +0`));
      const successor = await scene.expectNewPrimary();
      await successor.sql("insert into orders select generate_series(1001, 2000)");
      await primary.sh("systemctl start pgraft");
      await testbed.untilHealthy();
      assertEquals(await primary.sql("select count(*) from orders"), "2000");
    },
  },

  "replication/rewind-wal-missing": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      const selectRedoFile = "select redo_wal_file from pg_control_checkpoint()";
      const commonFile = await primary.sql(selectRedoFile);
      for (const host of standbys) await addFirewallRule(host, sentBy(primary));
      const divergedFile = await primary.sql(`
        set synchronous_commit = local;
        create table unreplicated as select generate_series(1, 10000);
        select pg_switch_wal();
        checkpoint;
        ${selectRedoFile}`);
      assertNotEquals(divergedFile, commonFile);
      await primary.kill();
      await primary.boot();
      await primary.sh(`pg_archivecleanup ${PGDATA}/pg_wal ${divergedFile}`);
      await scene.verifyFault(
        "the segment with the last common checkpoint is missing",
        async () => await primary.sh(`find ${PGDATA}/pg_wal/ -name ${commonFile}`) === "",
      );
      await scene.expectNewPrimary();
      for (const host of standbys) await clearFirewall(host);
      await primary.sh("systemctl start pgraft");
    },
  },

  "replication/wal-senders-exhausted": {
    run: async (scene) => {
      const { primary, standby } = scene;
      const address = { socket: primary.path(`${DATA_DIR}/run/.s.PGSQL.${PORTS.postgres}`) };
      const maxSenders = Number(await primary.sql("show max_wal_senders"));
      using sessions = new DisposableStack();
      // The standby must not reconnect before a client has taken its place.
      await standby.signal(/walreceiver/, "STOP");
      await primary.sql(selectFromSlot("pg_terminate_backend(active_pid, 5000)", standby));
      const outcome = await outcomeOf(async () => {
        for (let count = 0; count <= maxSenders; count++) {
          sessions.use(await connectPostgres({ address, isReplication: true }));
        }
      });
      await standby.signal(/walreceiver/, "CONT");
      await scene.verifyFault(
        "the standby gets no WAL sender",
        () => outcome === "53300" && /exceeds "?max_wal_senders/.test(standby.serverLog()),
      );
      await scene.hold();
      await scene.expectWrites();
      await primary.sh("systemctl stop pgraft");
      await primary.kill();
      await primary.powerOn();
    },
  },

  "replication/dump-blocks-replay": {
    run: async (scene) => {
      const { primary, standby } = scene;
      await primary.sql("create table orders as select repeat('x', 1000) from generate_series(1, 5000)");
      await waitFor("the standby has the table", () => standby.sql("select count(*) from orders"));
      const dump = `pg_dump --host=${DATA_DIR}/run --table=orders postgres`;
      const pid = await standby.spawn(asPostgres(`${dump} | sleep infinity`));
      await waitFor("the dump reads the table", () => standby.sql("select pid from pg_stat_progress_copy"));
      await primary.sql("alter table orders add column note text");
      const isBlocked = "select wait_event_type = 'Lock' from pg_stat_activity where backend_type = 'startup'";
      await scene.verifyFault("replay waits for a lock", () => isTrue(standby, isBlocked));
      await primary.kill();
      await scene.expectNewPrimary();
      await standby.trySh(`kill -- -${pid}`);
      await primary.powerOn();
    },
  },

  "replication/stalled-replay": {
    setUp: async (testbed) => {
      await (await testbed.primary()).sql("create table orders (number int); grant all on orders to app");
    },
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const connectReader = (host: Host): Promise<WireConnection> =>
        connectPostgres({ address: { ...host.router, port: PORTS.readOnly } });
      const valueOf = async (reader: WireConnection, query: string): Promise<unknown> =>
        (await reader.query(query)).rows[0]?.[0];
      using sessions = new DisposableStack();
      const existing = await waitFor("a reader reaches the standby", async () => {
        const reader = sessions.use(await connectReader(primary));
        return await valueOf(reader, "select host(inet_server_addr())") === standby.address && reader;
      });

      await standby.signal(STARTUP_PROCESS, "STOP");
      await writeWal(primary, 128);
      await primary.sql("insert into orders values (1)");
      await scene.verifyFault("replay is behind", () => isTrue(standby, hasReplayBacklog("100MB")));
      await waitFor("the existing session reads the row", () => valueOf(existing, "table orders"));
      // Routers take turns between the standbys, so each gets two sessions.
      for (const host of [...testbed.nodes].flatMap((host) => [host, host])) {
        using reader = await connectReader(host);
        assertEquals(await valueOf(reader, "table orders"), "1", `the row that ${host.name}'s router returns`);
      }
      await scene.expectFinding(/^(replay_)?lag node2:/);
      await standby.signal(STARTUP_PROCESS, "CONT");
    },
  },

  "replication/rewind-source-silent": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      await crashWithUnsentWal(scene);
      const successor = await scene.expectNewPrimary();
      await suspendRewind(primary, successor);
      const sockets = await primary.shAsPostgres("ss --tcp --numeric --processes | grep pg_rewind");
      const port = present(/:(\d+) /.exec(sockets)?.[1], "the port of pg_rewind");
      await addFirewallRule(successor, `ip saddr ${primary.address} tcp sport ${port}`);
      await addFirewallRule(successor, `ip daddr ${primary.address} tcp dport ${port}`, "drop", "output");
      await primary.sh("pkill -CONT -x pg_rewind");
      await scene.verifyFault(
        "pg_rewind's packets are dropped",
        async () => await hasFirewallMatched(successor) && !REWIND_COMPLETED.test(primary.log()),
      );
      await testbed.untilHealthy();
      await clearFirewall(successor);
    },
  },

  "replication/failover-after-bulk-load": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      for (const host of standbys) await host.signal(STARTUP_PROCESS, "STOP");
      await primary.sql(`create table loaded as select generate_series(1, ${BULK_ROWS}), repeat('x', 100)`);
      for (const host of standbys) {
        await scene.verifyFault(`replay on ${host.name} is behind`, () => isTrue(host, hasReplayBacklog("512MB")));
      }
      await primary.kill();
      for (const host of standbys) await host.signal(STARTUP_PROCESS, "CONT");
      const successor = await scene.expectNewPrimary();
      assertEquals(Number(await successor.sql("select count(*) from loaded")), BULK_ROWS);
      await primary.powerOn();
    },
  },

  "replication/failover-with-many-databases": {
    setUp: async (testbed) => {
      const primary = await testbed.primary();
      for (let number = 1; number <= MANY.databases; number++) {
        await primary.sql(`create database tenant${number} owner app strategy file_copy`);
      }
      for (const host of await testbed.standbys()) {
        await waitFor(`${host.name} has all databases`, () => host.sql("select 1", `tenant${MANY.databases}`));
      }
    },
    run: async (scene) => {
      const { primary } = scene;
      const files = Number(await primary.sh(`find ${PGDATA}/base -type f | wc -l`));
      await crashWithUnsentWal(scene);
      await scene.verifyFault("the crashed primary has many files", () => files > MANY.files);
      const successor = await scene.expectNewPrimary();
      using session = await connectPostgres({ address: successor.router, database: `tenant${MANY.databases}` });
      await session.query("create table orders ()");
      await primary.powerOn();
      await waitFor("the rewind succeeds", () => REWIND_COMPLETED.test(primary.log()));
    },
  },

  "replication/stale-primary-returns-first": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      await primary.kill();
      const successor = await scene.expectNewPrimary();
      await successor.kill();
      await scene.verifyFault("both primaries are down", () => !primary.isRunning && !successor.isRunning);
      await primary.powerOn();
      const third = present(standbys.find((host) => host !== successor), "the third node");
      assertEquals((await scene.expectNewPrimary(successor)).name, third.name);
      await successor.powerOn();
    },
  },
};

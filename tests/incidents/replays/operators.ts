import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { existsSync } from "node:fs";
import { present, quoteShellWord } from "../../../base/mod.ts";
import { LEDGER_TABLE, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { SETTING_REVERTED_MS } from "../catalog/operators.ts";
import { addFirewallRule, clearFirewall, crashWithDivergedWal, outcomeOf, switchOver } from "../faults.ts";
import { note } from "../observer.ts";
import type { Replays } from "../replay.ts";
import { asPostgres, DATA_DIR, type Host, PGDATA, PORTS } from "../testbed/host.ts";
import { type Testbed, waitFor } from "../testbed/testbed.ts";

/** A repeated action has these rounds, which together outlast pgraft's timeouts. */
const ROUNDS = 20;
const ROUND_MS = 1000;
const UNREPLICATED_MS = 2000;
const PSQL = "timeout 3 psql --no-psqlrc --no-password --set=VERBOSITY=sqlstate --dbname=postgres";
const START_TIME = "select pg_postmaster_start_time()";

/** Runs `stop`, and waits until a new postmaster responds. */
async function expectRestart(host: Host, stop: () => Promise<unknown>): Promise<void> {
  const started = await host.sql(START_TIME);
  await stop();
  await waitFor(`PostgreSQL runs again on ${host.name}`, async () => await host.sql(START_TIME) !== started);
}

async function expectParameter({ nodes }: Testbed, name: string, value: string): Promise<void> {
  for (const host of nodes) {
    await waitFor(`${name} is ${value} on ${host.name}`, async () => await host.sql(`show ${name}`) === value);
  }
}

function controlValue(host: Host, label: string): Promise<string> {
  return host.sh(`pg_controldata ${PGDATA} | awk '/${label}/ { print $NF }'`);
}

/** Lists the postmasters' PIDs. A child that was just forked has the same command line, so children are left out. */
async function listPostmasters(host: Host): Promise<string[]> {
  const lines = (await host.sh("ps -eww -o pid=,ppid=,args=")).split("\n");
  const servers = lines.map((line) => line.trim().split(/\s+/))
    .filter(([, , program, flag, path]) => program?.endsWith("/postgres") && flag === "-D" && path === PGDATA);
  return servers.filter(([, parent]) => !servers.some(([pid]) => pid === parent)).map(([pid = ""]) => pid);
}

export const REPLAYS: Replays = {
  "operators/process-in-data-directory": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const pid = await primary.spawn(`exec ${asPostgres(`cd ${PGDATA}; exec sleep infinity`)}`);
      const directory = (): Promise<string> => primary.shAsPostgres(`readlink /proc/${pid}/cwd`);
      await scene.verifyFault("the process is in the data directory", async () => await directory() === PGDATA);
      assertEquals((await switchOver(testbed, standby)).name, standby.name);
      assertEquals(await directory(), PGDATA);
    },
  },

  "operators/all-sessions-terminated": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const terminateAll = (): Promise<string> =>
        primary.sql(`
          select string_agg(distinct usename::text, ' ' order by usename::text) filter (where pg_terminate_backend(pid))
          from pg_stat_activity where pid <> pg_backend_pid()`);
      const users = await terminateAll();
      await scene.verifyFault(
        "the sessions of clients, standbys and superusers were terminated",
        () => /app .*pgraft_replication.* postgres/.test(users),
      );
      for (let round = 0; round < ROUNDS; round++) {
        await scene.hold(ROUND_MS);
        await terminateAll();
      }
      await scene.expectWrites();
      assertEquals((await testbed.primary()).name, primary.name);
    },
  },

  "operators/data-directory-deleted": {
    run: async (scene) => {
      const { primary } = scene;
      // rm fails if PostgreSQL creates a file in the meantime.
      await primary.trySh(`rm -rf ${PGDATA}/*`);
      await scene.verifyFault(
        "the files are deleted",
        () => ["PG_VERSION", "global/pg_control"].every((file) => !existsSync(primary.path(`${PGDATA}/${file}`))),
      );
      await scene.expectNewPrimary();
      await waitFor("the node is cloned", () => primary.log().includes("code=clone_started"));
    },
  },

  "operators/root-owned-file": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      // pg_rewind must overwrite a file that its source also has. It would only unlink any other.
      const file = `${PGDATA}/postgresql.conf.bak`;
      for (const host of testbed.nodes) await host.shAsPostgres(`cp ${PGDATA}/postgresql.conf ${file}`);
      await primary.sh(`chown root:root ${file}; chmod 600 ${file}`);
      await scene.verifyFault(
        "postgres cannot open the file",
        async () => (await primary.trySh(asPostgres(`cat ${file}`))).stderr.includes("Permission denied"),
      );
      await crashWithDivergedWal(scene);
      await scene.expectWrites();
      await primary.powerOn();
    },
  },

  "operators/duplicate-node-identity": {
    setUp: async (testbed) => {
      const original = await testbed.primary();
      await original.sql("create table attempts (round int); grant all on attempts to app");
      const copy = await testbed.addHost();
      await original.pause();
      for (const path of ["/etc/pgraft", DATA_DIR]) await runTool(["cp", "-aT", original.path(path), copy.path(path)]);
      await original.resume();
    },
    run: async (scene) => {
      const { testbed, observer, primary } = scene;
      const copy = present(testbed.hosts.at(-1), "the copy");
      const config = "cat /etc/pgraft/pgraft.conf";
      await copy.sh("systemctl start pgraft");
      await scene.verifyFault(
        "the copy has started with the primary's configuration",
        async () => copy.log().includes("code=") && await copy.sh(config) === await primary.sh(config),
      );

      // psql does not verify the certificate, which names the original's address.
      const isAcknowledged = async (port: number, round: number): Promise<boolean> => {
        const psql = `PGPASSWORD=${quoteShellWord(TEST_PASSWORD)} ${PSQL} -U app -h ${copy.address} -p ${port}`;
        return (await copy.trySh(`${psql} -c 'insert into attempts values (${round})'`)).code === 0;
      };
      for (let round = 0; round < ROUNDS; round++) {
        const [direct, routed] = await Promise.all([
          isAcknowledged(PORTS.postgres, round),
          isAcknowledged(PORTS.readWrite, round),
          scene.hold(ROUND_MS),
        ]);
        assert(!direct, "The copy acknowledged a write");
        // The copy's router may forward a session to the real primary.
        if (routed) assertEquals(await primary.sql(`select count(*) from attempts where round = ${round}`), "1");
      }
      await scene.expectWrites();
      assertEquals((await testbed.untilHealthy()).name, primary.name);
      assertEquals(observer.ledger.rows().filter(({ outcome }) => outcome !== "acknowledged"), []);
      await copy.kill();
    },
  },

  "operators/backslash-in-parameter": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const name = "log_line_prefix";
      const value = "%m [%p] 'CORP\\node' \\\\share\\";
      const previous = await primary.sql(`show ${name}`);
      await testbed.ctl(`config set ${name}=${quoteShellWord(value)} --yes`);
      await scene.verifyFault("the parameter has changed", async () => await primary.sql(`show ${name}`) !== previous);
      await expectParameter(testbed, name, value);
      await switchOver(testbed);
      await expectParameter(testbed, name, value);
    },
  },

  "operators/old-primary-started-manually": {
    run: async (scene) => {
      const { primary } = scene;
      await primary.kill();
      await scene.expectNewPrimary();
      await primary.boot();
      await primary.shAsPostgres(`pg_ctl start -D ${PGDATA} -l /tmp/manual.log || { cat /tmp/manual.log; false; }`);
      await scene.verifyFault("PostgreSQL runs without pgraft", () => primary.shAsPostgres(`${PSQL} -c 'select 1'`));
      const { stderr } = await primary.trySh(asPostgres(`${PSQL} -c 'insert into ${LEDGER_TABLE} values (0, 0)'`));
      assertStringIncludes(stderr, "25006");
      await scene.expectWrites();
      await primary.sh("systemctl start pgraft");
    },
  },

  "operators/replication-password-changed": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const senders = await primary.sql("select string_agg(pid::text, ',') from pg_stat_replication");
      const roles = await primary.sql("select string_agg(usename, ',') from pg_stat_replication");
      const verifiers = `select array_agg(rolpassword order by oid) from pg_authid where rolname = any ('{${roles}}')`;
      const previous = await primary.sql(verifiers);

      // The new verifiers are read within the transaction, before pgraft can restore them.
      using session = await primary.connect();
      await session.query("begin");
      for (const role of roles.split(",")) await session.query(`alter role ${role} password 'changed'`);
      const changed = (await session.query(verifiers)).rows[0]?.[0];
      await session.query(`commit; select pg_terminate_backend(pid) from unnest(array[${senders}]) as pid`);
      const count = (condition: string): Promise<string> =>
        primary.sql(`select count(*) from pg_stat_replication where ${condition}`);
      await scene.verifyFault(
        "the passwords have changed, and the standbys were disconnected",
        async () => changed !== previous && await count(`pid in (${senders})`) === "0",
      );
      await waitFor("both standbys are streaming", async () => await count("state = 'streaming'") === "2");
      assertEquals((await testbed.primary()).name, primary.name);
    },
  },

  "operators/invalid-hba-entry": {
    run: async (scene) => {
      const hosts = [...scene.testbed.nodes];
      for (const host of hosts) {
        const files = `${await host.sql("show hba_file")} ${PGDATA}/pg_hba.conf`;
        // The entry is added again if pgraft removes it before the check.
        await scene.verifyFault(`the rules of ${host.name} are invalid`, async () => {
          await host.shAsPostgres(`echo 'host all all app.example.com/32 scram-sha-256' | tee -a ${files}`);
          return await host.sql("select error from pg_hba_file_rules where error is not null");
        });
      }
      const stop = `pg_ctl stop -D ${PGDATA} --mode=fast --no-wait`;
      await Promise.all(hosts.map((host) => expectRestart(host, () => host.shAsPostgres(stop))));
    },
  },

  "operators/synchronous-standbys-reset": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      const logLength = primary.serverLog().length;
      await primary.sql("alter system set synchronous_standby_names = ''");
      await primary.sql("select pg_reload_conf()");
      await scene.verifyFault(
        "PostgreSQL has loaded the empty value",
        () => primary.serverLog().includes('"synchronous_standby_names" changed to ""', logLength),
      );
      await waitFor("the change is reverted", () => primary.sql("show synchronous_standby_names"));
      await scene.expectWrites();

      // Any commit that is acknowledged from now on would be lost.
      for (const host of standbys) {
        await addFirewallRule(host, `ip saddr ${primary.address} tcp sport ${PORTS.postgres}`);
      }
      await scene.hold(UNREPLICATED_MS);
      await primary.kill();
      await scene.expectNewPrimary();
      for (const host of standbys) await clearFirewall(host);
      await primary.powerOn();
    },
  },

  "operators/max-connections-lowered": {
    run: async (scene) => {
      const { testbed } = scene;
      await testbed.ctl("config set max_connections=50 --yes");
      assertMatch(await testbed.ctl("config get max_connections"), /\b50\b/);
      for (const host of scene.standbys) {
        await scene.verifyFault(
          `${host.name} needs more than the configured value`,
          async () => Number(await controlValue(host, "max_connections")) > 50,
        );
        await expectRestart(host, async () => {
          await host.sh("systemctl stop pgraft");
          await host.kill();
          await host.powerOn();
        });
        await testbed.untilHealthy();
      }
      await testbed.ctl("restart --pending --yes");
      await expectParameter(testbed, "max_connections", "50");
    },
  },

  "operators/tiny-statement-timeout": {
    setUp: async (testbed) => (await testbed.primary()).sql("alter role app set statement_timeout = 0"),
    run: async (scene) => {
      const { testbed, primary } = scene;
      await primary.sql("alter role all set statement_timeout = '1ms'");
      for (const host of testbed.nodes) {
        await scene.verifyFault(
          `statements time out on ${host.name}`,
          async () => await outcomeOf(() => host.sql("select pg_sleep(0.1)")) === "57014",
        );
      }
      // This step and the last are retried, because even the SET that disables the timeout can exceed it.
      await waitFor("the primary crashes and is replaced", () => crashWithDivergedWal(scene).then(() => true));
      const successor = await scene.expectNewPrimary();
      await primary.powerOn();
      await testbed.untilHealthy();
      assert(primary.log().includes("code=rewind_completed"), "The former primary was not rewound");
      await waitFor(
        "the timeout is removed",
        () => successor.sql("set statement_timeout = 0; alter role all reset statement_timeout; select true"),
      );
    },
  },

  "operators/postmaster-pid-deleted": {
    run: async (scene) => {
      const { primary } = scene;
      const file = `${PGDATA}/postmaster.pid`;
      const original = present((await listPostmasters(primary))[0], "a postmaster");
      await primary.sh(`rm ${file}`);
      await scene.verifyFault("the file is deleted", () => !existsSync(primary.path(file)));

      // PostgreSQL checks the file once a minute, and shuts down if it is missing.
      let mostPostmasters = 0;
      await waitFor("a new postmaster has replaced the original", async () => {
        const pids = await listPostmasters(primary);
        mostPostmasters = Math.max(mostPostmasters, pids.length);
        return !pids.includes(original) && await primary.sql("select true");
      });
      assert(mostPostmasters <= 1, `${mostPostmasters} postmasters ran in the directory`);
    },
  },

  "operators/live-wal-deleted": {
    run: async (scene) => {
      const { primary, standby } = scene;
      await primary.sql("select pg_switch_wal()");
      await scene.expectWrites();
      const segment = await primary.sql("select pg_walfile_name(pg_current_wal_lsn())");
      const lsn = await primary.sql("select pg_current_wal_lsn()");
      await waitFor("the standby replays", () => standby.sql(`select true where pg_last_wal_replay_lsn() >= '${lsn}'`));
      await standby.shAsPostgres(`pg_archivecleanup ${PGDATA}/pg_wal ${segment}`);
      await scene.verifyFault("the checkpoint's WAL segment is deleted", async () => {
        const redoFile = await controlValue(standby, "REDO WAL file");
        return !existsSync(standby.path(`${PGDATA}/pg_wal/${redoFile}`));
      });
      await expectRestart(standby, async () => {
        await standby.signal("postmaster", "KILL");
        await scene.expectWrites();
      });
    },
  },

  "operators/oversized-shared-buffers": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const previous = await primary.sql("show shared_buffers");
      const { total } = Deno.systemMemoryInfo();
      const sizeGb = Math.ceil(2 * total / 2 ** 30);
      await scene.verifyFault(
        "the size exceeds the memory",
        async () => sizeGb > Number(await primary.sh("free -g | awk '/Mem/ { print $2 }'")),
      );
      const { code, stderr } = await primary.trySh(
        `pgraft ctl config set shared_buffers=${sizeGb}GB huge_pages=on --yes`,
      );
      assert(code !== 0, "The change was accepted");
      assertMatch(stderr, /memory/);
      await testbed.ctl("restart --all --yes");
      await scene.expectWrites();
      await expectParameter(testbed, "shared_buffers", previous);
    },
  },

  "operators/standby-started-as-primary": {
    run: async (scene) => {
      const { testbed, standby } = scene;
      await standby.sh("systemctl stop pgraft");
      await standby.shAsPostgres(`rm ${PGDATA}/standby.signal; pg_ctl start -D ${PGDATA} -l /tmp/manual.log`);
      const write = "begin read write; set synchronous_commit = local; create table diverged as select 1; commit";
      await scene.verifyFault("the server has its own changes", () => standby.shAsPostgres(`${PSQL} -c '${write}'`));
      await standby.shAsPostgres(`pg_ctl stop -D ${PGDATA}`);
      await standby.sh("systemctl start pgraft");
      await scene.expectWrites();
      await waitFor("the node rejoins, or the status names a fix", async () => {
        const { members, findings } = await testbed.status();
        const fix = findings.find(({ command }) => command.startsWith("pgraft ctl node reinit"));
        if (fix) return await standby.sh(`${fix.command} --yes; echo started`);
        return members.some(({ id, state }) => id === standby.id && state === "streaming");
      });
      await testbed.untilHealthy();
      assertEquals(await standby.sql("select to_regclass('diverged')"), "");
    },
  },

  "operators/replay-paused-at-failover": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      for (const host of standbys) await host.sql("select pg_wal_replay_pause()");
      await scene.expectWrites();
      const isPaused =
        "select true where pg_is_wal_replay_paused() and pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()";
      for (const host of standbys) {
        await scene.verifyFault(`replay is paused on ${host.name}`, () => host.sql(isPaused));
      }
      await primary.kill();
      await scene.expectNewPrimary();
      await primary.powerOn();
    },
  },

  "operators/tls-setting-keeps-standbys-out": {
    run: async (scene) => {
      const { testbed, observer, primary, standbys } = scene;
      // The nodes' certificates have ECDSA keys, so no handshake succeeds. Established connections continue.
      await testbed.ctl("config set ssl_ciphers=ECDHE-RSA-AES256-GCM-SHA384 ssl_max_protocol_version=TLSv1.2 --yes");
      await primary.kill();
      const successor = await waitFor("a standby is promoted", async () => {
        const inRecovery = await Promise.all(standbys.map((host) => host.sql("select pg_is_in_recovery()")));
        return standbys[inRecovery.indexOf("f")];
      });
      await scene.verifyFault("it rejects TLS handshakes", () => successor.serverLog().includes("no shared cipher"));

      await scene.hold();
      const rulesForClients = "select count(*) from pg_hba_file_rules where 'all' = any (user_name) " +
        "and auth_method <> 'reject'";
      assertEquals(await successor.sql(rulesForClients), "0");
      const restart = await successor.trySh(`pgraft ctl node restart ${successor.name} --in-place --yes`);
      assertStringIncludes(restart.stderr, "is being promoted");

      scene.wasOperatorNeeded = true;
      const unsetAtMs = performance.now();
      await testbed.ctl("config set --unset ssl_ciphers --unset ssl_max_protocol_version --yes");
      const firstWriteMs = await waitFor("writes resume", () => observer.ackTimesMs.find((ms) => ms > unsetAtMs));
      note(`Writes resumed ${Math.round(firstWriteMs - unsetAtMs)} ms after the start of the command`);
      assert(firstWriteMs - unsetAtMs <= SETTING_REVERTED_MS, "Writes resumed too late");

      await primary.powerOn();
    },
  },
};

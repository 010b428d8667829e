// Tests the preflight checks and the edge cases of a major upgrade. Each test has a cluster of its own. The second
// argument of `upgrade()` and `assertRefusedBeforePause()` holds extra flags for `pgraft ctl upgrade`.

import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { present, sendSignal } from "../../../base/mod.ts";
import { SLOT_SYNC_MAJOR } from "../../../pg/cluster/mod.ts";
import { print } from "../../kits/base/print.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser, startProcess, until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { sourceAt, untilTrue } from "../../kits/postgres/subscriber_kit.ts";
import { LACKS_NEW, NEW, OLD, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { assertRefusedBeforePause, upgrade } from "./upgrade_command.ts";

const cannotLinkMessage = (nodeId: number): RegExp => new RegExp(`node ?${nodeId}: Could not hard-link the files in`);
const PROCESS_STILL_RUNNING = /a process did not exit: postgres: .* 127.0.0.1/;
const RUNNING_VERSION = /runs PostgreSQL/;

const EXIT_FAILURE = 1;

const OPTIONS = {
  flags: { "postgresql-bin-dir": OLD.dir },
  parameters: { wal_level: "logical" },
  readyTimeoutMs: UPGRADE_WAIT_MS,
};

/** Registers a test that is skipped unless both major versions are installed, and the old one is recent enough. */
function test(name: string, run: () => Promise<void>, { needs17 = false } = {}): void {
  const lacks = LACKS_NEW || (needs17 && OLD.major < SLOT_SYNC_MAJOR ? " (lacks 17 or later in TEST_OLD_BIN_DIR)" : "");
  Deno.test(name + lacks, { ignore: lacks !== "" }, run);
}

/** Registers a test that needs PostgreSQL 17 or later as the old version. */
function testFrom17(name: string, run: () => Promise<void>): void {
  test(name, run, { needs17: true });
}

/** Holds a slot on PostgreSQL's own port without a timeout, and confirms nothing. */
async function startLazyConsumer(cluster: PgCluster): Promise<AsyncDisposable> {
  const { primary } = await cluster.settled();
  await primary.query("select pg_create_logical_replication_slot('lazy', 'test_decoding')");
  const consumer = startProcess({
    name: "pg_recvlogical",
    command: join(OLD.dir, "pg_recvlogical"),
    args: [
      "-d",
      `${sourceAt([primary.port])} options=-cwal_sender_timeout=0`,
      "--slot=lazy",
      "--start",
      "--file=/dev/null",
      "--no-loop",
    ],
  });
  await untilTrue(primary, "select active from pg_replication_slots where slot_name = 'lazy'");
  consumer.signal("SIGSTOP");
  return {
    async [Symbol.asyncDispose](): Promise<void> {
      consumer.signal("SIGKILL");
      await consumer.ended;
    },
  };
}

test(
  "a too short --max-pause is refused, and a hung archive_command or consumer does not prolong the pause",
  () =>
    withPgCluster({
      ...OPTIONS,
      size: 1,
      parameters: { ...OPTIONS.parameters, archive_mode: "on", archive_command: "sleep 1000" },
    }, async (cluster) => {
      await assertRefusedBeforePause(cluster, "--max-pause 1s", /clients would wait about \d+ s.*--max-pause/);

      await using _consumer = await startLazyConsumer(cluster);
      if (OLD.major >= SLOT_SYNC_MAJOR) {
        await assertRefusedBeforePause(cluster, "", /consumer of the slot lazy has not confirmed/);
        await onPrimary(
          cluster,
          "select pg_terminate_backend(active_pid, 60000) from pg_replication_slots",
          "select pg_drop_replication_slot('lazy')",
        );
      }

      assertMatch(await upgrade(cluster, "--max-pause 50s"), RUNNING_VERSION);
    }),
);

test(
  "a data directory that is a mount point is refused on a standby too",
  () =>
    withPgCluster({ ...OPTIONS, size: 2, witness: true }, async (cluster) => {
      const { dataDir, id } = present((await cluster.standbys())[0], "a standby");
      await new Deno.Command("mount", { args: ["--bind", dataDir, dataDir] }).output();

      try {
        await assertRefusedBeforePause(cluster, "", cannotLinkMessage(id));
      } finally {
        await new Deno.Command("umount", { args: ["--lazy", dataDir] }).output();
      }
    }),
);

test(
  "ANALYZE after the upgrade ignores statement_timeout, and is reported after three failures",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      await onPrimary(
        cluster,
        "create table switch (is_broken bool); insert into switch values (false)",
        `create function slow(n int) returns int immutable language plpgsql as $$ begin
         if current_setting('statement_timeout') <> '0' and current_setting('application_name') = 'vacuumdb' then raise 'timed'; end if;
         if (select is_broken from public.switch) then raise 'broken'; end if;
         return n; end $$`,
        "create table late as select generate_series(1, 10) as n; create index on late (slow(n))",
        "update switch set is_broken = true",
        "alter database postgres set statement_timeout = '1min'",
      );

      const output = await upgrade(cluster);
      assertMatch(output, /ANALYZE failed \(attempt 3 of 3\)[^]*broken[^]*statistics are incomplete/);
      assertNotMatch(output, /timed|attempt 4/);
      assertMatch((await tryCtl(cluster, "health")).out, /ANALYZE failed/);
    }),
);

testFrom17(
  "a login trigger that writes does not make the standbys diverge",
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      await onPrimary(
        cluster,
        "create table logins (id serial primary key)",
        `create function count_login() returns event_trigger language plpgsql security definer as $$ begin
         if not pg_is_in_recovery() then insert into public.logins default values; end if; end $$`,
        "create event trigger counting on login execute function count_login()",
      );

      await upgrade(cluster);

      await onPrimary(cluster, "drop event trigger counting");
      const rows = "(select string_agg(id::text, ' ' order by id) from logins)";
      const primaryRows = await onPrimary(cluster, `select ${rows}`);
      for (const node of await cluster.standbys()) await untilTrue(node, `select ${rows} = '${primaryRows}'`);
    }),
);

test(
  "a write during pg_upgrade aborts the upgrade, and the error names the table",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      await primary.query("create table noted as select 1 as n");

      // As a library could, this writes to the old server while pg_upgrade has it open, but not in the rehearsal.
      const program = join(NEW.dir, "pg_dumpall");
      await Deno.rename(program, `${program}.real`);
      await using stack = new AsyncDisposableStack();
      stack.defer(() => Deno.rename(`${program}.real`, program));
      await Deno.writeTextFile(
        program,
        `#!/bin/sh
       [ "$1" = --host ] && [ -e ../*.pgraft-upgrade/running ] && ${OLD.dir}/psql "$1" "$2" "$3" "$4" "$5" "$6" -c 'insert into public.noted values (2)' postgres
       exec ${program}.real "$@"`,
        { mode: 0o755 },
      );

      assertMatch(
        await upgrade(cluster, "", EXIT_FAILURE),
        /public.noted in the database postgres was changed during pg_upgrade/,
      );
      assertMatch(await onPrimary(cluster, "show server_version"), new RegExp(`^${OLD.major}`));
    }),
);

testFrom17(
  "a busy subscriber that connects through the routers receives every row",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, (subscriberCluster) =>
      withPgCluster(OPTIONS, async (cluster) => {
        const [subscriber, { primary }] = [subscriberCluster.node(1), await cluster.settled()];
        for (const node of [subscriber, primary]) await node.query("create table busy (id bigserial primary key)");
        await primary.query("create publication busy for table busy");
        await subscriber.query(
          `create subscription busy connection '${
            sourceAt(cluster.nodes.map(({ router }) => router.readWrite))
          }' publication busy with (failover = true)`,
          UPGRADE_WAIT_MS,
        );

        using writer = await connectPostgres({
          address: { host: "127.0.0.1", port: primary.router.readWrite, password: TEST_PASSWORD },
        });
        const beganMs = performance.now();
        let [rows, isWriting] = [0, true];
        const writing = (async () => {
          while (isWriting) {
            // It catches up after a wait, so the mean is 4,000 rows a second.
            const wait = rows > 4 * (performance.now() - beganMs) ? 0.02 : 0;
            await writer.query(
              `insert into busy select from generate_series(1, 100), pg_sleep(${wait})`,
              UPGRADE_WAIT_MS,
            );
            rows += 100;
          }
        })();

        await upgrade(cluster).finally(() => isWriting = false);
        await writing;

        print(`${Math.round(1000 * rows / (performance.now() - beganMs))} rows a second`);
        assert(rows > 0);
        await until(
          async () => assertEquals((await subscriber.query("select count(*) from busy")).rows, [[`${rows}`]]),
          {
            what: "the subscriber has every row",
            timeoutMs: UPGRADE_WAIT_MS,
          },
        );
      })),
);

test(
  "a tablespace within the data directory is refused, and a backend that does not exit is reported",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      const inner = join(primary.dataDir, "inner");
      await Deno.mkdir(inner);
      await chownToNodeUser(inner);
      await primary.query(`create tablespace inner_space location '${inner}'`);
      await assertRefusedBeforePause(cluster, "", /inner" is a tablespace/);
      await primary.query("drop tablespace inner_space");

      using stuck = await primary.connect();
      const pid = Number((await stuck.query("select pg_backend_pid()")).rows[0]?.[0]);
      sendSignal(pid, "SIGSTOP");
      assertMatch(await upgrade(cluster, "", EXIT_FAILURE), PROCESS_STILL_RUNNING);

      // The next attempt succeeds, and also collects statistics for a partitioned table.
      await onPrimary(
        cluster,
        "create table parted (n int) partition by hash (n); create table part partition of parted for values with (modulus 1, remainder 0)",
        "insert into parted select generate_series(1, 100)",
      );
      await upgrade(cluster);
      assertEquals(await onPrimary(cluster, "select count(*) from pg_stats where tablename = 'parted'"), "1");
    }),
);

test(
  "a replication client that reads nothing is terminated, and the shutdown stays clean",
  () =>
    withPgCluster({ ...OPTIONS, size: 1, hba: ["host replication postgres 127.0.0.1/32 trust"] }, async (cluster) => {
      const { primary } = await cluster.settled();
      await using stack = new AsyncDisposableStack();
      const directory = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
      await chownToNodeUser(directory);
      const args = ["-d", sourceAt([primary.port]), "-D", directory, "--no-loop"];
      const client = startProcess({ name: "pg_receivewal", command: join(OLD.dir, "pg_receivewal"), args });
      stack.defer(async () => {
        client.signal("SIGKILL");
        await client.ended;
      });

      await untilTrue(primary, "select count(*) > 0 from pg_stat_replication where state = 'streaming'");
      client.signal("SIGSTOP");
      await onPrimary(
        cluster,
        "create unlogged table scratch as select generate_series(1, 100)",
        "select pg_logical_emit_message(true, 'x', repeat('x', 1000000)) from generate_series(1, 20)",
      );

      await upgrade(cluster, "--max-pause 40s");
      assertEquals(await onPrimary(cluster, "select count(*) from scratch"), "100");
    }),
);

test(
  "short-lived temporary tables and SQL_ASCII names do not block the upgrade",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { primary } = await cluster.settled();
      await onPrimary(
        cluster,
        "create database legacy encoding 'SQL_ASCII' locale 'C' template template0",
        "create extension dblink",
        `select dblink_exec('${sourceAt([primary.port])} dbname=legacy', $q$do $$ begin
           execute 'create table "' || E'gr\\366sse' || '" (n int) partition by hash (n)';
           execute 'create table "' || E'h\\366he' || '" (n int)'; end $$ $q$)`,
        "do $$ begin for n in 1..300 loop execute format('create table t%s (id int primary key, note text)', n); end loop; end $$",
      );

      using busy = await primary.connect();
      const churn = busy.query(
        "do $$ begin loop create temp table brief (id int primary key, note text); commit; drop table brief; commit; perform pg_sleep(0.01); end loop; end $$",
        UPGRADE_WAIT_MS,
      ).catch(() => null);

      assertMatch(await upgrade(cluster), /statistics are complete/);
      await churn;
    }),
);

testFrom17(
  "the preflight check covers logical slots, and refuses --keep-old with an enabled subscription",
  () =>
    withPgCluster(OPTIONS, async (cluster) => {
      const { primary } = await cluster.settled();
      const subscribe = (n: number): string =>
        `create subscription s${n} connection 'host=127.0.0.1 port=1' publication p with (connect = false)`;
      await onPrimary(
        cluster,
        subscribe(0),
        "alter subscription s0 enable",
        "select pg_replication_origin_create('own')",
      );

      await assertRefusedBeforePause(cluster, "--keep-old", /After a rollback, the subscription s0 would skip rows/);
      await assertRefusedBeforePause(
        cluster,
        "--set work_mem=1MB",
        /Parameter work_mem also exists in the old version/,
      );

      await onPrimary(cluster, "alter subscription s0 disable");
      await primary.query("select pg_create_logical_replication_slot('changes', '$libdir/test_decoding')");
      const consumer = startProcess({
        name: "pg_recvlogical",
        command: join(OLD.dir, "pg_recvlogical"),
        args: ["-d", sourceAt([primary.port]), "--slot=changes", "--start", "--file=/dev/null", "-s1", "-F1"],
      });
      await using stack = new AsyncDisposableStack();
      stack.defer(async () => {
        consumer.signal("SIGKILL");
        await consumer.ended;
      });
      await untilTrue(primary, "select active from pg_replication_slots where slot_name = 'changes'");
      await assertRefusedBeforePause(cluster, "", /output_plugin_libraries/);

      const allow = "--set 'output_plugin_libraries=\"$libdir/test_decoding\"'";

      assertMatch(await upgrade(cluster, `${allow} --dry-run`), /replication origins will not be migrated: own/);
      await upgrade(cluster, allow);
      for (const node of cluster.nodes) {
        await untilTrue(node, "select current_setting('output_plugin_libraries', true) ~ 'libdir'");
      }
    }),
);

testFrom17(
  "the upgrade lists what it does not preserve, even with --yes",
  () =>
    withPgCluster({ ...OPTIONS, size: 1, parameters: { track_commit_timestamp: "on" } }, async (cluster) => {
      const { primary } = await cluster.settled();
      await Deno.writeTextFile(join(primary.dataDir, "tuning.inc"), "");
      await onPrimary(
        cluster,
        "create table words (word text collate pg_c_utf8)",
        "create unique index folded on words (lower(word))",
      );
      assertMatch(
        await upgrade(cluster),
        /replaced by copies: tuning.inc\. [^]*track_commit_timestamp[^]*REINDEX[^]*Unicode[^]*folded/,
      );
    }),
);

test(
  "a standby's backend that does not exit is reported",
  () =>
    withPgCluster({ ...OPTIONS, size: 2, witness: true }, async (cluster) => {
      using stuck = await present((await cluster.standbys())[0], "a standby").connect();
      sendSignal(Number((await stuck.query("select pg_backend_pid()")).rows[0]?.[0]), "SIGSTOP");

      assertMatch(await upgrade(cluster, "", EXIT_FAILURE), PROCESS_STILL_RUNNING);
    }),
);

test(
  "the paths in an adopted postgresql.conf do not block the upgrade",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { dataDir } = (await cluster.settled()).primary;
      const file = join(dataDir, "postgresql.conf");
      const paths =
        `data_directory = '${dataDir}'\nhba_file = '/gone/pg_hba.conf'\nident_file = '/gone/pg_ident.conf'\n`;
      await Deno.writeTextFile(file, paths + await Deno.readTextFile(file));

      assertMatch(await upgrade(cluster), RUNNING_VERSION);
    }),
);

test(
  "a pg_hba rule blocks the upgrade if the file that it includes would not be copied",
  () =>
    withPgCluster({ ...OPTIONS, size: 1 }, async (cluster) => {
      const { dataDir, agent } = (await cluster.settled()).primary;
      const useHbaFile = async (name: string): Promise<void> => {
        await Deno.writeTextFile(join(dataDir, name), "postgres\n");
        await runShellOnNode(
          agent,
          `pgraft ctl config set hba.admins='host all @${name} ::1/128 scram-sha-256' --yes`,
        );
      };

      await useHbaFile("admins");
      await assertRefusedBeforePause(cluster, "", /rejects line \d+ of pgraft_hba.conf .*admins/);

      // The upgrade copies only the files that end in .conf.
      await useHbaFile("admins.conf");
      await upgrade(cluster);
      assertEquals(await onPrimary(cluster, "select count(error) from pg_hba_file_rules"), "0");
    }),
);

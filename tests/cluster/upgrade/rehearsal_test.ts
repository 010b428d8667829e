// Tests the preflight checks and the edge cases of a major upgrade from OLD to NEW. An upgrade first checks and
// rehearses, and only then pauses the clients' sessions for pg_upgrade. `upgrade()` runs the command and returns its
// output, and `onPrimary()` runs statements and returns the last value. `assertRefusedBeforePause()` expects the
// upgrade to fail with an error before it has interrupted the primary. A witness is a node without PostgreSQL.
//
// Each test has a cluster of its own. Its steps, if it has any, run in order.

import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { present, sendSignal } from "../../../base/mod.ts";
import { SLOT_SYNC_MAJOR } from "../../../pg/cluster/mod.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { print } from "../../kits/base/print.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser, type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";
import { onPrimary } from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, TEST_PASSWORD, withPgCluster } from "../../kits/postgres/mod.ts";
import { sourceAt, untilTrue } from "../../kits/postgres/subscriber_kit.ts";
import { LACKS_NEW, NEW, OLD, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import type { WireConnection } from "../../kits/postgres/wire.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { assertRefusedBeforePause, upgrade } from "./upgrade_command.ts";

/** The output of an upgrade that has succeeded. */
const UPGRADED = /runs PostgreSQL/;
const BACKEND_DID_NOT_EXIT = /a process did not exit: postgres: .* 127.0.0.1/;
const FAILING = { exitCode: 1 };

/** A cluster has three nodes by default. */
const THREE_NODES = {
  flags: { "postgresql-bin-dir": OLD.dir },
  parameters: { wal_level: "logical" },
  readyTimeoutMs: UPGRADE_WAIT_MS,
};
const ONE_NODE = { ...THREE_NODES, size: 1 };
const TWO_NODES_AND_WITNESS = { ...THREE_NODES, size: 2, witness: true };

/** From version 17, pg_upgrade preserves logical slots and subscriptions. */
const IS_OLD_AT_LEAST_17 = OLD.major >= SLOT_SYNC_MAJOR;

/** Registers a test on a new cluster. It is skipped, and its name says why, if a version that it needs is missing. */
function testUpgrade(
  name: string,
  { needs17 = false, ...options }: Parameters<typeof withPgCluster>[0] & { needs17?: boolean },
  run: (cluster: PgCluster, step: Step) => Promise<void>,
): void {
  const lacks = LACKS_NEW || (needs17 && !IS_OLD_AT_LEAST_17 ? " (lacks 17 or later in TEST_OLD_BIN_DIR)" : "");
  Deno.test(name + lacks, { ignore: lacks !== "" }, async (t) => {
    await withPgCluster(options, (cluster) => run(cluster, orderedSteps(t)));
  });
}

/** Creates the logical slot `lazy`, with a frozen consumer that confirms nothing and never times out. */
async function startLazyConsumer(cluster: PgCluster): Promise<AsyncDisposable> {
  const { primary } = await cluster.settled();
  await primary.query("select pg_create_logical_replication_slot('lazy', 'test_decoding')");
  const source = `${sourceAt([primary.port])} options=-cwal_sender_timeout=0`;
  const args = ["-d", source, "--slot=lazy", "--start", "--file=/dev/null", "--no-loop"];
  const consumer = startClient("pg_recvlogical", args);
  await untilTrue(primary, "select active from pg_replication_slots where slot_name = 'lazy'");
  consumer.signal("SIGSTOP");
  return consumer;
}

/** Opens a session and freezes its backend, so that it cannot exit. */
async function openFrozenSession(node: PgNode): Promise<WireConnection> {
  const session = await node.connect();
  const { rows } = await session.query("select pg_backend_pid()");
  sendSignal(Number(rows[0]?.[0]), "SIGSTOP");
  return session;
}

testUpgrade("with an archive_command that hangs,", {
  ...ONE_NODE,
  parameters: { ...ONE_NODE.parameters, archive_mode: "on", archive_command: "sleep 1000" },
}, async (cluster, step) => {
  await step("a --max-pause below the estimate is refused", async () => {
    await assertRefusedBeforePause(cluster, /clients would wait about \d+ s.*--max-pause/, { flags: "--max-pause 1s" });
  });

  // Before version 17, the slot is not preserved, and its consumer stays connected during the upgrade.
  await using _consumer = await startLazyConsumer(cluster);
  if (IS_OLD_AT_LEAST_17) {
    await step("a consumer that confirms nothing blocks the upgrade", async () => {
      await assertRefusedBeforePause(cluster, /consumer of the slot lazy has not confirmed/);
    });
    await onPrimary(
      cluster,
      "select pg_terminate_backend(active_pid, 60000) from pg_replication_slots",
      "select pg_drop_replication_slot('lazy')",
    );
  }

  await step("the upgrade stays within its --max-pause", async () => {
    // An upgrade that waited for the archive_command, which sleeps for 1000 s, could not succeed in this time.
    assertMatch(await upgrade(cluster, { flags: "--max-pause 50s" }), UPGRADED);
  });
});

testUpgrade("a standby's data directory that is a mount point is refused", TWO_NODES_AND_WITNESS, async (cluster) => {
  const { dataDir, id } = present((await cluster.standbys())[0], "a standby");
  await using cleanup = new AsyncDisposableStack();
  await new Deno.Command("mount", { args: ["--bind", dataDir, dataDir] }).output();
  cleanup.defer(async () => void await new Deno.Command("umount", { args: ["--lazy", dataDir] }).output());

  await assertRefusedBeforePause(cluster, new RegExp(`node ?${id}: Could not hard-link the files in`));
});

/** ANALYZE evaluates this index. It raises "timed" if vacuumdb has a statement_timeout, and otherwise "broken". */
const CREATE_INDEX_THAT_FAILS_ANALYZE = [
  "create table switch (is_broken bool); insert into switch values (false)",
  `create function slow(n int) returns int immutable language plpgsql as $$ begin
     if current_setting('statement_timeout') <> '0' and current_setting('application_name') = 'vacuumdb' then
       raise 'timed';
     end if;
     if (select is_broken from public.switch) then raise 'broken'; end if;
     return n;
   end $$`,
  "create table late as select generate_series(1, 10) as n; create index on late (slow(n))",
  "update switch set is_broken = true",
];

testUpgrade("a failing ANALYZE after the upgrade", ONE_NODE, async (cluster, step) => {
  await onPrimary(
    cluster,
    ...CREATE_INDEX_THAT_FAILS_ANALYZE,
    "alter database postgres set statement_timeout = '1min'",
  );

  const output = await upgrade(cluster);

  await step("is given up after three attempts", () => {
    assertMatch(output, /ANALYZE failed \(attempt 3 of 3\)[^]*broken[^]*statistics are incomplete/);
    assertNotMatch(output, /attempt 4/);
  });

  // With that timeout, the index would have raised "timed" instead of "broken".
  await step("has run without the database's statement_timeout", () => assertNotMatch(output, /timed/));

  await step("is reported by health", async () => assertMatch((await tryCtl(cluster, "health")).out, /ANALYZE failed/));
});

testUpgrade("a login trigger that writes does not make the standbys diverge", {
  ...THREE_NODES,
  needs17: true,
}, async (cluster) => {
  await onPrimary(
    cluster,
    "create table logins (id serial primary key)",
    `create function count_login() returns event_trigger language plpgsql security definer as $$ begin
       if not pg_is_in_recovery() then insert into public.logins default values; end if; end $$`,
    "create event trigger counting on login execute function count_login()",
  );

  await upgrade(cluster);
  await onPrimary(cluster, "drop event trigger counting");

  // Each standby must end up with exactly the primary's rows.
  const logins = "(select string_agg(id::text, ' ' order by id) from logins)";
  const loginsOnPrimary = await onPrimary(cluster, `select ${logins}`);
  for (const standby of await cluster.standbys()) await untilTrue(standby, `select ${logins} = '${loginsOnPrimary}'`);
});

/**
 * Wraps the pg_dumpall that pg_upgrade calls, so that it first runs a statement on the old server, as a preloaded
 * library could. Disposal restores the program.
 */
async function runDuringPgUpgrade(sql: string): Promise<AsyncDisposable> {
  const program = join(NEW.dir, "pg_dumpall");
  await Deno.rename(program, `${program}.real`);
  // The first six arguments are the host, port and user. The file `running` does not exist in the rehearsal.
  const wrapper = `#!/bin/sh
    [ "$1" = --host ] && [ -e ../*.pgraft-upgrade/running ] &&
      ${OLD.dir}/psql "$1" "$2" "$3" "$4" "$5" "$6" -c '${sql}' postgres
    exec ${program}.real "$@"`;
  await Deno.writeTextFile(program, wrapper, { mode: 0o755 });
  return { [Symbol.asyncDispose]: () => Deno.rename(`${program}.real`, program) };
}

testUpgrade("a write during pg_upgrade", ONE_NODE, async (cluster, step) => {
  await onPrimary(cluster, "create table noted as select 1 as n");
  await using _wrapper = await runDuringPgUpgrade("insert into public.noted values (2)");

  await step("aborts the upgrade with an error that names the table", async () => {
    assertMatch(await upgrade(cluster, FAILING), /public.noted in the database postgres was changed during pg_upgrade/);
  });

  await step("leaves the old version running", async () => {
    assertMatch(await onPrimary(cluster, "show server_version"), new RegExp(`^${OLD.major}`));
  });
});

/** Inserts rows into the table `busy` through a node's router for as long as `action` runs. Returns their number. */
async function insertRowsDuring(node: PgNode, action: () => Promise<unknown>): Promise<number> {
  const ROWS_PER_MS = 4;
  const ROWS_PER_INSERT = 100;
  const address = { host: "127.0.0.1", port: node.router.readWrite, password: TEST_PASSWORD };
  using writer = await connectPostgres({ address });
  const beganMs = performance.now();
  let rows = 0;
  let isWriting = true;

  const writing = (async () => {
    while (isWriting) {
      // It sleeps only while it is ahead, and so catches up after the upgrade's pause.
      const sleepSeconds = rows > ROWS_PER_MS * (performance.now() - beganMs) ? 0.02 : 0;
      const insert = `insert into busy select from generate_series(1, ${ROWS_PER_INSERT}), pg_sleep(${sleepSeconds})`;
      await writer.query(insert, UPGRADE_WAIT_MS);
      rows += ROWS_PER_INSERT;
    }
  })();
  await action().finally(() => isWriting = false);
  await writing;

  print(`${Math.round(1000 * rows / (performance.now() - beganMs))} rows a second`);
  return rows;
}

// The single node is the subscriber, and outlives the publisher's cluster.
testUpgrade("a subscriber that connects through the routers receives every row of a busy publisher", {
  ...ONE_NODE,
  needs17: true,
}, (subscriberCluster) =>
  withPgCluster(THREE_NODES, async (publisher) => {
    const subscriber = subscriberCluster.node(1);
    const { primary } = await publisher.settled();
    for (const node of [subscriber, primary]) await node.query("create table busy (id bigserial primary key)");
    await primary.query("create publication busy for table busy");
    const routers = sourceAt(publisher.nodes.map(({ router }) => router.readWrite));
    const subscribe = `create subscription busy connection '${routers}' publication busy with (failover = true)`;
    await subscriber.query(subscribe, UPGRADE_WAIT_MS);

    const inserted = await insertRowsDuring(primary, () => upgrade(publisher));

    assert(inserted > 0);
    await until(
      async () => assertEquals((await subscriber.query("select count(*) from busy")).rows, [[`${inserted}`]]),
      {
        what: "the subscriber has every row",
        timeoutMs: UPGRADE_WAIT_MS,
      },
    );
  }));

testUpgrade("on a single node,", ONE_NODE, async (cluster, step) => {
  const { primary } = await cluster.settled();

  await step("a tablespace within the data directory is refused", async () => {
    const location = join(primary.dataDir, "inner");
    await Deno.mkdir(location);
    await chownToNodeUser(location);
    await primary.query(`create tablespace inner_space location '${location}'`);

    await assertRefusedBeforePause(cluster, /inner" is a tablespace/);

    await primary.query("drop tablespace inner_space");
  });

  using _frozen = await openFrozenSession(primary);

  await step("a backend that does not exit is reported", async () => {
    assertMatch(await upgrade(cluster, FAILING), BACKEND_DID_NOT_EXIT);
  });

  await step("the next attempt succeeds, with statistics even for a partitioned table", async () => {
    await onPrimary(
      cluster,
      "create table parted (n int) partition by hash (n)",
      "create table part partition of parted for values with (modulus 1, remainder 0)",
      "insert into parted select generate_series(1, 100)",
    );

    await upgrade(cluster);

    // pg_stats has a row for each analyzed column, and the table has one column.
    assertEquals(await onPrimary(cluster, "select count(*) from pg_stats where tablename = 'parted'"), "1");
  });
});

testUpgrade("a replication client that reads nothing does not prevent a clean shutdown", {
  ...ONE_NODE,
  hba: ["host replication postgres 127.0.0.1/32 trust"],
}, (cluster) =>
  withTempDirectory(async (directory) => {
    const { primary } = await cluster.settled();
    await chownToNodeUser(directory);
    await using client = startClient("pg_receivewal", ["-d", sourceAt([primary.port]), "-D", directory, "--no-loop"]);
    await untilTrue(primary, "select count(*) > 0 from pg_stat_replication where state = 'streaming'");
    client.signal("SIGSTOP");
    await onPrimary(
      cluster,
      "create unlogged table scratch as select generate_series(1, 100)",
      // 20 MB of WAL fill the socket's buffers.
      "select pg_logical_emit_message(true, 'x', repeat('x', 1000000)) from generate_series(1, 20)",
    );

    await upgrade(cluster, { flags: "--max-pause 40s" });

    // An unclean shutdown would have emptied the unlogged table.
    assertEquals(await onPrimary(cluster, "select count(*) from scratch"), "100");
  }));

/** Creates a SQL_ASCII database with a partitioned and a plain table whose names are not valid UTF-8. */
async function createLegacyDatabase(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await onPrimary(
    cluster,
    "create database legacy encoding 'SQL_ASCII' locale 'C' template template0",
    "create extension dblink",
    `select dblink_exec('${sourceAt([primary.port])} dbname=legacy', $q$do $$ begin
       execute 'create table "' || E'gr\\366sse' || '" (n int) partition by hash (n)';
       execute 'create table "' || E'h\\366he' || '" (n int)'; end $$ $q$)`,
  );
}

/** With so many tables, a temporary one is dropped while the upgrade goes through them. */
const CREATE_MANY_TABLES = `do $$ begin
  for n in 1..300 loop execute format('create table t%s (id int primary key, note text)', n); end loop; end $$`;
const CHURN_TEMPORARY_TABLES = `do $$ begin loop
  create temp table brief (id int primary key, note text); commit; drop table brief; commit; perform pg_sleep(0.01);
  end loop; end $$`;

testUpgrade("neither short-lived temporary tables nor SQL_ASCII names block the upgrade", ONE_NODE, async (cluster) => {
  await createLegacyDatabase(cluster);
  await onPrimary(cluster, CREATE_MANY_TABLES);
  using session = await (await cluster.settled()).primary.connect();
  // The loop ends when the upgrade terminates its session.
  const churn = session.query(CHURN_TEMPORARY_TABLES, UPGRADE_WAIT_MS).catch(() => null);

  const output = await upgrade(cluster);
  await churn;

  assertMatch(output, /statistics are complete/);
});

testUpgrade("with logical replication,", { ...THREE_NODES, needs17: true }, async (cluster, step) => {
  const { primary } = await cluster.settled();
  // Only the new version has this parameter, so `--set` accepts it.
  const allowPlugin = `--set 'output_plugin_libraries="$libdir/test_decoding"'`;
  await onPrimary(
    cluster,
    // The subscription s0 never connects, and the replication origin `own` belongs to no subscription.
    "create subscription s0 connection 'host=127.0.0.1 port=1' publication p with (connect = false)",
    "alter subscription s0 enable",
    "select pg_replication_origin_create('own')",
  );

  await step("--keep-old is refused while a subscription is enabled", async () => {
    const error = /After a rollback, the subscription s0 would skip rows/;

    await assertRefusedBeforePause(cluster, error, { flags: "--keep-old" });
  });

  await step("--set is refused for a parameter that is not new", async () => {
    const error = /Parameter work_mem also exists in the old version/;

    await assertRefusedBeforePause(cluster, error, { flags: "--set work_mem=1MB" });
  });

  await onPrimary(cluster, "alter subscription s0 disable");
  await primary.query("select pg_create_logical_replication_slot('changes', '$libdir/test_decoding')");
  const confirmEverySecond = ["-s1", "-F1"];
  const args = ["-d", sourceAt([primary.port]), "--slot=changes", "--start", "--file=/dev/null", ...confirmEverySecond];
  await using _consumer = startClient("pg_recvlogical", args);
  await untilTrue(primary, "select active from pg_replication_slots where slot_name = 'changes'");

  await step("a slot whose plugin the new version does not allow is refused", async () => {
    await assertRefusedBeforePause(cluster, /output_plugin_libraries/);
  });

  await step("a dry run lists the replication origins that would be lost", async () => {
    const output = await upgrade(cluster, { flags: `${allowPlugin} --dry-run` });

    assertMatch(output, /replication origins will not be migrated: own/);
  });

  await step("--set allows the plugin on every node of the new version", async () => {
    await upgrade(cluster, { flags: allowPlugin });

    for (const node of cluster.nodes) {
      await untilTrue(node, "select current_setting('output_plugin_libraries', true) ~ 'libdir'");
    }
  });
});

testUpgrade("the upgrade lists what it does not preserve, even with --yes", {
  ...ONE_NODE,
  parameters: { track_commit_timestamp: "on" },
  needs17: true,
}, async (cluster) => {
  const { primary } = await cluster.settled();
  // Not preserved are an unknown file, the commit timestamps, and an index that depends on the Unicode version.
  await Deno.writeTextFile(join(primary.dataDir, "tuning.inc"), "");
  await onPrimary(
    cluster,
    "create table words (word text collate pg_c_utf8)",
    "create unique index folded on words (lower(word))",
  );

  const output = await upgrade(cluster);

  assertMatch(output, /replaced by copies: tuning.inc\. [^]*track_commit_timestamp[^]*REINDEX[^]*Unicode[^]*folded/);
});

testUpgrade("a standby's backend that does not exit is reported", TWO_NODES_AND_WITNESS, async (cluster) => {
  using _frozen = await openFrozenSession(present((await cluster.standbys())[0], "a standby"));

  const output = await upgrade(cluster, FAILING);

  assertMatch(output, BACKEND_DID_NOT_EXIT);
});

testUpgrade("the paths in an existing postgresql.conf do not block the upgrade", ONE_NODE, async (cluster) => {
  const { dataDir } = (await cluster.settled()).primary;
  const file = join(dataDir, "postgresql.conf");
  const paths = `data_directory = '${dataDir}'\nhba_file = '/gone/pg_hba.conf'\nident_file = '/gone/pg_ident.conf'\n`;
  await Deno.writeTextFile(file, paths + await Deno.readTextFile(file));

  const output = await upgrade(cluster);

  assertMatch(output, UPGRADED);
});

// The upgrade copies only the files of the data directory that end in .conf.
testUpgrade("a pg_hba rule that includes a file", ONE_NODE, async (cluster, step) => {
  const { dataDir, agent } = (await cluster.settled()).primary;
  const listAdminsIn = async (file: string): Promise<void> => {
    await Deno.writeTextFile(join(dataDir, file), "postgres\n");
    await runShellOnNode(agent, `pgraft ctl config set hba.admins='host all @${file} ::1/128 scram-sha-256' --yes`);
  };

  await step("blocks the upgrade if the file would not be copied", async () => {
    await listAdminsIn("admins");

    await assertRefusedBeforePause(cluster, /rejects line \d+ of pgraft_hba.conf .*admins/);
  });

  await step("stays valid if the file is copied", async () => {
    await listAdminsIn("admins.conf");

    await upgrade(cluster);

    // A rule whose file is missing would have an error here.
    assertEquals(await onPrimary(cluster, "select count(error) from pg_hba_file_rules"), "0");
  });
});

/** Starts a client program of the old version. Disposal kills it, even if it is frozen. */
function startClient(program: string, args: readonly string[]): ManagedProcess {
  const client = startProcess({ name: program, command: join(OLD.dir, program), args });
  return {
    ...client,
    async [Symbol.asyncDispose](): Promise<void> {
      client.signal("SIGKILL");
      await client.ended;
    },
  };
}

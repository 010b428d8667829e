/**
 * Tests `pgraft adopt` on servers with unusual settings and leftovers. `SourceServer.adopt()` takes the expected exit
 * code as its second argument, and `KILL_AT` kills the command before the named step.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { ADOPTION_LIMITS, KILLED, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

const SET_UP = `printf '%s\\n' "archive_cleanup_command = 'pg_archivecleanup /archive %r'" >>postgresql.conf
sed -i -e '1i local all +admins trust' -e '1i local all all peer' pg_hba.conf`;

/** Lets a source accept replication connections from any host. */
const REMOTE_SET_UP =
  "echo 'max_slot_wal_keep_size = 4GB' >>postgresql.conf; printf 'host %s all all trust\\n' all replication >pg_hba.conf";

Deno.test("an operator's leftovers harm neither the adoption nor its rollback", async (t) => {
  await using server = await SourceServer.start("127.59.7", 1, 25907, SET_UP);
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --accept hba.superuser --yes`;
  const enterDataDir = (): Promise<string> =>
    server.run(
      `cd pg/data; setpriv --reuid=postgres --regid=postgres --clear-groups sleep 600 >/dev/null 2>&1 & echo $!`,
    );

  await t.step("a shell in the data directory does not block the adoption", async () => {
    const pid = await enterDataDir();
    await server.adopt(`${flags} --dry-run`).finally(() => server.run(`kill ${pid}`));
  });

  await t.step("the rollback starts the server although a shell is in its data directory", async () => {
    await server.adopt(flags, KILLED, { KILL_AT: "takeOverData" });
    const pid = await enterDataDir();
    await server.adopt("--undo").finally(() => server.run(`kill ${pid}`));
    assertEquals(await server.query("select 1"), "1");
  });

  await server.adopt(flags);

  await t.step("a trust rule for a group does not let everybody log in as the superuser", async () => {
    await server.run(`cd /; runuser -u nobody -- psql -p ${server.port} -U postgres -c ''`, 2);
  });

  await t.step("archive_cleanup_command, which the primary never ran, is not carried over", async () => {
    assertEquals(await server.query("show archive_cleanup_command"), "");
  });

  await t.step("the rollback keeps a tablespace in the node's directory", async () => {
    await server.run("install -d -o postgres node1/data/space");
    await server.query(`create tablespace space location '${server.root}/node1/data/space'`);
    await server.query("create table placed tablespace space as select 1");

    // The node leaves its socket behind.
    server.kill("node1");
    await server.adopt("--undo");
    assertEquals([await server.query("table placed"), await server.run("ls -A node1/data")], ["1", "space"]);
  });
});

Deno.test("a source that was made read-only can be cut over, and keeps that setting", async () => {
  await using source = await SourceServer.start("127.59.17", 9, 25917, REMOTE_SET_UP);
  const newHost = `${source.network}.1`;
  await source.query("alter system set default_transaction_read_only = on");
  await source.control("restart");

  await source.adopt(`--from postgresql://${source.host}:${source.port} --address ${newHost} --yes`);
  await source.control("stop");
  await source.adopt("--cut-over --at $(pg_controldata pg/data | sed -n 's/^Latest checkpoint location: *//p')");

  assertEquals(await source.query("show default_transaction_read_only", newHost), "on");
});

Deno.test("paused replay blocks the cut-over, and --finish resumes it even after a rejected --undo", async () => {
  await using source = await SourceServer.start("127.59.8", 9, 25908, REMOTE_SET_UP);
  await source.adopt(`--from postgresql://${source.host}:${source.port} --address ${source.network}.1 --yes`);

  // A standby pauses its replay when its primary raises max_connections.
  await source.query("alter system set max_connections = 120");
  await source.control("restart");
  await until(() => source.run("grep 'recovery has paused' node1/data/adoption/copy.log"), {
    what: "the standby pauses",
    ...ADOPTION_LIMITS,
  });
  assertMatch(await source.adopt("--status"), /node1 has stopped/);
  assertMatch(await source.adopt("--cut-over", 1), /Keep the source server running/);

  // With the source stopped, the standby may hold the only current data.
  await source.control("stop");
  assertMatch(await source.adopt("--undo", 1), ADOPT.possiblyOnlyCopy);

  await source.control("start");
  assertMatch(await source.adopt("--finish"), ADOPT.allStreaming);
  const lsn = await source.query("select pg_current_wal_lsn()");
  await until(
    async () => await source.query(`select replay_lsn >= '${lsn}' from pg_stat_replication`) === "t" || null,
    {
      what: "the standby replays",
      ...ADOPTION_LIMITS,
    },
  );
});

Deno.test("--undo drops the slot of a machine that has been wiped, and no other slot", async () => {
  await using source = await SourceServer.start("127.59.13", 9, 25913, REMOTE_SET_UP);
  const { host, port, network } = source;
  const flags = `--from postgresql://${host}:${port} --address ${network}.1 --standbys ${network}.2 --yes`;
  await source.adopt(flags, KILLED, { KILL_AT: "progress" });

  source.kill("node2");
  await until(() => source.run("rm -r node2; echo removed"), { what: "the second machine is empty" });
  await source.query("select pg_create_physical_replication_slot('adopt_other')");

  await source.adopt("--undo");
  assertEquals(await source.query("select slot_name from pg_replication_slots"), "adopt_other");
});

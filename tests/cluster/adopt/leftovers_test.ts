/**
 * Tests `pgraft adopt` on servers with unusual settings and leftovers. It takes over a local server in place. With
 * `--from`, it makes node 1 a standby of a remote server, the source, until `--cut-over` promotes it. `--finish`
 * resumes an interrupted run, and `--undo` rolls it back. The steps of a test share its server, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 *
 * `adoptKilledBefore()` runs `pgraft adopt`, and kills it just before the internal step with the given name.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { ADOPTION_LIMITS, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

/** Leaves a setting from the server's time as a standby, and trusts the members of a group on the Unix socket. */
const SET_UP = `printf '%s\\n' "archive_cleanup_command = 'pg_archivecleanup /archive %r'" >>postgresql.conf
sed -i -e '1i local all +admins trust' -e '1i local all all peer' pg_hba.conf`;

/** Lets a source accept replication connections from any host. */
const REMOTE_SET_UP =
  "echo 'max_slot_wal_keep_size = 4GB' >>postgresql.conf; printf 'host %s all all trust\\n' all replication >pg_hba.conf";

/** The shell's expression for the stopped source's final WAL position. */
const FINAL_LSN = "$(pg_controldata pg/data | sed -n 's/^Latest checkpoint location: *//p')";

/** Runs `action` while a process of the user postgres, like a forgotten shell, sits in the data directory. */
async function withShellInDataDir(server: SourceServer, action: () => Promise<unknown>): Promise<void> {
  const pid = await server.run(
    `cd pg/data; setpriv --reuid=postgres --regid=postgres --clear-groups sleep 600 >/dev/null 2>&1 & echo $!`,
  );
  await action().finally(() => server.run(`kill ${pid}`));
}

Deno.test("the adoption of a server with an operator's leftovers", async (t) => {
  const step = orderedSteps(t);
  await using server = await SourceServer.startLocal({ network: "127.59.7", port: 25907 }, SET_UP);
  // --accept overrides a preflight check, here the one about how the superuser logs in.
  const flags = `--postgresql-data-dir ${server.dataDir} --address ${server.host} --accept hba.superuser --yes`;

  await step("passes its dry run although a shell is in the data directory", async () => {
    await withShellInDataDir(server, () => server.adopt(`${flags} --dry-run`));
  });

  await step("is rolled back to a running server although a shell is in the data directory", async () => {
    await server.adoptKilledBefore("takeOverData", flags);

    await withShellInDataDir(server, () => server.adopt("--undo"));

    assertEquals(await server.query("select 1"), "1");
  });

  await step("succeeds after that rollback", () => server.adopt(flags));

  await step("does not turn a trust rule for a group into one for everybody", async () => {
    // SET_UP trusts only the group admins. Everybody else must pass peer authentication.
    await server.runRefusedPsql(`cd /; runuser -u nobody -- psql -p ${server.port} -U postgres -c ''`);
  });

  await step("does not carry over archive_cleanup_command, which the primary never ran", async () => {
    assertEquals(await server.query("show archive_cleanup_command"), "");
  });

  await step("is rolled back to leave only a tablespace in the node's directory", async () => {
    await server.run("install -d -o postgres node1/data/space");
    await server.query(`create tablespace space location '${server.root}/node1/data/space'`);
    await server.query("create table placed tablespace space as select 1");
    // A killed node leaves its socket behind, which the rollback must remove.
    server.kill("node1");

    await server.adopt("--undo");

    assertEquals(await server.query("table placed"), "1");
    assertEquals(await server.run("ls -A node1/data"), "space");
  });
});

Deno.test("a source that was made read-only keeps that setting in the cut-over", async () => {
  await using source = await SourceServer.startRemote({ network: "127.59.17", port: 25917 }, REMOTE_SET_UP);
  const newHost = `${source.network}.1`;
  await source.query("alter system set default_transaction_read_only = on");
  await source.control("restart");

  await source.adopt(`--from postgresql://${source.host}:${source.port} --address ${newHost} --yes`);
  await source.control("stop");
  await source.adopt(`--cut-over --at ${FINAL_LSN}`);

  assertEquals(await source.query("show default_transaction_read_only", newHost), "on");
});

/** Raises max_connections on the source, which makes its standby pause the replay. */
async function pauseReplay(source: SourceServer): Promise<void> {
  // Any value above the default of 100 would do.
  await source.query("alter system set max_connections = 120");
  await source.control("restart");
  await until(() => source.run("grep 'recovery has paused' node1/data/adoption/copy.log"), {
    what: "the standby pauses",
    ...ADOPTION_LIMITS,
  });
}

async function untilReplayed(source: SourceServer): Promise<void> {
  const lsn = await source.query("select pg_current_wal_lsn()");
  const hasReplayed = `select replay_lsn >= '${lsn}' from pg_stat_replication`;
  await until(async () => await source.query(hasReplayed) === "t" || null, {
    what: "the standby replays",
    ...ADOPTION_LIMITS,
  });
}

Deno.test("when the new node's replay has paused during a migration", async (t) => {
  const step = orderedSteps(t);
  await using source = await SourceServer.startRemote({ network: "127.59.8", port: 25908 }, REMOTE_SET_UP);
  await source.adopt(`--from postgresql://${source.host}:${source.port} --address ${source.network}.1 --yes`);
  await pauseReplay(source);

  await step("--status says so", async () => {
    assertMatch(await source.adopt("--status"), /node1 has stopped/);
  });

  await step("--cut-over is refused", async () => {
    assertMatch(await source.adoptFailing("--cut-over"), /Keep the source server running/);
  });

  await step("--undo is refused while the source is stopped, as the node may have the only current data", async () => {
    await source.control("stop");

    const output = await source.adoptFailing("--undo");

    assertMatch(output, ADOPT.possiblyOnlyCopy);
  });

  await step("--finish resumes the replay", async () => {
    await source.control("start");

    const output = await source.adopt("--finish");

    assertMatch(output, ADOPT.allStreaming);
    await untilReplayed(source);
  });
});

Deno.test("--undo drops only its own slots, including that of a machine that has been wiped", async () => {
  await using source = await SourceServer.startRemote({ network: "127.59.13", port: 25913 }, REMOTE_SET_UP);
  const { host, port, network } = source;
  const flags = `--from postgresql://${host}:${port} --address ${network}.1 --standbys ${network}.2 --yes`;
  await source.adoptKilledBefore("progress", flags);
  source.kill("node2");
  await until(() => source.run("rm -r node2; echo removed"), { what: "the second machine is empty" });
  // This slot is somebody else's.
  await source.query("select pg_create_physical_replication_slot('adopt_other')");

  await source.adopt("--undo");

  assertEquals(await source.query("select slot_name from pg_replication_slots"), "adopt_other");
});

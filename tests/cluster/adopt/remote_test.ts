import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type Ledger, startLedger } from "../../kits/postgres/mod.ts";
import { assertOnlyListedDiffer, KILLED, reportPause, SETTINGS_SQL, SourceServer } from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

const PASSWORD = "s3cret:of-the-source";
const SET_UP = `cat >>postgresql.conf <<END
max_slot_wal_keep_size = 4GB
timezone = 'Europe/Berlin'
END
printf '%s\\n' 'local all all peer' 'host all postgres 127.0.0.0/8 trust' 'host all mover all scram-sha-256' \\
  'host replication mover all scram-sha-256' >pg_hba.conf`;
const POSITION = `pg_controldata pg/data | sed -n 's/^Latest checkpoint location: *//p'`;

async function startSource(network: string, port: number): Promise<SourceServer> {
  const source = await SourceServer.start(network, 9, port, SET_UP);
  await source.query(`create role mover login superuser password '${PASSWORD}'`);
  return source;
}

function moveIn({ network, host, port }: SourceServer, members: number): string {
  const standbys = members > 1 ? `--standbys ${network}.2,${network}.3` : "";
  return `--from 'postgresql://mover:${
    encodeURIComponent(PASSWORD)
  }@${host}:${port}' --address ${network}.1 ${standbys} --accept hba.rule2 --yes`;
}

function startClients({ network, port }: SourceServer): Ledger {
  return startLedger({ hosts: [9, 1, 2, 3].map((n) => ({ host: `${network}.${n}`, port })), everyMs: 50 });
}

/** Runs a cut-over, and a command as soon as it asks for the shutdown. */
function cutOver(source: SourceServer, command: string, code: number, env = {}): Promise<string> {
  return source.run(
    `(pgraft adopt --dir "$ROOT/node1" --cut-over 2>&1 && echo 0 >code || echo $? >code) | while read -r line; do
  echo "$line"
  case $line in *"Now disable"*) (cd pg; ${command}) </dev/null ;; esac
done
exit $(cat code)`,
    code,
    env,
  );
}

const PG_CTL = "runuser -u postgres -- pg_ctl -D data -l server.log";

Deno.test("three machines move a server in under writes, with no row lost and no clone", async (t) => {
  await using source = await startSource("127.59.3", 25903);
  const first = `${source.network}.1`;
  await source.run(
    `pgbench -iq -s ${Deno.env.get("TEST_SCALE") ?? 1} -h ${source.host} -p ${source.port} -U postgres postgres`,
  );
  await using ledger = startClients(source);
  const before = await source.query(SETTINGS_SQL);
  const printed = await source.adopt(moveIn(source, 3));
  const inodes = (): Promise<string> => source.run("stat -c '%i %w' node*/data/pg/base/1/PG_VERSION");
  const copied = await inodes();

  await t.step("the lag is shown", async () => {
    assertMatch(await source.adopt("--status"), /node1 is streaming, .* behind[^]*node3 is streaming/);
  });
  await t.step("the cut-over opens the cluster after a clean shutdown", async () => {
    const since = ledger.rows().length;
    assertMatch(await cutOver(source, `${PG_CTL} stop`, 0), ADOPT.alreadyManaged);
    await source.assertNothingLost(ledger, first);
    reportPause(ledger, since);
    assertOnlyListedDiffer(before, await source.query(SETTINGS_SQL, first), printed);
    assertEquals(await inodes(), copied);
  });
  await t.step("the password is in no file", async () => {
    await source.run("grep -rlF s3cret node*", 1);
  });
  await t.step("a standby takes over", async () => {
    source.kill("node1");
    await source.assertNothingLost(ledger, `${source.network}.2`);
  });
  await t.step("the cluster is backed up and restored", async () => {
    assertEquals(await source.query("show timezone", await source.backUpAndRestore(2, ledger)), "Europe/Berlin");
  });
});

Deno.test("nothing opens without the proof, and the move is called off without a trace", async (t) => {
  await using source = await startSource("127.59.4", 25904);
  await using ledger = startClients(source);
  const resume = async (): Promise<void> => {
    assertMatch(await source.adopt("--finish"), ADOPT.allStreaming);
    await source.assertNothingLost(ledger);
  };

  await t.step("the dry run names all obstacles at once", async () => {
    await source.query(
      `create extension citext; update pg_proc set probin = '$libdir/missing' where proname = 'citext_eq'`,
    );
    await source.query("create unlogged table cache ()");
    const said = await source.adopt(`${moveIn(source, 1).replace("--accept hba.rule2", "")} --dry-run`, 1);
    for (const part of [/library \$libdir\/missing/, /--accept unlogged_tables/, /--accept hba.rule2/]) {
      assertMatch(said, part);
    }
    assertNotMatch(said, /s3cret/);
    await source.query("drop extension citext; drop table cache");
  });
  await t.step("a move that was killed goes on", async () => {
    await source.adopt(moveIn(source, 1), KILLED, { KILL_AT: "startReplica" });
    await resume();
  });
  await t.step("a source that crashes opens nothing", async () => {
    assertMatch(
      await cutOver(source, `${PG_CTL} stop -m immediate`, 1),
      /Could not confirm a clean shutdown[^]*The new cluster has not started/,
    );
    assertMatch(
      await source.adopt(
        docBlock("docs/start/migrate.md#at", { "pgraft adopt": "", "0/5000028": `$(${POSITION})` }),
        1,
      ),
      ADOPT.notPromoted,
    );
    await source.control("start");
    await resume();
  });
  await t.step("a source that restarts opens nothing", async () => {
    assertMatch(await cutOver(source, `${PG_CTL} restart`, 1), ADOPT.notPromoted);
    await resume();
  });
  await t.step("a source that stops without a cut-over opens nothing, and its copy is not removed", async () => {
    await source.control("stop");
    assertMatch(await source.adopt("--cut-over", 1), /Nothing was changed/);
    assertMatch(await source.adopt("--undo", 1), ADOPT.possiblyOnlyCopy);
    await source.run("test -f node1/data/pg/PG_VERSION");
    await source.control("start");
  });
  await t.step("a copy whose slot is gone says so", async () => {
    source.kill("node1");
    const slots = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
    await until(() => source.query(slots), { what: "the slot is dropped" });
    // PostgreSQL does not start while the killed postmaster is a zombie.
    await until(() => source.run("test ! -e /proc/$(head -1 node1/data/pg/postmaster.pid)"), {
      what: "the postmaster is reaped",
    });
    assertMatch(await source.adopt("--finish", 1), /has already removed WAL/);
  });
  await t.step("it is called off, also while it streams", async () => {
    await source.adopt("--undo");
    await source.adopt(moveIn(source, 1));
    await source.adopt("--undo");
    assertEquals([await source.query("table pg_replication_slots"), await source.run("find node1 -type f")], ["", ""]);
    await source.assertNothingLost(ledger);
  });
  await t.step("a cut-over that is killed at each step is finished with the source's position", async () => {
    await source.adopt(moveIn(source, 1));
    await cutOver(source, `${PG_CTL} stop`, KILLED, { KILL_AT: "stopReplica" });
    const at = `--at ${await source.run(POSITION)}`;
    for (const step of ["takeOverData", "requireSourceDown", "start"]) {
      await source.adopt(`--cut-over ${at}`, KILLED, { KILL_AT: step });
    }
    assertMatch(await source.adopt("--undo", 1), ADOPT.noRollback);
    assertMatch(await source.adopt("--finish", 1), /--at LSN/);
    await source.adopt(`--finish ${at}`, KILLED, { KILL_AT: "cleanUp" });
    await source.adopt(`--finish ${at}`);
    await source.assertNothingLost(ledger, `${source.network}.1`);
    await source.run("grep -rlF s3cret node*", 1);
  });
});

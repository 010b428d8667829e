/**
 * Tests the migration from a server on another host: the new nodes stream from it until a cut-over.
 * `SourceServer.adopt()` takes the expected exit code as its second argument, and `KILL_AT` kills the command before
 * the named step.
 *
 * @module
 */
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
const PRINT_CHECKPOINT_LSN = `pg_controldata pg/data | sed -n 's/^Latest checkpoint location: *//p'`;

/** The last byte of the source's address. The new nodes have 1 to 3. */
const SOURCE_HOST = 9;

async function startSource(network: string, port: number): Promise<SourceServer> {
  const source = await SourceServer.start(network, SOURCE_HOST, port, SET_UP);
  await source.query(`create role mover login superuser password '${PASSWORD}'`);
  return source;
}

function migrationFlags({ network, host, port }: SourceServer, members: number): string {
  const standbys = members > 1 ? `--standbys ${network}.2,${network}.3` : "";
  const url = `postgresql://mover:${encodeURIComponent(PASSWORD)}@${host}:${port}`;
  return `--from '${url}' --address ${network}.1 ${standbys} --accept hba.rule2 --yes`;
}

function startClients({ network, port }: SourceServer): Ledger {
  return startLedger({ hosts: [SOURCE_HOST, 1, 2, 3].map((n) => ({ host: `${network}.${n}`, port })), everyMs: 50 });
}

/** Runs a cut-over, and runs `command` when it asks for the source's shutdown. It must exit with `code`. */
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

Deno.test("a server is migrated to three nodes under write load, without losing a row or cloning twice", async (t) => {
  await using source = await startSource("127.59.3", 25903);
  const firstHost = `${source.network}.1`;
  await source.run(
    `pgbench -iq -s ${Deno.env.get("TEST_SCALE") ?? 1} -h ${source.host} -p ${source.port} -U postgres postgres`,
  );
  await using ledger = startClients(source);
  const settingsBefore = await source.query(SETTINGS_SQL);

  const printed = await source.adopt(migrationFlags(source, 3));
  // A second clone would replace these files.
  const readInodes = (): Promise<string> => source.run("stat -c '%i %w' node*/data/pg/base/1/PG_VERSION");
  const inodesBefore = await readInodes();

  await t.step("--status shows the lag", async () => {
    assertMatch(await source.adopt("--status"), /node1 is streaming, .* behind[^]*node3 is streaming/);
  });

  await t.step("the cut-over starts the cluster after a clean shutdown of the source", async () => {
    const since = ledger.rows().length;
    assertMatch(await cutOver(source, `${PG_CTL} stop`, 0), ADOPT.alreadyManaged);
    await source.assertNothingLost(ledger, firstHost);
    reportPause(ledger, since);
    assertOnlyListedDiffer(settingsBefore, await source.query(SETTINGS_SQL, firstHost), printed);
    assertEquals(await readInodes(), inodesBefore);
  });

  await t.step("the source's password is stored in no file", async () => {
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

Deno.test("a cut-over requires a clean shutdown of the source, and a rollback leaves no trace", async (t) => {
  await using source = await startSource("127.59.4", 25904);
  await using ledger = startClients(source);
  const resume = async (): Promise<void> => {
    assertMatch(await source.adopt("--finish"), ADOPT.allStreaming);
    await source.assertNothingLost(ledger);
  };

  await t.step("the dry run lists all blockers at once", async () => {
    await source.query(
      `create extension citext; update pg_proc set probin = '$libdir/missing' where proname = 'citext_eq'`,
    );
    await source.query("create unlogged table cache ()");

    const output = await source.adopt(`${migrationFlags(source, 1).replace("--accept hba.rule2", "")} --dry-run`, 1);
    for (const part of [/library \$libdir\/missing/, /--accept unlogged_tables/, /--accept hba.rule2/]) {
      assertMatch(output, part);
    }
    assertNotMatch(output, /s3cret/);

    await source.query("drop extension citext; drop table cache");
  });

  await t.step("a killed migration can be resumed", async () => {
    await source.adopt(migrationFlags(source, 1), KILLED, { KILL_AT: "startReplica" });
    await resume();
  });

  await t.step("nothing is promoted if the source crashes", async () => {
    assertMatch(
      await cutOver(source, `${PG_CTL} stop -m immediate`, 1),
      /Could not confirm a clean shutdown[^]*The new cluster has not started/,
    );

    assertMatch(
      await source.adopt(
        docBlock("docs/start/migrate.md#at", { "pgraft adopt": "", "0/5000028": `$(${PRINT_CHECKPOINT_LSN})` }),
        1,
      ),
      ADOPT.notPromoted,
    );

    await source.control("start");
    await resume();
  });

  await t.step("nothing is promoted if the source restarts", async () => {
    assertMatch(await cutOver(source, `${PG_CTL} restart`, 1), ADOPT.notPromoted);
    await resume();
  });

  await t.step("if the source stops before the cut-over, nothing is promoted or deleted", async () => {
    await source.control("stop");
    assertMatch(await source.adopt("--cut-over", 1), /Nothing was changed/);
    assertMatch(await source.adopt("--undo", 1), ADOPT.possiblyOnlyCopy);
    await source.run("test -f node1/data/pg/PG_VERSION");
    await source.control("start");
  });

  await t.step("--finish reports missing WAL if the slot was dropped", async () => {
    source.kill("node1");
    const slots = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
    await until(() => source.query(slots), { what: "the slot is dropped" });
    // PostgreSQL does not start while the killed postmaster is a zombie.
    await until(() => source.run("test ! -e /proc/$(head -1 node1/data/pg/postmaster.pid)"), {
      what: "the postmaster is reaped",
    });

    assertMatch(await source.adopt("--finish", 1), /has already removed WAL/);
  });

  await t.step("--undo removes all slots and files, even while streaming", async () => {
    await source.adopt("--undo");
    await source.adopt(migrationFlags(source, 1));
    await source.adopt("--undo");
    assertEquals([await source.query("table pg_replication_slots"), await source.run("find node1 -type f")], ["", ""]);
    await source.assertNothingLost(ledger);
  });

  await t.step("a cut-over that is killed at each step is finished with the source's position", async () => {
    await source.adopt(migrationFlags(source, 1));
    await cutOver(source, `${PG_CTL} stop`, KILLED, { KILL_AT: "stopReplica" });
    const atFlag = `--at ${await source.run(PRINT_CHECKPOINT_LSN)}`;
    for (const step of ["takeOverData", "requireSourceDown", "start"]) {
      await source.adopt(`--cut-over ${atFlag}`, KILLED, { KILL_AT: step });
    }

    assertMatch(await source.adopt("--undo", 1), ADOPT.noRollback);
    assertMatch(await source.adopt("--finish", 1), /--at LSN/);
    await source.adopt(`--finish ${atFlag}`, KILLED, { KILL_AT: "cleanUp" });
    await source.adopt(`--finish ${atFlag}`);

    await source.assertNothingLost(ledger, `${source.network}.1`);
    await source.run("grep -rlF s3cret node*", 1);
  });
});

/**
 * Tests `pgraft adopt --from`, which migrates a server on another host: the source. The new nodes stream from it until
 * `--cut-over` promotes one. `--finish` resumes an interrupted run, and `--undo` rolls it back. The steps of a test
 * share its servers, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 * A ledger is a set of clients that keep inserting rows, and remember which were acknowledged.
 *
 * `adoptKilledBefore()` runs `pgraft adopt`, and kills it just before the internal step with the given name.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type Ledger, startLedger } from "../../kits/postgres/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import {
  assertOnlyListedDiffer,
  KILLED,
  reportPause,
  SETTINGS_SQL,
  type SourceAddress,
  SourceServer,
} from "./source_server.ts";
import { ADOPT } from "../../wording/patterns/adopt.ts";

const PASSWORD = "s3cret:of-the-source";
/** The second rule of pg_hba.conf trusts the superuser, which is a blocker until `--accept hba.rule2` is given. */
const SET_UP = `cat >>postgresql.conf <<END
max_slot_wal_keep_size = 4GB
timezone = 'Europe/Berlin'
END
printf '%s\\n' 'local all all peer' 'host all postgres 127.0.0.0/8 trust' 'host all mover all scram-sha-256' \\
  'host replication mover all scram-sha-256' >pg_hba.conf`;
/** Prints the stopped source's final WAL position, which `--at` takes. */
const PRINT_CHECKPOINT_LSN = `pg_controldata pg/data | sed -n 's/^Latest checkpoint location: *//p'`;

const PG_CTL = "runuser -u postgres -- pg_ctl -D data -l server.log";

async function startSource(address: SourceAddress): Promise<SourceServer> {
  const source = await SourceServer.startRemote(address, SET_UP);
  await source.query(`create role mover login superuser password '${PASSWORD}'`);
  return source;
}

/** The flags that migrate the source to node 1. */
function migrationFlags({ network, host, port }: SourceServer, accept = "--accept hba.rule2"): string {
  const url = `postgresql://mover:${encodeURIComponent(PASSWORD)}@${host}:${port}`;
  return `--from '${url}' --address ${network}.1 ${accept} --yes`;
}

/** Starts a ledger that writes to whichever is writable: the source, or one of the three nodes. */
function startClients({ network, host, port }: SourceServer): Ledger {
  const hosts = [host, `${network}.1`, `${network}.2`, `${network}.3`];
  return startLedger({ hosts: hosts.map((host) => ({ host, port })), everyMs: 50 });
}

/**
 * A script that runs a cut-over, and plays the operator: when it is asked to shut down the source, it runs pg_ctl with
 * these arguments. The file `code` carries the cut-over's exit code out of the pipeline.
 */
function cutOverWith(pgCtlArguments: string): string {
  return `(pgraft adopt --dir "$ROOT/node1" --cut-over 2>&1 && echo 0 >code || echo $? >code) | while read -r line; do
  echo "$line"
  case $line in *"Now disable"*) (cd pg; ${PG_CTL} ${pgCtlArguments}) </dev/null ;; esac
done
exit $(cat code)`;
}

/** Identifies one file in each node's data directory. A second clone would replace it. */
function readInodes(source: SourceServer): Promise<string> {
  return source.run("stat -c '%i %w' node*/data/pg/base/1/PG_VERSION");
}

async function assertPasswordInNoFile(source: SourceServer): Promise<void> {
  // grep fails if it finds nothing. The start of the password is the same in a URL, where its colon is encoded.
  await source.runFailing("grep -rlF s3cret node*");
}

Deno.test("the migration of a server to three nodes under write load", async (t) => {
  const step = orderedSteps(t);
  await using source = await startSource({ network: "127.59.3", port: 25903 });
  const { network, host, port } = source;
  const firstHost = `${network}.1`;
  await source.run(`pgbench -iq -s ${Deno.env.get("TEST_SCALE") ?? 1} -h ${host} -p ${port} -U postgres postgres`);
  await using ledger = startClients(source);
  const settingsBefore = await source.query(SETTINGS_SQL);
  const plan = await source.adopt(`${migrationFlags(source)} --standbys ${network}.2,${network}.3`);
  const inodesBefore = await readInodes(source);

  await step("shows the nodes' lag in --status", async () => {
    assertMatch(await source.adopt("--status"), /node1 is streaming, .* behind[^]*node3 is streaming/);
  });

  await step("cuts over after a clean shutdown of the source, without losing a row", async () => {
    const firstRow = ledger.rows().length;

    const output = await source.run(cutOverWith("stop"));

    assertMatch(output, ADOPT.alreadyManaged);
    await source.assertNothingLost(ledger, firstHost);
    reportPause(ledger, firstRow);
  });

  await step("changes only the settings that it has listed", async () => {
    assertOnlyListedDiffer(settingsBefore, await source.query(SETTINGS_SQL, firstHost), plan);
  });

  await step("clones no node a second time", async () => {
    assertEquals(await readInodes(source), inodesBefore);
  });

  await step("stores the source's password in no file", () => assertPasswordInNoFile(source));

  await step("gives a cluster that survives the loss of node 1", async () => {
    source.kill("node1");

    await source.assertNothingLost(ledger, `${network}.2`);
  });

  await step("gives a cluster that is restored from a backup with the source's settings", async () => {
    const survivingNode = 2;

    const restoredHost = await source.backUpAndRestore(survivingNode, ledger);

    // SET_UP has given the source this time zone.
    assertEquals(await source.query("show timezone", restoredHost), "Europe/Berlin");
  });
});

/** Runs `--finish`, and checks that node 1 streams again while the source has every row. */
async function assertResumes(source: SourceServer, ledger: Ledger): Promise<void> {
  assertMatch(await source.adopt("--finish"), ADOPT.allStreaming);
  await source.assertNothingLost(ledger);
}

/** Returns the output of a dry run while the source needs a missing library, and has an unlogged table. */
async function dryRunWithBlockers(source: SourceServer): Promise<string> {
  await source.query(
    `create extension citext; update pg_proc set probin = '$libdir/missing' where proname = 'citext_eq'`,
  );
  await source.query("create unlogged table cache ()");
  const acceptNothing = "";
  const output = await source.adoptFailing(`${migrationFlags(source, acceptNothing)} --dry-run`);
  await source.query("drop extension citext; drop table cache");
  return output;
}

async function killNodeAndDropItsSlot(source: SourceServer): Promise<void> {
  source.kill("node1");
  const dropSlots = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
  await until(() => source.query(dropSlots), { what: "the slot is dropped" });
  // PostgreSQL does not start while the killed postmaster is a zombie.
  await until(() => source.run("test ! -e /proc/$(head -1 node1/data/pg/postmaster.pid)"), {
    what: "the postmaster is reaped",
  });
}

/** Starts a migration, and kills its cut-over before each step in turn. Returns the source's final WAL position. */
async function interruptCutOver(source: SourceServer): Promise<string> {
  await source.adopt(migrationFlags(source));
  // As with adoptKilledBefore(), KILL_AT names the step before which the command is killed.
  await source.run(cutOverWith("stop"), KILLED, { KILL_AT: "stopReplica" });
  const lsn = await source.run(PRINT_CHECKPOINT_LSN);
  for (const killedAt of ["takeOverData", "requireSourceDown", "start"]) {
    await source.adoptKilledBefore(killedAt, `--cut-over --at ${lsn}`);
  }
  return lsn;
}

Deno.test("a migration that goes wrong", async (t) => {
  const step = orderedSteps(t);
  await using source = await startSource({ network: "127.59.4", port: 25904 });
  await using ledger = startClients(source);

  const dryRun = await step("lists all blockers at once in its dry run", async () => {
    const output = await dryRunWithBlockers(source);

    // The source needs a missing library, has an unlogged table, and trusts the superuser in its second hba rule.
    assertMatch(output, /library \$libdir\/missing/);
    assertMatch(output, /--accept unlogged_tables/);
    assertMatch(output, /--accept hba.rule2/);
    return output;
  });

  await step("does not print the password in its dry run", () => assertNotMatch(dryRun, /s3cret/));

  await step("can be resumed after it was killed", async () => {
    await source.adoptKilledBefore("startReplica", migrationFlags(source));

    await assertResumes(source, ledger);
  });

  await step("promotes nothing if the source crashes in the cut-over", async () => {
    const output = await source.runFailing(cutOverWith("stop -m immediate"));

    assertMatch(output, /Could not confirm a clean shutdown[^]*The new cluster has not started/);
  });

  await step("promotes nothing even if it is given the crashed source's last checkpoint", async () => {
    // The guide's command is pgraft adopt --cut-over --at 0/5000028.
    const flags = docBlock("docs/start/migrate.md#at", {
      "pgraft adopt": "",
      "0/5000028": `$(${PRINT_CHECKPOINT_LSN})`,
    });

    const output = await source.adoptFailing(flags);

    assertMatch(output, ADOPT.notPromoted);
  });

  await step("can be resumed once the crashed source is back", async () => {
    await source.control("start");

    await assertResumes(source, ledger);
  });

  await step("promotes nothing if the source restarts in the cut-over", async () => {
    const output = await source.runFailing(cutOverWith("restart"));

    assertMatch(output, ADOPT.notPromoted);
  });

  await step("can be resumed after that restart", () => assertResumes(source, ledger));

  await step("refuses the cut-over if the source was stopped beforehand", async () => {
    await source.control("stop");

    const output = await source.adoptFailing("--cut-over");

    assertMatch(output, /Nothing was changed/);
  });

  await step("refuses to delete the node's data while the source is stopped", async () => {
    const output = await source.adoptFailing("--undo");

    assertMatch(output, ADOPT.possiblyOnlyCopy);
    await source.run("test -f node1/data/pg/PG_VERSION");
  });

  await step("reports missing WAL if its slot was dropped", async () => {
    await source.control("start");
    await killNodeAndDropItsSlot(source);

    const output = await source.adoptFailing("--finish");

    assertMatch(output, /has already removed WAL/);
  });

  await step("can be rolled back without its slot", () => source.adopt("--undo"));

  await step("leaves no trace if it is rolled back while the node streams", async () => {
    await source.adopt(migrationFlags(source));

    await source.adopt("--undo");

    assertEquals(await source.query("table pg_replication_slots"), "");
    assertEquals(await source.run("find node1 -type f"), "");
    await source.assertNothingLost(ledger);
  });

  const finalLsn = await step("cannot be rolled back after a cut-over that was killed late", async () => {
    const lsn = await interruptCutOver(source);

    assertMatch(await source.adoptFailing("--undo"), ADOPT.noRollback);
    return lsn;
  });

  await step("needs the source's final position to finish that cut-over", async () => {
    assertMatch(await source.adoptFailing("--finish"), /--at LSN/);
  });

  await step("is finished with that position, even if it is killed once more", async () => {
    await source.adoptKilledBefore("cleanUp", `--finish --at ${finalLsn}`);
    await source.adopt(`--finish --at ${finalLsn}`);

    await source.assertNothingLost(ledger, `${source.network}.1`);
  });

  await step("leaves the source's password in no file", () => assertPasswordInNoFile(source));
});

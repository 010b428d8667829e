/**
 * Follows the backup guide from the first setup to the loss of the cluster, for any installation method.
 *
 * `docBlock("page#name", replacements)` returns a shell block of the documentation, with some words replaced. The steps
 * run in order on one cluster, whose application has the table `ledger` with the rows 1 to 5, and later 6.
 *
 * @module
 */
import { assertEquals, assertGreater, assertMatch } from "@std/assert";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { saveDocOutput } from "../../kits/doc_output.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS } from "../../kits/postgres/backup_kit.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Scripts use the guide's paths and names. An installation either has those, or substitutes its own. */
export interface GuideSetup {
  /** Runs a script on a database node. The user `app` owns the database `shop`, and needs no password. */
  onNode(script: string): Promise<string>;
  /** Runs a script as PostgreSQL's user on an empty machine that has the repository and `/media/safe`. */
  onEmptyMachine(script: string): Promise<string>;
  /** The server of the bucket `backups`. Its credentials are in `/media/safe/s3-credentials`. */
  readonly s3: { readonly endpoint: string; readonly region: string };
  /** Flags for a node that is set up on the empty machine. */
  readonly nodeFlags: string;
  /** Removes all members, with their data and their configuration. */
  destroy(): Promise<void>;
  /** Restores and starts the cluster, with the guide's command unless the installation has its own method. */
  restoreCluster(restoreCommand: string): Promise<void>;
}

const DIRECTORY = "/mnt/backups/shop";
const BUCKET_TO_DIRECTORY = { "s3://backups/shop": DIRECTORY };
const LEDGER_SUM = "select sum(n) from ledger";
const SUM_OF_FIVE_ROWS = "15";
const SUM_OF_SIX_ROWS = "21";
const ORDER_COUNT = "7";

function eventually(what: string, probe: () => Promise<unknown>): Promise<unknown> {
  return until(probe, { what, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 2000 });
}

function queryAsApp(site: GuideSetup, ...statements: string[]): Promise<string> {
  const commands = statements.map((sql) => `-c "${sql}"`).join(" ");
  return site.onNode(`psql -h db1 -p 7432 -U app shop -XAtq -v ON_ERROR_STOP=1 ${commands}`);
}

/** Waits until the present is restorable and no problem is reported. Returns that time. */
async function untilHealthy(site: GuideSetup): Promise<string> {
  const nowMs = Date.now();
  await eventually("the archive has the present", async () => {
    const { archive, health, jobs }: BackupsJson = JSON.parse(await site.onNode("pgraft ctl backup list --json"));
    assertEquals(health?.problems, []);
    assertEquals(jobs.at(-1)?.state, "done");
    assertGreater(archive?.archived_at_ms ?? 0, nowMs);
  });
  return new Date(nowMs).toISOString();
}

async function runBucketSteps(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  const { endpoint, region } = site.s3;

  await step(t, "backups go to a bucket", async () => {
    // The test restore of each new archive would only take time.
    const regionAndFlags = `${region} --s3-endpoint ${endpoint} --test-interval 0`;

    await site.onNode(docBlock("docs/operate/backups.md#setup-s3", { "eu-west-1": regionAndFlags }));

    await untilHealthy(site);
  });

  await step(t, "another machine lists the bucket's backups with a copy of the key", async () => {
    await site.onNode(docBlock("docs/operate/backups.md#confirm"));

    const listing = await site.onEmptyMachine(
      `export PGRAFT_BACKUP_S3_ENDPOINT=${endpoint} PGRAFT_BACKUP_S3_REGION=${region}
    export PGRAFT_BACKUP_S3_CREDENTIALS_FILE=/media/safe/s3-credentials
    ${docBlock("docs/operate/backups.md#archive-list")}`,
    );

    assertMatch(listing, BACKUP.fullListed);
  });

  await step(t, "backups are turned off", async () => {
    await site.onNode(docBlock("docs/operate/backups.md#off", { "backup off": "backup off --yes" }));

    await eventually("backups are off", async () => {
      assertMatch(await site.onNode("pgraft ctl backup list"), BACKUP.none);
    });
  });
}

async function runDirectorySteps(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  await step(t, "backups go to a directory", async () => {
    await site.onNode(docBlock("docs/operate/backups.md#setup"));

    await untilHealthy(site);
  });

  await step(t, "backups continue after a rotation of the key", async () => {
    await site.onNode(docBlock("docs/runbooks/rotate-credentials.md#rotate", { rotate: "rotate --yes" }));

    await untilHealthy(site);
  });

  await site.onNode(docBlock("docs/operate/backups.md#confirm"));
  await site.onNode(docBlock("docs/operate/backups.md#keep"));

  await step(t, "the settings show the retention of the setup", async () => {
    const settings = await site.onNode(docBlock("docs/operate/backups.md#settings"));

    assertMatch(settings, BACKUP.retentionFromCluster);
  });

  await step(t, "the list shows the confirmed key and the kept backup", async () => {
    const listing = await site.onNode(docBlock("docs/operate/backups.md#list"));

    assertMatch(listing, /^Restorable to [^]*is confirmed[^]*end-of-year +kept/);
  });
}

/** Drops the table `orders`, waits until that is archived, and returns a time just before the drop. */
async function dropOrders(site: GuideSetup): Promise<string> {
  const beforeDrop = await untilHealthy(site);
  await queryAsApp(site, "drop table orders");
  await untilHealthy(site);
  return beforeDrop;
}

/** Starts a command that opens a read-only copy of the past, waits until it is open, and copies `orders` back. */
async function copyOrdersBack(site: GuideSetup, restoreCommand: string): Promise<void> {
  await site.onNode(`said=$(mktemp)
      ${restoreCommand.trim()} >$said 2>&1 &
      trap 'kill $! || true; wait; cat $said; rm $said' EXIT
      until grep -q 'is accepting read-only connections' $said; do kill -0 $!; sleep 0.2; done
      ${docBlock("docs/runbooks/point-in-time-recovery.md#copy-back")}`);
}

async function runDroppedTableSteps(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  await queryAsApp(site, `create table orders as select generate_series(1, ${ORDER_COUNT}) as id`);

  await step(t, "a dropped table is recovered by its name", async () => {
    await dropOrders(site);

    await copyOrdersBack(site, docBlock("docs/runbooks/point-in-time-recovery.md#rescue-table"));

    assertEquals(await queryAsApp(site, "select count(*) from orders"), ORDER_COUNT);
  });

  await step(t, "a dropped table is recovered by a time", async () => {
    const beforeDrop = await dropOrders(site);

    await copyOrdersBack(site, docBlock("docs/runbooks/point-in-time-recovery.md#rescue", { "14:05:30": beforeDrop }));

    assertEquals(await queryAsApp(site, "select count(*) from orders"), ORDER_COUNT);
  });
}

/** Runs a script on the empty machine, with the repository and the key in its environment. */
function runWithArchive(site: GuideSetup, script: string): Promise<string> {
  return site.onEmptyMachine(
    `export PGRAFT_BACKUP_REPOSITORY=${DIRECTORY} PGRAFT_BACKUP_KEY_FILE=/media/safe/backup_keys\n${script}`,
  );
}

/** Runs a script that starts PostgreSQL on /srv/copy, and returns the ledger's sum there once recovery has ended. */
async function ledgerSumAfter(site: GuideSetup, script: string): Promise<string> {
  const output = await runWithArchive(
    site,
    `trap 'pg_ctl -D /srv/copy stop -m immediate; rm -r /srv/copy' EXIT
      ${script}
      until psql -U postgres shop -XAtqc "create table probe (); select 'ledger', (${LEDGER_SUM})"; do
        pg_ctl -D /srv/copy status; sleep 0.2
      done`,
  );
  return /^ledger\|(\d+)$/m.exec(output)?.[1] ?? output;
}

async function runStockPostgresSteps(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  const beforeSixthRow = await untilHealthy(site);
  const segmentOfDrop = await queryAsApp(
    site,
    "insert into ledger values (6)",
    "drop table orders",
    "select pg_walfile_name(pg_current_wal_lsn())",
  );
  await untilHealthy(site);

  await step(t, "stock PostgreSQL recovers an export to a time", async () => {
    const script = docBlock("docs/operate/backups.md#archive-export", { "14:05:30": beforeSixthRow });

    assertEquals(await ledgerSumAfter(site, script), SUM_OF_FIVE_ROWS);
  });

  await step(t, "stock PostgreSQL recovers every row with a restore_command", async () => {
    const script = docBlock("docs/operate/backups.md#archive-recover");

    assertEquals(await ledgerSumAfter(site, script), SUM_OF_SIX_ROWS);
  });

  await step(t, "pg_waldump finds the commit that dropped a table", async () => {
    const script = docBlock("docs/operate/backups.md#archive-waldump", { "000000020000000000000003": segmentOfDrop });

    assertMatch(await runWithArchive(site, script), /COMMIT .* rels: /);
  });
}

async function runTotalLossSteps(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  await site.destroy();

  await step(t, "a restore without the key warns that it cannot detect forgeries", async () => {
    const command = docBlock("docs/runbooks/point-in-time-recovery.md#unverified", BUCKET_TO_DIRECTORY).trim();

    const output = await site.onEmptyMachine(`${command} ${site.nodeFlags}`);

    assertMatch(output, /forged objects are not detected[^]*--join/);
  });

  await step(t, "the destroyed cluster is restored with the application's data", async () => {
    await site.restoreCluster(docBlock("docs/runbooks/point-in-time-recovery.md#restore", BUCKET_TO_DIRECTORY).trim());
    await eventually("the application logs in", () => queryAsApp(site, "select"));

    assertEquals(await queryAsApp(site, LEDGER_SUM), SUM_OF_SIX_ROWS);
    assertEquals(await site.onNode("pgraft ctl kv get greeting"), "hello");
  });
}

/** Saves each script's output for the documentation. The site's shell cannot, as it gets the script rewritten. */
function savingOutput(site: GuideSetup): GuideSetup {
  const saving = (where: "onNode" | "onEmptyMachine") => async (script: string): Promise<string> => {
    const output = await site[where](script);
    await saveDocOutput([script], 0, output);
    return output;
  };
  return { ...site, onNode: saving("onNode"), onEmptyMachine: saving("onEmptyMachine") };
}

/** Starts with a cluster that has no backup repository, and leaves a restored one. */
export async function followBackupGuide(t: Deno.TestContext, setup: GuideSetup): Promise<void> {
  const createLedger = "create table if not exists ledger as select generate_series(1, 5) as n";
  await eventually("the application writes", () => queryAsApp(setup, createLedger));
  await setup.onNode("pgraft ctl kv put greeting hello");

  const site = savingOutput(setup);
  await runBucketSteps(t, site);
  await runDirectorySteps(t, site);
  await runDroppedTableSteps(t, site);
  await runStockPostgresSteps(t, site);
  await runTotalLossSteps(t, site);
}

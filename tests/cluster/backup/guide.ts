/**
 * Follows the backup guide from the first setup to the loss of the cluster, for any installation method.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { saveDocOutput } from "../../kits/doc_output.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS } from "../../kits/postgres/backup_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Scripts use the guide's paths and names. An installation either has those, or substitutes its own. */
export interface GuideSetup {
  /** Runs a script on a database node. The user `app` owns the database `shop`, and needs no password. */
  onMember(script: string): Promise<string>;
  /** Runs a script as PostgreSQL's user on an empty machine that has the repository and `/media/safe`. */
  elsewhere(script: string): Promise<string>;
  /** The server of the bucket `backups`. Its credentials are in `/media/safe/s3-credentials`. */
  readonly s3: { readonly endpoint: string; readonly region: string };
  /** Flags for a node that is set up elsewhere. */
  readonly nodeFlags: string;
  /** Removes all members, with their data and their configuration. */
  destroy(): Promise<void>;
  /** Restores and starts the cluster, with the guide's command unless the installation has its own method. */
  comeBack(line: string): Promise<void>;
}

const DIRECTORY = "/mnt/backups/shop";
const IN_DIRECTORY = { "s3://backups/shop": DIRECTORY };
const LEDGER = "select sum(n) from ledger";

function eventually(what: string, probe: () => Promise<unknown>): Promise<unknown> {
  return until(probe, { what, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 2000 });
}

function asApp(site: GuideSetup, ...statements: string[]): Promise<string> {
  const commands = statements.map((sql) => `-c "${sql}"`).join(" ");
  return site.onMember(`psql -h db1 -p 7432 -U app shop -XAtq -v ON_ERROR_STOP=1 ${commands}`);
}

/** Waits until the present is restorable and no problem is reported. Returns that time. */
async function untilHealthy(site: GuideSetup): Promise<string> {
  const nowMs = Date.now();
  await eventually("the archive has the present", async () => {
    const { archive, health, jobs }: BackupsJson = JSON.parse(await site.onMember("pgraft ctl backup list --json"));
    assertEquals([health?.problems, jobs.at(-1)?.state], [[], "done"]);
    return (archive?.archived_at_ms ?? 0) > nowMs || null;
  });
  return new Date(nowMs).toISOString();
}

async function usesABucket(site: GuideSetup): Promise<void> {
  const { endpoint, region } = site.s3;
  // The test restore of each new archive would only take time.
  const regionAndFlags = `${region} --s3-endpoint ${endpoint} --test-interval 0`;
  await site.onMember(docBlock("docs/operate/backups.md#setup-s3", { "eu-west-1": regionAndFlags }));
  await untilHealthy(site);
  await site.onMember(docBlock("docs/operate/backups.md#confirm"));

  const listed = await site.elsewhere(
    `export PGRAFT_BACKUP_S3_ENDPOINT=${endpoint} PGRAFT_BACKUP_S3_REGION=${region}
    export PGRAFT_BACKUP_S3_CREDENTIALS_FILE=/media/safe/s3-credentials
    ${docBlock("docs/operate/backups.md#archive-list")}`,
  );
  assertMatch(listed, BACKUP.fullListed);

  await site.onMember(docBlock("docs/operate/backups.md#off", { "backup off": "backup off --yes" }));
  await eventually(
    "backups are off",
    async () => assertMatch(await site.onMember("pgraft ctl backup list"), BACKUP.none),
  );
}

async function usesADirectory(site: GuideSetup): Promise<void> {
  await site.onMember(docBlock("docs/operate/backups.md#setup"));
  await untilHealthy(site);

  await site.onMember(docBlock("docs/runbooks/rotate-credentials.md#rotate", { rotate: "rotate --yes" }));
  await untilHealthy(site);
  await site.onMember(docBlock("docs/operate/backups.md#confirm"));
  await site.onMember(docBlock("docs/operate/backups.md#keep"));

  assertMatch(
    await site.onMember(docBlock("docs/operate/backups.md#settings")),
    BACKUP.retentionFromCluster,
  );
  assertMatch(
    await site.onMember(docBlock("docs/operate/backups.md#list")),
    /^Restorable to [^]*is confirmed[^]*end-of-year +kept/,
  );
}

async function rescuesATable(site: GuideSetup): Promise<void> {
  await asApp(site, "create table orders as select generate_series(1, 7) as id");
  for (
    const block of [
      () => docBlock("docs/runbooks/point-in-time-recovery.md#rescue-table"),
      (time: string) => docBlock("docs/runbooks/point-in-time-recovery.md#rescue", { "14:05:30": time }),
    ]
  ) {
    const before = await untilHealthy(site);

    await asApp(site, "drop table orders");
    await untilHealthy(site);

    await site.onMember(`said=$(mktemp)
      ${block(before).trim()} >$said 2>&1 &
      trap 'kill $! || true; wait; cat $said; rm $said' EXIT
      until grep -q 'is accepting read-only connections' $said; do kill -0 $!; sleep 0.2; done
      ${docBlock("docs/runbooks/point-in-time-recovery.md#copy-back")}`);
    assertEquals(await asApp(site, "select count(*) from orders"), "7");
  }
}

async function exportsToStockPostgres(site: GuideSetup): Promise<void> {
  const before = await untilHealthy(site);
  const segment = await asApp(
    site,
    "insert into ledger values (6)",
    "drop table orders",
    "select pg_walfile_name(pg_current_wal_lsn())",
  );
  await untilHealthy(site);

  const withArchive = (script: string): Promise<string> =>
    site.elsewhere(
      `export PGRAFT_BACKUP_REPOSITORY=${DIRECTORY} PGRAFT_BACKUP_KEY_FILE=/media/safe/backup_keys\n${script}`,
    );
  const ledgerAfter = (script: string): Promise<string> =>
    withArchive(`trap 'pg_ctl -D /srv/copy stop -m immediate; rm -r /srv/copy' EXIT
      ${script}
      until psql -U postgres shop -XAtqc "create table probe (); select 'ledger', (${LEDGER})"; do
        pg_ctl -D /srv/copy status; sleep 0.2
      done`);

  // The ledger summed to 15 before the insert, and to 21 after it.
  assertMatch(
    await ledgerAfter(docBlock("docs/operate/backups.md#archive-export", { "14:05:30": before })),
    /^ledger\|15$/m,
  );
  assertMatch(await ledgerAfter(docBlock("docs/operate/backups.md#archive-recover")), /^ledger\|21$/m);

  const dump = docBlock("docs/operate/backups.md#archive-waldump", { "000000020000000000000003": segment });
  assertMatch(await withArchive(dump), /COMMIT .* rels: /);
}

async function restoresAfterTotalLoss(site: GuideSetup): Promise<void> {
  await site.destroy();

  const unverified = docBlock("docs/runbooks/point-in-time-recovery.md#unverified", IN_DIRECTORY).trim();
  assertMatch(await site.elsewhere(`${unverified} ${site.nodeFlags}`), /forged objects are not detected[^]*--join/);

  await site.comeBack(docBlock("docs/runbooks/point-in-time-recovery.md#restore", IN_DIRECTORY).trim());
  await eventually("the application logs in", () => asApp(site, "select"));

  assertEquals(await asApp(site, LEDGER), "21");
  assertEquals(await site.onMember("pgraft ctl kv get greeting"), "hello");
}

/** A site rewrites the paths in a script, after which its shell no longer recognizes the block. */
function savingOutput(site: GuideSetup): GuideSetup {
  const saving = (where: "onMember" | "elsewhere") => async (script: string): Promise<string> => {
    const output = await site[where](script);
    await saveDocOutput([script], 0, output);
    return output;
  };
  return { ...site, onMember: saving("onMember"), elsewhere: saving("elsewhere") };
}

/** Starts with a cluster that has no backup repository, and leaves a restored one. */
export async function followBackupGuide(t: Deno.TestContext, site: GuideSetup): Promise<void> {
  await eventually(
    "the application writes",
    () => asApp(site, "create table if not exists ledger as select generate_series(1, 5) as n"),
  );
  await site.onMember("pgraft ctl kv put greeting hello");

  for (
    const [name, step] of [
      ["backups go to a bucket, and are turned off", usesABucket],
      ["backups go to a directory, with a new key", usesADirectory],
      ["a dropped table is recovered, by its name and by a time", rescuesATable],
      ["stock PostgreSQL recovers the data from the archive", exportsToStockPostgres],
      ["the destroyed cluster is restored with the application's data", restoresAfterTotalLoss],
    ] as const
  ) {
    if (!await t.step(name, () => step(savingOutput(site)))) throw new Error(`Not tried: what follows "${name}"`);
  }
}

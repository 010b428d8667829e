/**
 * Steps that `backup_test.ts` and `versions_test.ts` share. A ledger is a set of clients that insert numbered rows, and
 * remember which were acknowledged.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  assertHasRows,
  finishSegments,
  onPrimary,
  runBackupCtl,
  untilBackups,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { type LedgerRow, type PgCluster, type PgClusterOptions, startLedger } from "../../kits/postgres/mod.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

/** A query whose result fingerprints the tables that {@linkcode makesIncrementalBackup} changes. */
export const CONTENT_QUERY = "select md5(string_agg(t::text, '' order by id)) " +
  "|| (select count(*) from shrunk) || (select count(*) from added) from big as t";

const ROWS_AROUND_FAILOVER = 20;

/**
 * Changes, shortens, drops and adds tables between a full and an incremental backup, and asserts that the latter is
 * much smaller. Returns the tables' fingerprint.
 */
export async function makesIncrementalBackup(cluster: PgCluster): Promise<string> {
  await onPrimary(
    cluster,
    `create table big with (autovacuum_enabled = off) as
       select id, md5(id::text) as text from generate_series(1, 100000) as id`,
    "create table shrunk as select generate_series(1, 50000) as id",
    "create table dropped as select 1",
    // Otherwise the first read would change every page.
    "vacuum freeze big",
  );
  await runBackupCtl(cluster, "create whole --full");

  await onPrimary(
    cluster,
    "update big set text = 'changed' where id % 20000 = 0",
    "delete from shrunk where id > 100",
    "drop table dropped",
    "create table added as select 1",
    "vacuum shrunk",
  );
  await runBackupCtl(cluster, "create changes");

  const { backups } = await untilRestorable(cluster);
  const full = present(backups.at(-2), "the full backup");
  const incremental = present(backups.at(-1), "the incremental backup");
  assertEquals(full.parent, null);
  assertEquals(incremental.parent, full.id);
  assert(incremental.stored_bytes < full.stored_bytes / 4, JSON.stringify(backups));
  return await onPrimary(cluster, CONTENT_QUERY);
}

/**
 * Fails over under writes while the repository is blocked, unblocks it, and then kills all nodes.
 * Returns the ledger's rows from before the time that the cluster reported as restorable.
 */
export async function losesTheSite(
  cluster: PgCluster,
  setBlocked: (isBlocked: boolean) => Promise<void> | void,
): Promise<readonly LedgerRow[]> {
  await untilRestorable(cluster);
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
  await ledger.untilAcknowledged(ROWS_AROUND_FAILOVER);

  await setBlocked(true);
  await untilBackups(
    cluster,
    "the blocked repository is reported",
    ({ health }) => health?.problems.join().includes(ARCHIVE.failing),
  );

  await finishSegments(cluster, 2);
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  await cluster.untilWritable(epoch);
  await ledger.untilAcknowledged(ROWS_AROUND_FAILOVER);

  await setBlocked(false);
  const archivedRows = [...ledger.rows()];
  const { gaps } = present((await untilRestorable(cluster)).archive, "an archive");
  assertEquals(gaps, []);

  await Promise.all(cluster.nodes.filter((node) => node !== primary).map((node) => node.kill()));
  return archivedRows;
}

/** Restores one node from the archive alone, and asserts that it has the rows and the fingerprint. */
export function restoresAlone(options: PgClusterOptions, rows: readonly LedgerRow[], content: string): Promise<void> {
  return withRestoredCluster({ ...options, size: 1 }, "pgraft restore --to latest", async (cluster) => {
    await assertHasRows(cluster, rows);
    assertEquals(await onPrimary(cluster, CONTENT_QUERY), content);
  });
}

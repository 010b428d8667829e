/**
 * Tests that pgraft notices lost and corrupted objects in the backup repository, and repairs or reports them.
 * `untilRestorable()` waits until the archive covers the present, and returns the output of `backup list`.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  flagsOfNode,
  listWalKeys,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const corruptionInHealthMessage = (nodeId: number, path: string): RegExp =>
  new RegExp(`Needs attention.*node${nodeId}: .*${path}`, "s");

const FAST_AUDITS = { "backup-audit-interval": "2s", "backup-test-interval": "0" };
/** The number of archiver rounds that must pass without an upload. */
const IDLE_ROUNDS = 5;

/** Returns the directory of the cluster's current archive. */
async function archiveOf(cluster: PgCluster, repository: TestRepository): Promise<string> {
  return join(repository.path, present((await untilRestorable(cluster)).archive, "an archive").id);
}

async function uploadsNothingWhileIdle(cluster: PgCluster): Promise<void> {
  const timesByLsn = new Map<string, Set<number | null>>();
  await untilBackups(cluster, "the archived time advances while the archived LSN does not", ({ archive }) => {
    const times = timesByLsn.get(archive?.lsn ?? "") ?? new Set();
    timesByLsn.set(archive?.lsn ?? "", times.add(archive?.archived_at_ms ?? null));
    return times.size > IDLE_ROUNDS;
  });

  const before = (await untilRestorable(cluster)).archive?.lsn;
  // Such a commit has no record but its own and a message, like a probe.
  await onPrimary(cluster, "select pg_logical_emit_message(true, 'tenant', '')");
  assert((await untilRestorable(cluster)).archive?.lsn !== before);
}

async function reuploadsLostObjects(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const root = await archiveOf(cluster, repository);
  await finishSegments(cluster, 1);
  await untilRestorable(cluster);

  const newestIn = async (folder: string): Promise<string> =>
    join(folder, present((await listNames(folder)).sort().at(-1), "an object"));
  const files = await Promise.all(
    [join(repository.path, "archives"), join(root, "catalog"), join(root, "history"), join(root, "wal-index")].map(
      newestIn,
    ),
  );
  const wal = present((await listWalKeys(root)).at(-2), "a WAL object");

  for (const file of [...files, join(root, wal)]) await Deno.remove(file);

  await until(
    async () =>
      (await Promise.all(files.map(pathExists))).every(Boolean) &&
        // A WAL object that is uploaded again gets this prefix.
        (await listWalKeys(root)).some((key) => key.startsWith("wal/00000000-")) || null,
    { what: "all objects are uploaded again", timeoutMs: BACKUP_WAIT_MS },
  );

  await runBackupCtl(cluster, "verify");
}

async function keepsABackup(cluster: PgCluster): Promise<void> {
  await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backups.md#keep"));
  assertMatch(await runCtl(cluster, "backup list"), BACKUP.listedAsKept);

  await runCtl(cluster, "backup keep end-of-year --off");
  assertEquals((await untilRestorable(cluster)).backups.at(-1)?.is_kept, false);
}

async function takesFullBackupAfterLostPart(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const [first] = (await untilRestorable(cluster)).backups;
  // The parts of a base backup are numbered from 00000000.
  await Deno.remove(join(await archiveOf(cluster, repository), `base/${first?.id}/00000000`));

  const { backups, warnings } = await untilBackups(cluster, "a new backup is taken", (now) => now.backups.length === 2);
  assertMatch(backups[0]?.damage ?? "", /00000000 is missing/);
  assertEquals([backups[1]?.parent, backups[1]?.damage], [null, null]);
  assertMatch(warnings.join(), /Part of the recovery window cannot be restored/);

  await runCtl(cluster, `backup delete ${first?.id} --yes`);
  await untilBackups(cluster, "the warning clears", (now) => now.warnings.length === 0);
}

async function findsADamagedPart(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { id } = present((await untilRestorable(cluster)).backups.at(-1), "a backup");
  await Deno.writeTextFile(join(await archiveOf(cluster, repository), `base/${id}/00000001`), "rot");

  assertMatch((await tryCtl(cluster, "backup verify -t 240")).err, BACKUP.partDamagedOrForged);

  await untilBackups(
    cluster,
    "a full backup follows",
    ({ backups }) => backups.at(-1)?.id !== id && !backups.at(-1)?.parent,
  );

  await untilRestorable(cluster);
  await runCtl(cluster, `backup delete ${id} --yes`);
}

/** Returns the path of a new table's file, which no node will write again. */
async function createColdTable(cluster: PgCluster, name: string): Promise<string> {
  const path = await onPrimary(
    cluster,
    `create table ${name} with (autovacuum_enabled = off) as select generate_series(1, 5000) as id`,
    `vacuum freeze ${name}`,
    "checkpoint",
    `select pg_relation_filepath('${name}')`,
  );
  await onPrimary(cluster, `create table after_${name} ()`);
  for (const node of await cluster.standbys()) {
    await until(() => node.query(`table after_${name}`), { what: "the standby has replayed the checkpoint" });
    await node.queryLocally("checkpoint");
  }
  return path;
}

async function ignoresCorruptStandbys(cluster: PgCluster): Promise<void> {
  const path = await createColdTable(cluster, "cold");
  const { primary } = await cluster.settled();

  for (const { dataDir } of await cluster.standbys()) {
    // Zeros are a valid page, so no checksum would reveal this.
    const pageBytes = 8192;
    await Deno.writeFile(join(dataDir, path), (await Deno.readFile(join(dataDir, path))).fill(0, 0, pageBytes));
  }

  await runBackupCtl(cluster, "create");
  await runBackupCtl(cluster, "verify");

  const { jobs, health } = await untilRestorable(cluster);
  // The backup ran on the primary, and the test restore did not.
  assertEquals(jobs.slice(-2).map(({ node_id }) => node_id === primary.id), [true, false]);
  assertEquals(health?.problems, []);
  await withPreview(primary, "pgraft ctl backup restore --time latest", async (session) => {
    assertEquals((await session.query("select count(*) from cold")).rows, [["5000"]]);
  });

  await onPrimary(cluster, "drop table cold");
}

async function takesAFullBackupAfterASwitchover(cluster: PgCluster): Promise<void> {
  const { jobs } = await untilRestorable(cluster);

  await runCtl(cluster, "switchover --yes");
  const { primary } = await cluster.settled();

  for (let round = 0; round < IDLE_ROUNDS; round++) assertEquals((await untilRestorable(cluster)).jobs, jobs);

  await runBackupCtl(cluster, "create");
  await runBackupCtl(cluster, "create");
  const [first, second] = (await untilRestorable(cluster)).backups.slice(-2);
  assertEquals([first?.node_id, first?.parent, second?.parent], [primary.id, null, first?.id]);
}

async function marksABackupWithACorruptPage(cluster: PgCluster): Promise<void> {
  const path = await createColdTable(cluster, "rot");
  const { primary } = await cluster.settled();
  const file = join(primary.dataDir, path);
  // Overwrite four bytes of the first page, which invalidates its checksum.
  await Deno.writeFile(file, (await Deno.readFile(file)).fill(7, 8000, 8004));

  assertMatch(await runBackupCtl(cluster, "create"), /is complete, but contains a corrupt page/);
  assertMatch((await untilRestorable(cluster)).backups.at(-1)?.bad_page ?? "", new RegExp(path));
  assertMatch((await tryCtl(cluster, "health")).out, corruptionInHealthMessage(primary.id, path));

  // The new primary's file is intact.
  await runCtl(cluster, "switchover --yes");
  await runBackupCtl(cluster, "create");
  const { backups, health } = await untilRestorable(cluster);
  assertEquals([backups.at(-1)?.parent, backups.at(-1)?.bad_page, health?.problems], [null, null, []]);
}

Deno.test("the backup status reflects the contents of the repository", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...FAST_AUDITS } }, async (cluster) => {
    await untilRestorable(cluster);
    await t.step(
      "no WAL is uploaded while the only commits are pgraft's probes",
      () => uploadsNothingWhileIdle(cluster),
    );
    await t.step("lost metadata and recent WAL are uploaded again", () => reuploadsLostObjects(cluster, repository));
    await t.step(
      "a lost part is reported, and the next backup is full",
      () => takesFullBackupAfterLostPart(cluster, repository),
    );
    await t.step(
      "a test restore detects a corrupted part, and a full backup follows",
      () => findsADamagedPart(cluster, repository),
    );
    await t.step("a backup can be exempted from expiry", () => keepsABackup(cluster));
    await t.step("backups run on the primary, and restore tests on a standby", () => ignoresCorruptStandbys(cluster));
    await t.step(
      "a switchover triggers no backup, and the next one is full",
      () => takesAFullBackupAfterASwitchover(cluster),
    );
    await t.step("a corrupt page marks the backup and fails health", () => marksABackupWithACorruptPage(cluster));
  });
});

Deno.test("a restore fails at a corrupted WAL object only if it needs it, and --allow-short stops before it", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ flags, size: 1 }, async (cluster) => {
    await untilRestorable(cluster);
    await onPrimary(cluster, "create table notes as select 1 as id");
    const { archive } = await untilRestorable(cluster);
    const root = await archiveOf(cluster, repository);
    const before = await listWalKeys(root);

    // Corrupt every WAL object that was uploaded after the second row.
    await onPrimary(cluster, "insert into notes values (2)");
    await untilRestorable(cluster);
    for (const name of await listWalKeys(root)) {
      if (!before.includes(name)) await Deno.writeTextFile(join(root, name), "rot");
    }

    const node = cluster.node(1);
    const countRestoredRows = (recoveryTarget: string): Promise<string | undefined> =>
      withPreview(
        node,
        `pgraft restore --preview --to ${recoveryTarget}`,
        async (session) => (await session.query("select count(*) from notes")).rows[0]?.[0] ?? "",
      );

    assertEquals(await countRestoredRows(archive?.lsn ?? ""), "1");
    assertMatch(
      await runWithNodeFlags(flagsOfNode(node), "pgraft restore --preview --to latest", 1),
      /is corrupted.*--allow-short/,
    );
    assertEquals(await countRestoredRows("latest --allow-short"), "1");
  });
});

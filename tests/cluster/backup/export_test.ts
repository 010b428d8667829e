/**
 * Tests `pgraft archive`, which gets the data out of a repository without a running node.
 *
 * All steps read one archive, in which the table `far` gains a row at a time, in a tablespace:
 *
 * - row 1, then the full backup `whole`
 * - row 2, then the incremental backup `changes`
 * - row 3, then a crash that starts a new timeline
 * - row 4, then the time `afterRow4`
 * - row 5, and a DROP TABLE
 *
 * So a result such as "1234" shows how far a recovery went. The last three steps run on a corrupted archive.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { FormatReader } from "../../kits/pg/archive/format_reader.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  listWalKeys,
  onPrimary,
  runBackupCtl,
  type TestRepository,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { EXIT_FAILURE, NO_SCHEDULED_VERIFY } from "./support.ts";
import { installProgram, runWithoutNode } from "./without_node.ts";

const SEGMENT_BYTES = 2 ** 24;
const CONCATENATE_ROWS = "select string_agg(id::text, '' order by id) from far";

/** Writes the history that the opening comment describes. */
async function fillArchive(
  cluster: PgCluster,
  tablespaceDir: string,
): Promise<{ afterRow4: string; incrementalBackupId: string }> {
  await untilRestorable(cluster);
  await onPrimary(
    cluster,
    `create tablespace space location '${tablespaceDir}'`,
    "create table far tablespace space as select 1 as id",
    "create table doomed ()",
  );
  await runBackupCtl(cluster, "create whole --full");

  await onPrimary(cluster, "insert into far values (2)");
  await runBackupCtl(cluster, "create changes");

  await onPrimary(cluster, "insert into far values (3)");
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  primary.restart();
  await cluster.untilWritable(epoch);

  const nowInMs = "select ceil(extract(epoch from clock_timestamp()) * 1000)";
  const afterRow4Ms = Number(await onPrimary(cluster, "insert into far values (4)", nowInMs));
  // Row 5 must commit clearly after the recovery target.
  await until(() => Date.now() > afterRow4Ms + 1 || null, { what: "that millisecond has passed" });

  await onPrimary(cluster, "insert into far values (5)", "drop table doomed");
  const { backups } = await untilRestorable(cluster);
  return {
    afterRow4: new Date(afterRow4Ms).toISOString(),
    incrementalBackupId: present(backups.find(({ name }) => name === "changes"), "a backup").id,
  };
}

/**
 * Runs a script that starts PostgreSQL on the data directory `copy`. Returns the rows of `far` once recovery has ended,
 * or the server's log if it has failed. Then removes that directory.
 */
async function recoverWith(repository: TestRepository, script: string): Promise<string> {
  // CREATE TABLE fails until recovery has ended.
  const printRowsOrLog =
    `psql -XAtq -c "create table probe (); ${CONCATENATE_ROWS}" || pg_ctl -D copy status >/dev/null || cat copy.log`;
  try {
    await runWithoutNode(repository, script);
    return await until(async () => {
      const output = await runWithoutNode(repository, printRowsOrLog);
      const isRecovering = /^(psql|ERROR):/.test(output) && !output.includes("LOG:");
      return isRecovering ? null : output.trim();
    }, { what: "the copy takes writes", timeoutMs: BACKUP_WAIT_MS });
  } finally {
    await runWithoutNode(repository, "pg_ctl -D copy stop -m immediate || true; rm -rf copy copy.log moved");
  }
}

/** Returns the name of the segment in which a WAL object starts. The fields of its key are hexadecimal. */
function segmentNameOf(walKey: string): string {
  const [_wal, _claim, timeline = 0, _folderLsn, startLsn = 0] = walKey.split(/[-/]/).map((hex) => parseInt(hex, 16));
  return walSegmentName(timeline, segmentOf(startLsn, SEGMENT_BYTES), SEGMENT_BYTES);
}

/** Asserts that `copy` has the bytes that a second implementation of the archive format reads from a backup. */
async function assertExportMatchesFormat(repository: TestRepository, archive: string, backup: string): Promise<void> {
  const reader = new FormatReader(repository.path, await Deno.readTextFile(repository.keyFile));
  for (const [path, expectedBytes] of reader.files(archive, backup)) {
    // An export rewrites the configuration files.
    if (/^postgresql\..*conf$/.test(path)) continue;
    assert(expectedBytes.equals(await Deno.readFile(join(repository.root, "copy", path))), path);
  }
}

Deno.test("stock PostgreSQL recovers an archive with only the repository and the key", async (t) => {
  await using repository = await createTestRepository();
  const tablespaceDir = join(repository.root, "space");
  await Deno.mkdir(tablespaceDir);
  await installProgram(repository);
  const options = { size: 1, flags: { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY } };
  const history = await withPgCluster(options, (cluster) => fillArchive(cluster, tablespaceDir));

  const run = (script: string, exitCode = 0): Promise<string> => runWithoutNode(repository, script, exitCode);
  const [archive] = JSON.parse(await run("pgraft archive list --json")).archives;
  const lastWalKey = present((await listWalKeys(join(repository.path, archive.id))).at(-1), "the last WAL object");
  const moveTablespace = `-T ${tablespaceDir}=${repository.root}/moved`;
  const startPostgres = `pg_ctl -D copy -l copy.log -o "-h '' -k ${repository.root}" start`;
  const recoverExport = (flags: string): Promise<string> =>
    recoverWith(
      repository,
      `pgraft archive export copy ${moveTablespace} ${flags}; pg_verifybackup copy; ${startPostgres}`,
    );
  const recoverByWalGet = docBlock("docs/operate/backups.md#archive-recover", {
    "pg_ctl -D /srv/copy start": startPostgres,
    "export /srv/copy": `export copy ${moveTablespace}`,
    "/srv/copy": "copy",
  });

  await t.step("list shows the backups", async () => {
    const command = docBlock("docs/operate/backups.md#archive-list", {
      "s3://backups/shop": repository.path,
      "/media/safe/backup_keys": repository.keyFile,
    });

    assertMatch(await run(command), /Recovery window:[^]* full .* whole\n.* incr .* changes\n/);
  });

  await t.step("export refuses to write a backup's tablespace to its original location", async () => {
    assertMatch(await run("pgraft archive export copy", EXIT_FAILURE), /add --tablespace-mapping/);
  });

  await t.step("export refuses WAL that creates a tablespace in its original location", async () => {
    // The automatic first backup precedes CREATE TABLESPACE.
    const command = `pgraft archive export copy --from ${archive.backups[0].id} --to latest`;

    assertMatch(await run(command, EXIT_FAILURE), /creates a tablespace in/);
  });

  await t.step("export writes the newest backup by default", async () => {
    await run(`pgraft archive export copy ${moveTablespace}`);

    await assertExportMatchesFormat(repository, archive.id, history.incrementalBackupId);
    // The newest backup is `changes`, which has the rows 1 and 2.
    assertEquals(await recoverWith(repository, `pg_verifybackup copy; ${startPostgres}`), "12");
  });

  await t.step("export --from writes an older backup", async () => {
    assertEquals(await recoverExport("--from whole"), "1");
  });

  await t.step("export recovers to a time on a later timeline", async () => {
    const script = docBlock("docs/operate/backups.md#archive-export", {
      "pg_ctl -D /srv/copy start": startPostgres,
      "/srv/copy": "copy",
      "14:05:30": `${history.afterRow4} ${moveTablespace}`,
    });

    assertEquals(await recoverWith(repository, script), "1234");
  });

  await t.step("export --to latest recovers every row", async () => {
    assertEquals(await recoverExport("--to latest"), "12345");
  });

  await t.step("wal-get works as a restore_command", async () => {
    assertEquals(await recoverWith(repository, recoverByWalGet), "12345");
  });

  await t.step("wal-get lets pg_waldump find the commit that dropped a table", async () => {
    const script = docBlock("docs/operate/backups.md#archive-waldump", {
      "000000020000000000000003": segmentNameOf(lastWalKey),
    });

    assertMatch(await run(script), /COMMIT .* rels: /);
  });

  // The remaining steps find the last WAL object corrupted.
  await Deno.writeTextFile(join(repository.path, archive.id, lastWalKey), "rot");

  await t.step("export --to latest fails on a corrupted WAL object", async () => {
    const output = await run(`pgraft archive export copy ${moveTablespace} --to latest`, EXIT_FAILURE);

    assertMatch(output, /Nothing was exported.* is corrupted/);
  });

  await t.step("export --allow-short recovers at least the newest backup despite a corrupted WAL object", async () => {
    // The backup has the rows 1 and 2. How many follow depends on where the corrupted object begins.
    assertMatch(await recoverExport("--to latest --allow-short"), /^12/);
  });

  await t.step("wal-get fails a recovery on a corrupted WAL object, instead of ending it early", async () => {
    const serverLog = await recoverWith(repository, `${recoverByWalGet.trim()} || true`);

    assertMatch(serverLog, /is corrupted[^]*FATAL: +could not restore file/);
  });
});

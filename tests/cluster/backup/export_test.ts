/**
 * Tests `pgraft archive`, which gets the data out of a repository without a running node. The table `far` gains the
 * rows 1 to 5 over time, so a result such as "123" shows how far a recovery went.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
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
import { installProgram, runWithoutNode } from "./without_node.ts";

/** Points in the archive that the tests restore to. */
interface RecoveryTargets {
  /** The time at which the table had the rows 1 to 4. */
  readonly fourAt: string;
  /** The ID of the incremental backup, which has the rows 1 and 2. */
  readonly backup: string;
}

const SEGMENT_BYTES = 2 ** 24;
const ROWS = "select string_agg(id::text, '' order by id) from far";

/** Makes a full and an incremental backup with a tablespace, changes the primary, and drops a table. */
async function fillArchive(cluster: PgCluster, space: string): Promise<RecoveryTargets> {
  await untilRestorable(cluster);
  await onPrimary(
    cluster,
    `create tablespace space location '${space}'`,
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

  const fourAtMs = await onPrimary(
    cluster,
    "insert into far values (4)",
    "select ceil(extract(epoch from clock_timestamp()) * 1000)",
  );
  const fourAt = new Date(Number(fourAtMs));
  await until(() => Date.now() > fourAt.getTime() + 1, { what: "that millisecond has passed" });

  await onPrimary(cluster, "insert into far values (5)", "drop table doomed");
  const { backups } = await untilRestorable(cluster);
  return {
    fourAt: fourAt.toISOString(),
    backup: present(backups.find(({ name }) => name === "changes"), "a backup").id,
  };
}

/** Runs a script that starts PostgreSQL on `copy`, and returns the rows once it takes writes. Then removes the copy. */
async function rowsAfter(repository: TestRepository, script: string): Promise<string> {
  try {
    await runWithoutNode(repository, script);
    return await until(async () => {
      const text = await runWithoutNode(
        repository,
        `psql -XAtq -c "create table probe (); ${ROWS}" || pg_ctl -D copy status >/dev/null || cat copy.log`,
      );
      return !/^(psql|ERROR):/.test(text) || text.includes("LOG:") ? text.trim() : null;
    }, { what: "the copy takes writes", timeoutMs: BACKUP_WAIT_MS });
  } finally {
    await runWithoutNode(repository, "pg_ctl -D copy stop -m immediate || true; rm -rf copy copy.log moved");
  }
}

Deno.test("stock PostgreSQL recovers an archive with only the repository and the key", async (t) => {
  await using repository = await createTestRepository();
  const { root } = repository;
  const space = join(root, "space");
  await Deno.mkdir(space);
  await installProgram(repository);
  const options = { size: 1, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  const { fourAt, backup } = await withPgCluster(options, (cluster) => fillArchive(cluster, space));

  const mapping = `-T ${space}=${root}/moved`;
  const start = `pg_ctl -D copy -l copy.log -o "-h '' -k ${root}" start`;
  const rowsOfExport = (flags: string): Promise<string> =>
    rowsAfter(repository, `pgraft archive export copy ${mapping} ${flags}; pg_verifybackup copy; ${start}`);
  const [archive] = JSON.parse(await runWithoutNode(repository, "pgraft archive list --json")).archives;

  await t.step("list shows the backups", async () => {
    const line = docBlock("docs/operate/backups.md#archive-list", {
      "s3://backups/shop": repository.path,
      "/media/safe/backup_keys": repository.keyFile,
    });
    assertMatch(await runWithoutNode(repository, line), /Recovery window:[^]* full .* whole\n.* incr .* changes\n/);
  });

  await t.step("export refuses to write into the original tablespace location", async () => {
    assertMatch(await runWithoutNode(repository, "pgraft archive export copy", 1), /add --tablespace-mapping/);
    assertMatch(
      await runWithoutNode(repository, `pgraft archive export copy --from ${archive.backups[0].id} --to latest`, 1),
      /creates a tablespace in/,
    );
  });

  await t.step("export writes the same files as an independent reader of the format", async () => {
    await runWithoutNode(repository, `pgraft archive export copy ${mapping}`);
    const reader = new FormatReader(repository.path, await Deno.readTextFile(repository.keyFile));
    for (const [path, bytes] of reader.files(archive.id, backup)) {
      if (!/^postgresql\..*conf$/.test(path)) {
        assertEquals(bytes.compare(await Deno.readFile(join(root, "copy", path))), 0, path);
      }
    }
    assertEquals(await rowsAfter(repository, `pg_verifybackup copy; ${start}`), "12");
  });

  await t.step(
    "export --from writes an older backup",
    async () => assertEquals(await rowsOfExport("--from whole"), "1"),
  );

  await t.step("export recovers to a time on a later timeline", async () => {
    const script = docBlock("docs/operate/backups.md#archive-export", {
      "pg_ctl -D /srv/copy start": start,
      "/srv/copy": "copy",
      "14:05:30": `${fourAt} ${mapping}`,
    });
    assertEquals(await rowsAfter(repository, script), "1234");
  });

  await t.step(
    "export --to latest recovers every row",
    async () => assertEquals(await rowsOfExport("--to latest"), "12345"),
  );

  const recovery = docBlock("docs/operate/backups.md#archive-recover", {
    "pg_ctl -D /srv/copy start": start,
    "export /srv/copy": `export copy ${mapping}`,
    "/srv/copy": "copy",
  });
  await t.step(
    "wal-get works as a restore_command",
    async () => assertEquals(await rowsAfter(repository, recovery), "12345"),
  );

  const last = present((await listWalKeys(join(repository.path, archive.id))).at(-1), "the last WAL object");
  await t.step("wal-get feeds pg_waldump", async () => {
    const [_wal, _claim, timeline = 0, _folderLsn, startLsn = 0] = last.split(/[-/]/).map((part) => parseInt(part, 16));
    const name = walSegmentName(timeline, segmentOf(startLsn, SEGMENT_BYTES), SEGMENT_BYTES);
    const script = docBlock("docs/operate/backups.md#archive-waldump", { "000000020000000000000003": name });
    assertMatch(await runWithoutNode(repository, script), /COMMIT .* rels: /);
  });

  await t.step("a corrupted WAL object fails a recovery instead of ending it early", async () => {
    await Deno.writeTextFile(join(repository.path, archive.id, last), "rot");
    assertMatch(
      await runWithoutNode(repository, `pgraft archive export copy ${mapping} --to latest`, 1),
      /Nothing was exported.* is corrupted/,
    );
    assertMatch(await rowsOfExport("--to latest --allow-short"), /^12/);
    assertMatch(
      await rowsAfter(repository, `${recovery.trim()} || true`),
      /is corrupted[^]*FATAL: +could not restore file/,
    );
  });
});

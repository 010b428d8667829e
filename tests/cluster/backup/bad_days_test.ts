import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  finishSegments,
  flagsOfNode,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilBackups,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const abandonedTimelineMessage = (timeline: string): RegExp => new RegExp(`the abandoned timeline ${timeline} up to`);

const WITNESS = 3;
/** About 1.5 MB that do not compress. */
const NOISE = "select gen_random_uuid() from generate_series(1, 100000)";

async function verifiesByReading(cluster: PgCluster, target: string): Promise<void> {
  assertMatch(
    await runBackupCtl(cluster, "verify"),
    /All objects were verified, but the test restore was skipped.* are free/,
  );
  const { archive, backups: [first], health } = await untilRestorable(cluster);
  assertMatch(health?.text ?? "", /^Restorable to .*, tested .* \(integrity check only\)$/);
  assertEquals([health?.problems, first?.is_tested], [[], true]);

  const part = join(target, `${archive?.id}/base/${first?.id}/00000001`);
  const intact = await Deno.readFile(part);
  await Deno.writeFile(part, intact.map((byte, at) => at === intact.length >> 1 ? ~byte : byte));
  assertMatch((await tryCtl(cluster, "backup verify -t 240")).err, BACKUP.partDamagedOrForged);
  await Deno.writeFile(part, intact);
  await runBackupCtl(cluster, "verify");
  assertEquals((await untilRestorable(cluster)).warnings, []);
}

async function blamesNoBackup(cluster: PgCluster): Promise<void> {
  const [first] = (await untilRestorable(cluster)).backups;
  // The test of one backup is a restore or nothing.
  assertMatch((await tryCtl(cluster, `backup verify ${first?.id} -t 240`)).err, /are free/);
  await runBackupCtl(cluster, "create next");
  const { backups, health, warnings } = await untilRestorable(cluster);
  assertMatch(warnings.join(), BACKUP.testInconclusive);
  assertEquals(health?.problems, []);
  assertEquals(backups.map(({ parent, damage }) => [parent, damage]), [[null, null], [first?.id, null]]);
}

async function freesAFullRepository(
  cluster: PgCluster,
  target: string,
  { hasGap, by }: { readonly hasGap: boolean; readonly by: "deletion" | "expiry" },
): Promise<void> {
  // This WAL expires with the old backups, which frees enough space for a new one.
  await onPrimary(cluster, `create table if not exists noise as ${NOISE} limit 0`);
  await onPrimary(cluster, `insert into noise ${NOISE} union all ${NOISE}`, "truncate noise");
  const { archive, backups: old } = await untilRestorable(cluster);
  await runBackupCtl(cluster, "create --full");
  await runBackupCtl(cluster, "verify");
  const ballast = join(target, "ballast");
  await until(async () => {
    await fillDisk(ballast);
    await onPrimary(cluster, `insert into noise ${NOISE} limit 1000`);
    assertMatch(await runCtl(cluster, "backup list"), /WAL archiving is failing.*No space left.*backup\s+delete/s);
  }, { what: "the repository is full", timeoutMs: BACKUP_WAIT_MS });
  if (hasGap) {
    await finishSegments(cluster, 12);
    await until(async () => {
      await onPrimary(cluster, "checkpoint");
      assertMatch((await tryCtl(cluster, "health")).out, /is missing WAL/);
    }, { what: "a gap is declared", longestPauseMs: 1000 });
  }
  // A node that starts now can neither pass its check of the repository nor write a claim.
  for (const node of cluster.nodes.filter(({ id }) => id !== WITNESS)) {
    await node.kill();
    node.restart();
    await cluster.settled();
  }
  if (by === "expiry") await runCtl(cluster, "backup setup --keep-for 0 --keep-full 1 --yes");
  else for (const { id } of old.toReversed()) await runCtl(cluster, `backup delete ${id} --yes`);
  const freedAtMs = Date.now();
  const freed = await untilBackups(
    cluster,
    "archiving resumes",
    (now) => (now.archive?.archived_at_ms ?? 0) > freedAtMs,
  );
  assertEquals([freed.archive?.id, freed.backups.map((one) => one.has_complete_wal)], [archive?.id, [!hasGap]]);
  if (hasGap) await runBackupCtl(cluster, "create --full");
  await untilBackups(cluster, "the problems end", ({ health }) => health?.problems.length === 0);
  for (const { id } of old) assertEquals(await listNames(join(target, `${archive?.id}/base/${id}`)), []);
  await Deno.remove(ballast);
}

async function restoresAnAbandonedTimeline(cluster: PgCluster, roomy: string): Promise<void> {
  const note = async (word: string): Promise<string> => {
    await onPrimary(cluster, "create table if not exists notes (word text)", `insert into notes values ('${word}')`);
    return new Date((await untilRestorable(cluster)).archive?.archived_at_ms ?? 0).toISOString();
  };
  await note("both");
  const { primary } = await cluster.settled();
  const survivor = present((await cluster.standbys())[0], "a standby");
  await survivor.kill();
  const between = await note("given");
  await note("up");
  await primary.kill();
  survivor.restart();
  await until(async () => {
    const words = `failover ${survivor.id} --allow-data-loss --skip-archive --yes`.split(" ");
    const { code, err } = await runMain(["ctl", "--api", ctlSocketOf(cluster, WITNESS), ...words]);
    assertEquals(code, 0, err);
  }, { what: "the survivor takes over", timeoutMs: BACKUP_WAIT_MS });
  primary.restart();
  await cluster.settled();
  const after = await note("new");

  const listed = await runCtl(cluster, "backup list");
  const [, time, timeline] = [...listed.matchAll(/abandoned timeline .* --time (\S+) or --timeline (\d+)$/gm)].at(-1) ??
    [];
  assert(time && timeline, listed);
  assertMatch(
    await runWithNodeFlags(flagsOfNode(survivor), "pgraft archive list"),
    abandonedTimelineMessage(timeline),
  );
  for (
    const [when, words] of [
      [between, "both given"],
      [time, "both given up"],
      [`latest --timeline ${timeline}`, "both given up"],
      [after, "both new"],
    ] as const
  ) {
    const { rows } = await withPreview(
      survivor,
      `pgraft ctl backup restore --dir ${roomy} --time ${when}`,
      (session) => session.query("select string_agg(word, ' ' order by word) from notes"),
    );
    assertEquals(rows, [[words]], when);
  }
}

Deno.test({ name: "backups on a bad day (needs root):", ignore: !CAN_MOUNT }, async (t) => {
  await using roomy = await makeTestTarget();
  await using target = await mountDisk(96);
  await using scratch = await mountDisk(8);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    "backup-repository": target.path,
    "backup-scratch-dir": scratch.path,
    "backup-upload-interval": "1s",
    "backup-max-backlog": "160MB",
    "backup-interval": "0",
    "backup-test-interval": "0",
  };
  await withPgCluster({ flags, size: 2, witness: true, parameters: { wal_keep_size: "64MB" } }, async (cluster) => {
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    await runBackupCtl(cluster, "create");
    await runSteps(t, cluster, [
      [
        "without room for a copy, a test reads everything, and finds damage",
        () => verifiesByReading(cluster, target.path),
      ],
      ["a backup that could not be tested does not count as damaged", blamesNoBackup],
      [
        "deletion frees a full repository",
        () => freesAFullRepository(cluster, target.path, { hasGap: false, by: "deletion" }),
      ],
      [
        "deletion frees a full repository with a gap",
        () => freesAFullRepository(cluster, target.path, { hasGap: true, by: "deletion" }),
      ],
      [
        "expiry frees a full repository with a gap",
        () => freesAFullRepository(cluster, target.path, { hasGap: true, by: "expiry" }),
      ],
      ["a time means the timeline that was the primary's then", () => restoresAnAbandonedTimeline(cluster, roomy.root)],
    ]);
  });
});

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { formatLsn, numbersBetween, present } from "../../../base/mod.ts";
import { headOfHistory } from "../../../pg/backup/archive/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import { accessRepository } from "../../../server/backup/repository/repository.ts";
import { findRestorePlan } from "../../../server/backup/restore/find_plan.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import {
  assertHasRows,
  assertLedgerAt,
  createTestRepository,
  currentLedgerTime,
  finishSegments,
  type LedgerTime,
  type TestRepository,
  untilRestorable,
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";

/** Twenty rounds cover each fault with the repository both available and blocked. A round takes some seconds. */
const FAILOVERS = Number(Deno.env.get("FAILOVERS") ?? 20);
/** Ways to take the primary out of service. */
const FAULTS: readonly ((primary: PgNode) => unknown)[] = [
  (primary) => primary.killPostmaster(),
  (primary) => post(primary, "/v1/switchover", {}).then(({ kind }) => kind === "ok" || primary.killPostmaster()),
  (primary) => primary.kill(),
  (primary) => primary.freeze(),
  (primary) => primary.freezePostgres(),
];

/** Has pg_waldump verify each archived record's checksum and back link. Returns the number of records. */
async function countRecords({ root, path }: TestRepository): Promise<number> {
  using access = await accessRepository(path, {} as NodeConfig["backup"], new AbortController().signal);
  const { backup, wal, stretch: { endLsn } } = (await findRestorePlan(access, [], {
    oldKeys: false,
    unverified: true,
    to: { kind: "latest" },
    archive: null,
    from: null,
  })).plan;
  assertEquals(wal.stretches.length, 1);
  const { timeline } = headOfHistory(wal.history);
  assert(wal.history.length > FAILOVERS && backup.timeline < timeline - FAILOVERS + 1);

  const end = segmentOf(endLsn, wal.segmentBytes);
  // pg_waldump reads the files of one timeline.
  for (const segment of numbersBetween(segmentOf(backup.startLsn, wal.segmentBytes), end)) {
    await Deno.writeFile(
      join(root, walSegmentName(timeline, segment, wal.segmentBytes)),
      await wal.readSegment(segment, endLsn),
    );
  }

  const args = [
    "--stats",
    "-p",
    root,
    "-t",
    String(timeline),
    "-s",
    formatLsn(backup.startLsn),
    "-e",
    formatLsn(end * wal.segmentBytes),
  ];
  const { success, stdout, stderr } = await new Deno.Command(findProgram("pg_waldump"), { args }).output();
  assert(success, new TextDecoder().decode(stderr));
  return Number(/^Total +(\d+)/m.exec(new TextDecoder().decode(stdout))?.[1]);
}

Deno.test(`the archive is complete after ${FAILOVERS} failovers, 8 in 20 of them while the repository is blocked`, async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, "backup-test-interval": "0" };
  const rows = await withPgCluster({
    flags,
    parameters: { wal_keep_size: "32MB", max_wal_size: "64MB", shared_buffers: "16MB" },
  }, async (cluster) => {
    await untilRestorable(cluster);
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 50 });
    const times: LedgerTime[] = [];

    for (const round of numbersBetween(0, FAILOVERS)) {
      const isRepositoryBlocked = round % 20 >= 12;
      await repository.setBlocked(isRepositoryBlocked);
      await cluster.settled();
      if (round % 3 === 0) await finishSegments(cluster, 1).catch(() => {});
      await ledger.untilAcknowledged(5);

      // Record some recovery targets just before a fault, and others during the failover.
      if (round % 7 === 6) times.push(currentLedgerTime());
      const { primary, epoch } = await cluster.settled();
      await present(FAULTS[round % FAULTS.length], "a fault")(primary);
      if (round % 7 === 2) times.push(currentLedgerTime());
      await cluster.untilWritable(epoch);

      primary.thaw();
      if (primary.agent.process().status() !== null) primary.restart();
    }

    await ledger.untilAcknowledged(5);
    await ledger.stop();
    await repository.setBlocked(false);
    await cluster.settled();
    await finishSegments(cluster, 1);

    const { archive, backups } = await untilRestorable(cluster);
    assertEquals([archive?.gaps, backups.length], [[], 1]);

    await t.step("restores to times during and between failovers match the ledger", async () => {
      for (const time of times) {
        const line = `pgraft restore --preview --to ${time.iso}`;
        await withPreview(cluster.node(1), line, (session) => assertLedgerAt(session, ledger.rows(), time));
      }
    });
    return ledger.rows();
  });

  const recordCount = await countRecords(repository);
  await t.step(
    `pg_waldump reads ${recordCount} records, and a restore has every acknowledged row out of ${rows.length}`,
    () =>
      withRestoredCluster(
        { flags, size: 1 },
        "pgraft restore --to latest --unverified",
        (cluster) => assertHasRows(cluster, rows),
      ),
  );
});

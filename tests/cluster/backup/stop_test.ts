/**
 * Tests that a clean shutdown uploads the remaining WAL. The upload interval is ten minutes, so nothing else would.
 *
 * Every test cluster has the table `ledger (writer, number)`. `startLedger()` starts clients that insert into it, and
 * remembers which rows were acknowledged. A node's flags let a command run as on its machine, even once it is down.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import {
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runWithNodeFlags,
  untilBackups,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { bucketFlags, startS3Server } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { NO_SCHEDULED_VERIFY, queryPreview } from "./support.ts";

const RARE_UPLOADS = { ...NO_SCHEDULED_VERIFY, "backup-upload-interval": "10min" };
const S3_HANG_MS = 30_000;

/** Runs a test on three nodes that upload rarely, once they have their first backup. */
async function withRareUploads(run: (cluster: PgCluster) => Promise<void>): Promise<void> {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...repository.flags, ...RARE_UPLOADS } }, async (cluster) => {
    await untilBackups(cluster, "the first backup has ended", ({ backups }) => backups.length > 0);
    await run(cluster);
  });
}

function stop(nodeFlags: string[]): Promise<string> {
  return runWithNodeFlags(nodeFlags, "pgraft stop --postgres");
}

/** Restores the latest state, and returns the ledger's rows as "WRITER.NUMBER". */
async function restoreLedger(nodeFlags: string[]): Promise<unknown[]> {
  const sql = "select writer || '.' || number from ledger";
  return (await queryPreview(nodeFlags, "pgraft restore --preview --to latest", sql)).flat();
}

/** Calls `stopAll` with the nodes' flags under write load, and asserts that a restore has every acknowledged row. */
function assertStopLosesNothing(stopAll: (primary: string[], standbys: string[][]) => Promise<unknown>): Promise<void> {
  return withRareUploads(async (cluster) => {
    const primary = flagsOfNode((await cluster.settled()).primary);
    const standbys = (await cluster.standbys()).map(flagsOfNode);
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
    // The count is arbitrary. The clients keep writing during the stop.
    await ledger.untilAcknowledged(50);

    await stopAll(primary, standbys);
    await ledger.stop();

    const restored = new Set(await restoreLedger(primary));
    const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
    assertEquals(acknowledged.filter(({ writer, number }) => !restored.has(`${writer}.${number}`)), []);
  });
}

Deno.test("stopping all nodes at once archives every acknowledged commit", async () => {
  await assertStopLosesNothing((primary, standbys) => Promise.all([primary, ...standbys].map(stop)));
});

Deno.test("stopping the primary first archives every acknowledged commit", async () => {
  await assertStopLosesNothing(async (primary, standbys) => {
    await stop(primary);
    for (const standby of standbys) await stop(standby);
  });
});

Deno.test("stopping the primary last archives every acknowledged commit", async () => {
  await assertStopLosesNothing(async (primary, standbys) => {
    for (const standby of standbys.toReversed()) await stop(standby);
    await stop(primary);
  });
});

Deno.test("a primary that is stopped right after a switchover archives its commits", async () => {
  await withRareUploads(async (cluster) => {
    const before = await cluster.settled();
    // Do not wait for the switchover's response: stop the new primary as soon as it has accepted a write.
    const switchover = post(before.primary, "/v1/switchover", {});
    const { primary } = await cluster.untilWritable(before.epoch);
    const nodeFlags = flagsOfNode(primary);
    await primary.query("insert into ledger values (1, 1)");

    await primary.agent.terminate();
    await switchover;
    for (const node of cluster.nodes) await node.kill();

    // Row 1 of writer 1, as inserted above.
    assertEquals(await restoreLedger(nodeFlags), ["1.1"]);
  });
});

// The test needs `weed`, the program of the S3 server SeaweedFS.
Deno.test(needing("a cluster with a repository in SeaweedFS", "weed"), async (t) => {
  await using s3 = await startS3Server("weed");
  await withPgCluster({ flags: await bucketFlags(s3) }, async (cluster) => {
    await step(t, "takes a backup that passes a test restore", async () => {
      await untilBackups(cluster, "the first backup is tested", ({ archive }) => archive?.tested_at_ms);
    });

    // From here on the repository hangs, so the WAL of this table stays on the nodes.
    s3.setLatency(() => S3_HANG_MS);
    await onPrimary(cluster, "create table unarchived ()");

    // runCtl() runs `pgraft ctl`, and fails unless that succeeds.
    await step(t, "switches over while the repository hangs", () => runCtl(cluster, "switchover --yes"));

    await step(t, "stops while the repository hangs, logging that WAL is left", async () => {
      const { primary } = await cluster.settled();

      await runWithNodeFlags(flagsOfNode(primary), "pgraft stop");

      assertMatch(cluster.output(), /code=final_wal_not_archived/);
    });
  });
});

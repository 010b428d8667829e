import { setTimeout as delay } from "node:timers/promises";
import {
  finishSegments,
  flagsOfNode,
  runBackupCtl,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { type Ledger, type PgCluster, startLedger, startPgCluster } from "../../kits/postgres/mod.ts";
import { bucketFlags, startS3Server } from "../../kits/s3/mod.ts";
import { median } from "../measure/figures.ts";
import { printToTerminal } from "../measure/terminal.ts";

const KILLS = 50;
/** Longer than the default `upload_interval`. */
const MAX_RUN_MS = 12_000;
const MAX_BURST_MS = 2000;
/** Requests overtake each other, so that a kill can leave a later segment without an earlier one. */
const MAX_LATENCY_MS = 200;
const ROWS = "select writer || '.' || number from ledger";

/** Returns the age, at the kill, of the oldest acknowledged commit that the restore lacks. */
async function killAndRestore(
  cluster: PgCluster,
  ledger: Ledger,
  hasBurst: boolean,
  setSlow: (isSlow: boolean) => void,
): Promise<number> {
  const flags = flagsOfNode(cluster.node(1));
  const first = ledger.rows().length;
  await ledger.untilAcknowledged(1);
  setSlow(true);
  if (hasBurst) await finishSegments(cluster, 4);
  await delay(Math.random() * (hasBurst ? MAX_BURST_MS : MAX_RUN_MS));
  const killedMs = Math.max(...await Promise.all(cluster.nodes.map((node) => node.kill())));
  setSlow(false);
  const { rows } = await withPreview(flags, "pgraft restore --preview --to latest", (session) => session.query(ROWS));
  const restored = new Set(rows.flat());
  const lost = ledger.rows().slice(first).find((row) =>
    row.outcome === "acknowledged" && !restored.has(`${row.writer}.${row.number}`)
  );
  return lost ? killedMs - lost.endMs : 0;
}

/** Kills all nodes at random moments under load, and restores the latest state each time. A refusal throws. */
export async function measureTotalLoss(interrupted: Promise<never>): Promise<void> {
  await using s3 = await startS3Server();
  await using cluster = await startPgCluster({ flags: { ...await bucketFlags(s3), "backup-test-interval": "0" } });
  const setSlow = (isSlow: boolean): void => s3.setLatency(() => isSlow ? Math.random() * MAX_LATENCY_MS : 0);
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });
  await untilRestorable(cluster);
  const lossesMs: number[] = [];
  for (let kill = 1; kill <= KILLS; kill++) {
    const lossMs = await Promise.race([interrupted, killAndRestore(cluster, ledger, kill % 2 === 0, setSlow)]);
    lossesMs.push(lossMs);
    await printToTerminal(`kill ${kill}: restored without the last ${lossMs.toFixed(0)} ms\n`);
    for (const node of cluster.nodes) node.restart();
    await cluster.settled();
    // This bounds the WAL that each restore replays.
    if (kill % 6 === 0) await runBackupCtl(cluster, "create --full");
  }
  await printToTerminal(
    `${KILLS} restores; loss p50 ${median(lossesMs).toFixed(0)} ms, max ${Math.max(...lossesMs).toFixed(0)} ms\n`,
  );
}

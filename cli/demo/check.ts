/**
 * `pgraft demo --check`: an unattended failover. It kills the primary under load, restarts it, verifies the rows, and
 * reports the timings.
 *
 * @module
 */
import { pause, present, systemClock } from "../../base/mod.ts";
import { compact } from "../framework/text.ts";
import type { PrintLine } from "../lab/cluster.ts";
import type { RowCheck } from "../lab/ledger.ts";
import type { LabNode } from "../lab/node.ts";
import type { DemoCheckReport } from "./check_report.ts";
import { isDemoHealthy, WAIT_TIMEOUT_MS } from "./cluster.ts";
import type { Demo } from "./demo.ts";

const CONNECT_TIMEOUT_MS = 2_000;
const VERIFY_RETRY_MS = 25;
/** The number of rows to write before the primary is killed, and again afterwards. */
const ROWS_PER_PHASE = 100;

/** Verifies the rows on a restarted node. Repeats the check until the node has caught up with the primary. */
async function verifyStandby({ cluster, client }: Demo, node: LabNode, onPrimary: RowCheck): Promise<RowCheck> {
  using session = client.connect(node);
  const deadlineMs = performance.now() + WAIT_TIMEOUT_MS;
  while (true) {
    const isLastAttempt = performance.now() >= deadlineMs;
    try {
      const rows = await client.verify(session);
      // Rows that the primary lacks too will never arrive.
      const hasCaughtUp = rows.lost <= onPrimary.lost;
      if (hasCaughtUp || isLastAttempt) return rows;
    } catch (cause) {
      // The restarted server may reject or drop connections for a while.
      if (isLastAttempt) throw new Error(`node${node.id} is not accepting connections`, { cause });
    }
    await pause(systemClock(), VERIFY_RETRY_MS, cluster.signal);
    cluster.signal.throwIfAborted();
  }
}

function problemsOf(where: string, { lost, twice }: RowCheck): string[] {
  return compact([
    lost !== 0 && `${where} is missing ${lost} acknowledged rows`,
    twice !== 0 && `${where} has ${twice} duplicate rows`,
  ]);
}

/** Kills the demo's primary and verifies that no acknowledged row is lost or duplicated. */
export async function checkDemo(demo: Demo, startedMs: number, printLine: PrintLine): Promise<DemoCheckReport> {
  const { cluster, client } = demo;
  const elapsedSince = (atMs: number): number => Math.round(performance.now() - atMs);
  const nodesStartedMs = performance.now() - demo.writableMs;

  await printLine("Waiting until both standbys are streaming");
  const initialView = await cluster.waitForView("two standbys are streaming", isDemoHealthy);
  const oldPrimary = present(initialView.primary, "the primary of a healthy cluster");
  const healthyMs = elapsedSince(nodesStartedMs);
  client.startMeasurement();
  await client.waitForRows(ROWS_PER_PHASE);

  const killed = cluster.node(oldPrimary.id);
  await printLine(`Killing node${killed.id}, the primary (both pgraft and PostgreSQL)`);
  client.startMeasurement();
  await killed.kill();
  await client.waitForRows(ROWS_PER_PHASE);
  const { downtimeMs, writer } = client;
  // Each change of primary raises the epoch.
  const failedOverView = await cluster.waitForView(
    "another node is the primary",
    ({ primary }) => primary !== null && primary.epoch > oldPrimary.epoch,
  );

  await printLine(`node${failedOverView.primary?.id} is the new primary; restarting node${killed.id}`);
  const restartedMs = performance.now();
  killed.start();
  const finalView = await cluster.waitForView(`node${killed.id} is streaming again`, isDemoHealthy);
  const newPrimary = present(finalView.primary, "the primary of a healthy cluster");
  const rejoinMs = elapsedSince(restartedMs);

  // Stop writing first, so that both servers are compared with the same set of rows.
  await writer.stop();
  using session = await client.connectToPrimary(CONNECT_TIMEOUT_MS);
  const onPrimary = await client.verify(session);
  const onStandby = await verifyStandby(demo, killed, onPrimary);
  const problems = [
    ...problemsOf("the primary", onPrimary),
    ...problemsOf(`node${killed.id} (restarted)`, onStandby),
  ];
  return {
    ok: problems.length === 0,
    problems,
    postgresql: cluster.postgres.description,
    writable_ms: Math.round(demo.writableMs),
    whole_ms: healthyMs,
    downtime_ms: Math.round(downtimeMs),
    back_ms: rejoinMs,
    total_ms: elapsedSince(startedMs),
    killed: killed.id,
    primary: newPrimary.id,
    epoch: newPrimary.epoch,
    rows_acknowledged: writer.acknowledged,
    rows_doubtful: writer.indeterminate.length,
    rows_lost: onPrimary.lost,
    rows_twice: onPrimary.twice,
  };
}

/**
 * `pgraft demo --check`: an unattended failover. It kills the primary under load, restarts it, verifies the rows, and
 * reports the timings.
 *
 * @module
 */
import { formatData } from "../ctl/output.ts";
import { tableLines } from "../ctl/table.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { compact, createPaint, type Paint } from "../framework/text.ts";
import type { LabOptions } from "../lab/cluster.ts";
import type { RowCheck } from "../lab/ledger.ts";
import type { LocalNode } from "../lab/node.ts";
import { type Demo, isDemoHealthy } from "./demo.ts";
import { formatSeconds } from "./screen.ts";

const CONNECT_TIMEOUT_MS = 2_000;
/** The number of rows to write before the primary is killed, and again afterwards. */
const ROWS_PER_PHASE = 100;

/** The result of `--check`, as `--json` prints it. */
export interface DemoCheckReport {
  readonly ok: boolean;
  /** The violated guarantees; empty on success. */
  readonly problems: readonly string[];
  readonly postgresql: string;
  /** From the start of the nodes to the first acknowledged row. */
  readonly writable_ms: number;
  /** From the start of the nodes until both standbys streamed. */
  readonly whole_ms: number;
  /** The longest time without an acknowledged row around the kill. */
  readonly write_gap_ms: number;
  /** From the old primary's restart until it streamed. */
  readonly back_ms: number;
  /** The total time, including the search for PostgreSQL. */
  readonly total_ms: number;
  readonly killed: number;
  readonly primary: number;
  readonly epoch: number;
  readonly rows_acknowledged: number;
  readonly rows_doubtful: number;
  readonly rows_lost: number;
  readonly rows_twice: number;
}

/** Verifies the rows on the primary, and on the killed node once it has caught up. */
async function verifyServers(demo: Demo, killed: LocalNode): Promise<{ primary: RowCheck; returned: RowCheck }> {
  using session = await demo.connectToPrimary(CONNECT_TIMEOUT_MS);
  using standby = demo.connect(killed);
  const primary = await demo.verify(session);

  let lastError: unknown;
  let returned = null as RowCheck | null;
  await demo.poll(async () => {
    // The restarted server may still reject or drop connections. If that lasts, it is reported below.
    returned = await demo.verify(standby).catch((error) => {
      lastError = error;
      return null;
    });
    const hasCaughtUp = returned !== null && returned.lost <= primary.lost;
    return hasCaughtUp ? returned : null;
  });
  if (returned) return { primary, returned };
  throw new Error(`node${killed.id} does not let clients in`, { cause: lastError });
}

function problemsOf(where: string, { lost, twice }: RowCheck): string[] {
  return compact([
    lost !== 0 && `${where} lacks ${lost} acknowledged rows`,
    twice !== 0 && `${where} has ${twice} rows twice`,
  ]);
}

/** Kills the demo's primary and verifies that no acknowledged row is lost or duplicated. */
export async function checkDemo(demo: Demo, startedMs: number, say: LabOptions["say"]): Promise<DemoCheckReport> {
  const since = (atMs: number): number => Math.round(performance.now() - atMs);
  const nodesStartedMs = performance.now() - demo.writableMs;

  await say("Waiting until both standbys stream");
  const { primary: before } = await demo.waitForView("two standbys stream", isDemoHealthy);
  const healthyMs = since(nodesStartedMs);
  demo.mark();
  await demo.waitForRows(ROWS_PER_PHASE);

  const killed = demo.node(before?.id);
  await say(`Killing node${killed.id}, the primary: its agent and its PostgreSQL`);
  demo.mark();
  await killed.kill();
  await demo.waitForRows(ROWS_PER_PHASE);
  const { downtimeMs, writer } = demo;
  const after = await demo.waitForView(
    "another node is the primary",
    ({ primary }) => (primary?.epoch ?? 0) > (before?.epoch ?? 0),
  );

  await say(`node${after.primary?.id} has taken over; bringing node${killed.id} back`);
  const returnedMs = performance.now();
  killed.start();
  const last = await demo.waitForView(`node${killed.id} streams again`, isDemoHealthy);
  const rejoinMs = since(returnedMs);

  await writer.stop();
  const { primary, returned } = await verifyServers(demo, killed);
  const problems = [
    ...problemsOf("the primary", primary),
    ...problemsOf(`node${killed.id}, which came back,`, returned),
  ];
  return {
    ok: problems.length === 0,
    problems,
    postgresql: demo.postgres.description,
    writable_ms: Math.round(demo.writableMs),
    whole_ms: healthyMs,
    write_gap_ms: Math.round(downtimeMs),
    back_ms: rejoinMs,
    total_ms: since(startedMs),
    killed: killed.id,
    primary: last.primary?.id ?? 0,
    epoch: last.primary?.epoch ?? 0,
    rows_acknowledged: writer.acknowledged,
    rows_doubtful: writer.doubtful.length,
    rows_lost: primary.lost,
    rows_twice: primary.twice,
  };
}

export function reportLines(report: DemoCheckReport, paint: Paint): string[] {
  const rows = [
    ["start of three nodes until the first row", formatSeconds(report.writable_ms)],
    ["start until both standbys streamed", formatSeconds(report.whole_ms)],
    [`node${report.killed} killed: longest time without writes`, formatSeconds(report.write_gap_ms)],
    [`node${report.killed} started until it streamed again`, formatSeconds(report.back_ms)],
    ["total time", formatSeconds(report.total_ms)],
    ["rows acknowledged", String(report.rows_acknowledged)],
    ["rows with an unknown outcome", String(report.rows_doubtful)],
    ["acknowledged rows lost", String(report.rows_lost)],
    ["duplicate rows", String(report.rows_twice)],
  ];
  const verdict = report.ok
    ? paint("green", `As promised: node${report.primary} is the primary, in epoch ${report.epoch}`)
    : paint("red", `Not as promised: ${report.problems.join("; ")}`);
  return [
    `pgraft demo --check, ${report.postgresql}`,
    "",
    ...tableLines(["WHAT", "FIGURE"], rows, paint),
    "",
    verdict,
  ];
}

/** Prints a report, and returns the exit code. */
export async function printReport(
  report: DemoCheckReport,
  { json }: { readonly json: boolean },
  io: Io,
): Promise<number> {
  await io.out(json ? await formatData("json", report) : `${reportLines(report, createPaint(io.color)).join("\n")}\n`);
  return report.ok ? EXIT.ok : EXIT.failure;
}

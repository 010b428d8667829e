import { messageOf, pollUntil, systemClock } from "../../base/mod.ts";
import { tableLines } from "../ctl/output.ts";
import { createPaint, escapeLines, EXIT, type Io } from "../io.ts";
import {
  DemoFailure,
  type DemoWaitOptions,
  isDemoHealthy,
  waitForDemoStatus,
} from "./cluster.ts";
import { formatSeconds } from "./screen.ts";
import type { RunningDemo } from "./session.ts";
import {
  connectToDemoPrimary,
  type DemoLedger,
  type DemoRowCheck,
  type DemoWriter,
  openDemoConnection,
  verifyDemoRows,
} from "./writer.ts";

/** Generous timeouts for a slow machine, not expected durations. */
const WAIT_MS = 40_000;
const CONNECT_TIMEOUT_MS = 2_000;
const POLL_MS = 25;
/** The number of rows to write before the primary is killed, and again afterwards. */
const ROWS = 100;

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

async function awaitRows(
  writer: DemoWriter,
  { timeoutMs, signal }: DemoWaitOptions,
): Promise<void> {
  const hasRows = await pollUntil(() => writer.sinceMark() >= ROWS || null, {
    clock: systemClock(),
    timeoutMs,
    everyMs: POLL_MS,
    signal,
  });
  if (hasRows) return;
  signal.throwIfAborted();
  throw new DemoFailure(
    `Only ${writer.sinceMark()} of ${ROWS} rows were acknowledged within ${timeoutMs} ms`,
  );
}

/** Verifies the rows on the primary, and on the killed node once it has caught up. */
async function verifyServers(
  { cluster }: RunningDemo,
  killed: number,
  ledger: DemoLedger,
  { timeoutMs, signal }: DemoWaitOptions,
): Promise<{ primary: DemoRowCheck; returned: DemoRowCheck }> {
  const connection = await connectToDemoPrimary(
    cluster.targets,
    CONNECT_TIMEOUT_MS,
  );
  if (connection === null) throw new DemoFailure("No server takes writes");
  const target = cluster.targets[killed - 1];
  if (target === undefined) throw new DemoFailure(`There is no node ${killed}`);
  const standby = openDemoConnection(target);
  try {
    const primary = await verifyDemoRows(connection, ledger);
    let returned = null as DemoRowCheck | null;
    await pollUntil(async () => {
      returned = await verifyDemoRows(standby, ledger).catch(() => null);
      return returned !== null && returned.lost <= primary.lost || null;
    }, { clock: systemClock(), timeoutMs, everyMs: POLL_MS, signal });
    signal.throwIfAborted();
    if (returned !== null) return { primary, returned };
    throw new DemoFailure(`Node ${killed} does not let clients in`);
  } finally {
    connection.close();
    standby.close();
  }
}

function problemsOf(
  { primary, returned }: { primary: DemoRowCheck; returned: DemoRowCheck },
  killed: number,
): string[] {
  const found: string[] = [];
  for (
    const [where, { lost, twice }] of [
      ["the primary", primary],
      [`node ${killed}, which came back,`, returned],
    ] as const
  ) {
    if (lost !== 0) found.push(`${where} lacks ${lost} acknowledged rows`);
    if (twice !== 0) found.push(`${where} has ${twice} rows twice`);
  }
  return found;
}

/**
 * Kills the demo's primary and verifies that no acknowledged row is lost or duplicated.
 *
 * @param demo The demo.
 * @param startedMs When the search for PostgreSQL began.
 * @param say Prints a progress line before each slow step.
 * @param signal Aborts the check.
 * @returns The report.
 */
export async function checkDemo(
  demo: RunningDemo,
  startedMs: number,
  say: (line: string) => Promise<void>,
  signal: AbortSignal,
): Promise<DemoCheckReport> {
  const { cluster, writer } = demo;
  const waitOptions = { timeoutMs: WAIT_MS, signal };
  const nodesStartedMs = performance.now() - demo.writableMs;
  await say("Waiting until both standbys stream");
  const before = await waitForDemoStatus(
    cluster,
    "two standbys stream",
    waitOptions,
    isDemoHealthy,
  );
  const wholeMs = performance.now() - nodesStartedMs;
  writer.mark();
  await awaitRows(writer, waitOptions);
  const killed = before.primary?.id ?? 0;
  const epoch = before.primary?.epoch ?? 0;
  await say(
    `Killing node ${killed}, the primary: its agent and its PostgreSQL`,
  );
  writer.mark();
  const node = cluster.nodes[killed - 1];
  await node?.kill();
  await awaitRows(writer, waitOptions);
  const gapMs = writer.gapMs();
  const after = await waitForDemoStatus(
    cluster,
    "another node is the primary",
    waitOptions,
    ({ primary }) => (primary?.epoch ?? 0) > epoch,
  );
  await say(
    `Node ${after.primary?.id} has taken over; bringing node ${killed} back`,
  );
  const returnedMs = performance.now();
  node?.start();
  const last = await waitForDemoStatus(
    cluster,
    `node ${killed} streams again`,
    waitOptions,
    isDemoHealthy,
  );
  const backMs = performance.now() - returnedMs;
  await writer.stop();
  const ledger = writer.ledger();
  const found = await verifyServers(demo, killed, ledger, waitOptions);
  const problems = problemsOf(found, killed);
  return {
    ok: problems.length === 0,
    problems,
    postgresql: demo.programs,
    writable_ms: Math.round(demo.writableMs),
    whole_ms: Math.round(wholeMs),
    write_gap_ms: Math.round(gapMs),
    back_ms: Math.round(backMs),
    total_ms: Math.round(performance.now() - startedMs),
    killed,
    primary: last.primary?.id ?? 0,
    epoch: last.primary?.epoch ?? 0,
    rows_acknowledged: ledger.acknowledged,
    rows_doubtful: ledger.doubtful.length,
    rows_lost: found.primary.lost,
    rows_twice: found.primary.twice,
  };
}

/**
 * Formats a report as text.
 *
 * @param report The report.
 * @param paint Applies styles.
 * @returns The lines.
 */
export function reportLines(
  report: DemoCheckReport,
  paint: ReturnType<typeof createPaint>,
): string[] {
  const rows = [
    [
      "start of three nodes until the first row",
      formatSeconds(report.writable_ms),
    ],
    ["start until both standbys streamed", formatSeconds(report.whole_ms)],
    [
      `node ${report.killed} killed: longest time without writes`,
      formatSeconds(report.write_gap_ms),
    ],
    [
      `node ${report.killed} started until it streamed again`,
      formatSeconds(report.back_ms),
    ],
    ["total time", formatSeconds(report.total_ms)],
    ["rows acknowledged", String(report.rows_acknowledged)],
    [
      "rows with an unknown outcome",
      String(report.rows_doubtful),
    ],
    ["acknowledged rows lost", String(report.rows_lost)],
    ["duplicate rows", String(report.rows_twice)],
  ];
  const verdict = report.ok
    ? paint(
      "green",
      `As promised: node ${report.primary} is the primary, in epoch ${report.epoch}`,
    )
    : paint("red", `Not as promised: ${report.problems.join("; ")}`);
  return [
    `pgraft demo --check, ${report.postgresql}`,
    "",
    ...tableLines(["WHAT", "FIGURE"], rows, paint),
    "",
    verdict,
  ];
}

/**
 * Prints a report.
 *
 * @param report The report.
 * @param json Whether to print JSON.
 * @param io The process's I/O.
 * @returns The exit code.
 */
export async function printReport(
  report: DemoCheckReport,
  json: boolean,
  io: Io,
): Promise<number> {
  await io.out(
    json
      ? `${JSON.stringify(report, null, 2)}\n`
      : `${reportLines(report, createPaint(io.color)).join("\n")}\n`,
  );
  return report.ok ? EXIT.ok : EXIT.failure;
}

/**
 * Prints why a check could not be finished.
 *
 * @param error What went wrong.
 * @param json Whether to print JSON.
 * @param io The process's I/O.
 * @returns The exit code.
 */
export async function printFailure(
  error: unknown,
  json: boolean,
  io: Io,
): Promise<number> {
  const why = messageOf(error);
  if (json) {
    const report = { ok: false, problems: [why] };
    await io.out(`${JSON.stringify(report, null, 2)}\n`);
  } else await io.err(`pgraft: ${escapeLines(why)}\n`);
  return EXIT.failure;
}

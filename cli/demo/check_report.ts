/**
 * The result of `pgraft demo --check`, as a table or as JSON.
 *
 * @module
 */
import { formatData } from "../ctl/output.ts";
import { tableLines } from "../ctl/table.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { createPaint, type Paint } from "../framework/text.ts";
import { formatSeconds } from "./screen.ts";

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
  readonly downtime_ms: number;
  /** From the old primary's restart until it streamed. */
  readonly back_ms: number;
  /** The total time, including the search for PostgreSQL. */
  readonly total_ms: number;
  /** The ID of the old primary. */
  readonly killed: number;
  /** The ID of the new primary. */
  readonly primary: number;
  /** The new primary's epoch. */
  readonly epoch: number;
  readonly rows_acknowledged: number;
  /** Inserts that failed or timed out, and may or may not have committed. */
  readonly rows_doubtful: number;
  /** Acknowledged rows that the new primary lacks. */
  readonly rows_lost: number;
  /** Duplicate rows on the new primary. */
  readonly rows_twice: number;
}

/** Formats a report as a table, followed by the verdict. */
export function reportLines(report: DemoCheckReport, paint: Paint): string[] {
  const rows = [
    ["time from start to first write", formatSeconds(report.writable_ms)],
    ["time until both standbys were streaming", formatSeconds(report.whole_ms)],
    [`write downtime after killing node${report.killed}`, formatSeconds(report.downtime_ms)],
    [`time for node${report.killed} to rejoin as a standby`, formatSeconds(report.back_ms)],
    ["total time", formatSeconds(report.total_ms)],
    ["rows acknowledged", String(report.rows_acknowledged)],
    ["rows with an unknown outcome", String(report.rows_doubtful)],
    ["acknowledged rows lost", String(report.rows_lost)],
    ["duplicate rows", String(report.rows_twice)],
  ];
  const verdict = report.ok
    ? paint("green", `Check passed: node${report.primary} is the primary, and no acknowledged row was lost`)
    : paint("red", `Check failed: ${report.problems.join("; ")}`);
  return [
    `pgraft demo --check, ${report.postgresql}`,
    "",
    ...tableLines(["MEASUREMENT", "VALUE"], rows, paint),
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
  if (json) await io.out(await formatData("json", report));
  else await io.out(`${reportLines(report, createPaint(io.color)).join("\n")}\n`);
  return report.ok ? EXIT.ok : EXIT.failure;
}

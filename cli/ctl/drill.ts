import {
  messageOf,
  parseLsn,
  pollUntil,
  systemClock,
  writeAll,
} from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  DRILL_RESPONSE,
  HISTORY_RESPONSE,
  type HistoryRecordJson,
  type JsonOf,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { valueOption } from "../options.ts";
import { escapeLines } from "../style.ts";
import { FILE_TYPE } from "../text_types.ts";
import { checkAction, CONFIRM_OPTIONS, mayProceed } from "./confirmation.ts";
import { followMember, isMemberServing } from "./member_tasks.ts";
import { formatPhases } from "./postgres.ts";
import { waitTimeoutOption } from "./progress.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
} from "./session.ts";
import { formatElapsed } from "./status.ts";
import { formatUtc } from "./table.ts";

/** The new primary records the gap shortly after it has opened. */
const GAP_WAIT = { timeoutMs: 5000, everyMs: 100 };

interface DrillReport extends JsonOf<typeof DRILL_RESPONSE> {
  readonly passed: boolean;
  readonly problems: readonly string[];
  /** From the failover until the old primary served again. */
  readonly rejoin_ms: number | null;
}

function fetchMeasuredRecord(
  { client, signal }: CtlSession,
  epoch: number,
): Promise<HistoryRecordJson | null> {
  return pollUntil(async () => {
    const { history } = await client.get(
      HISTORY_RESPONSE,
      "/v1/failover/history",
    );
    return history.find((one) => one.epoch === epoch && one.gap_ms !== null) ??
      null;
  }, { ...GAP_WAIT, clock: systemClock(), signal });
}

async function runDrill(session: CtlSession): Promise<DrillReport> {
  const result = await session.client.call(DRILL_RESPONSE, {
    method: "POST",
    path: "/v1/drill",
    body: {},
    isIdempotent: false,
    checkCommand: "pgraft ctl history",
  });
  const { crashed, primary, epoch } = result;
  const openedMs = performance.now();
  await printNote(
    session,
    `Node ${crashed} has crashed; node ${primary} is the primary`,
  );
  const notBack = await followMember(session, crashed, isMemberServing).then(
    () => null,
    messageOf,
  );
  const rejoinMs = notBack === null
    ? Math.round(performance.now() - openedMs)
    : null;
  const record = await fetchMeasuredRecord(session, epoch).catch(() => null) ??
    result.record;
  const isKept = (parseLsn(record?.start_lsn ?? "") ?? 0) >
    (parseLsn(result.acknowledged_lsn) ?? Infinity);
  const problems = [
    ...isKept
      ? []
      : ["The new primary is not known to have the last acknowledged commit"],
    ...primary === crashed
      ? ["No standby took over: the old primary came back"]
      : [],
    ...notBack === null ? [] : [notBack],
  ];
  return {
    passed: problems.length === 0,
    problems,
    ...result,
    record,
    rejoin_ms: rejoinMs,
  };
}

function reportText({ record, ...report }: DrillReport): string {
  return escapeLines([
    `Result:          ${report.passed ? "passed" : "FAILED"}`,
    ...report.problems.map((one) => `Problem:         ${one}`),
    `Crashed:         PostgreSQL on node ${report.crashed}`,
    `New primary:     node ${report.primary}, in epoch ${report.epoch}`,
    `Without writes:  ${formatElapsed(record?.gap_ms ?? null)}`,
    `  ${formatPhases(record)}`,
    `Last commit:     at ${report.acknowledged_lsn}; the new primary had WAL up to ${
      record?.start_lsn ?? "-"
    }`,
    `Rejoined after:  ${formatElapsed(report.rejoin_ms)}`,
  ].join("\n"));
}

/** `pgraft ctl drill`. */
export const DRILL_COMMAND: CliCommand = ctlCommand({
  path: "ctl drill",
  summary:
    "Rehearse a failover: crash the primary, measure the gap, and write a report",
  about: [
    "It is refused unless all members serve, commits wait for a standby, and one can take over at once. " +
    "The new primary stays. The gap is measured by the nodes; your clients also need time to reconnect.",
  ],
  examples: [{
    line: "pgraft ctl drill --dry-run",
    does: "See whether a drill is safe now",
  }, { line: "pgraft ctl drill --file drill.txt", does: "Do it" }],
  options: {
    file: valueOption(FILE_TYPE, {
      help: "A new file for the report; by default pgraft-drill-TIME.txt",
    }),
    ...CONFIRM_OPTIONS,
    timeout: waitTimeoutOption(30),
  },
  args: {},
  run: async ({ options }, session) => {
    const [primary] = await checkAction(session, { kind: "drill" });
    const { name } = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
    if (
      !await mayProceed(session, options, [
        `PostgreSQL crashes on node ${primary}, the primary of ${name}. All its sessions end.`,
        "As in any crash, unlogged tables are emptied, and the last commits of sessions",
        "that have lowered synchronous_commit may be lost.",
      ])
    ) return EXIT.ok;
    const time = formatUtc(session.io.now().getTime());
    const path = options.file ?? `pgraft-drill-${time.replaceAll(":", "")}.txt`;
    using file = await Deno.open(path, { write: true, createNew: true }).catch(
      (error) => {
        throw new CommandFailure(
          `The report can't be written, so nothing was done: ${
            messageOf(error)
          }`,
          EXIT.failure,
          ["Name another file with --file"],
        );
      },
    );
    await writeAll(file, `Failover drill of ${name} at ${time}\n\n`);
    const report = await runDrill(session).catch(async (error) => {
      await writeAll(file, `Not finished: ${messageOf(error)}\n`);
      throw error;
    });
    await writeAll(file, `${reportText(report)}\n`);
    await printResult(session, report, reportText(report));
    await printNote(
      session,
      `The report is in ${path}; pgraft ctl switchover ${report.crashed} moves the primary back`,
    );
    if (session.signal.aborted) return EXIT.interrupted;
    return report.passed ? EXIT.ok : EXIT.failure;
  },
});

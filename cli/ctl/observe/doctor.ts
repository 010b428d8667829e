import { messageOf, pause, systemClock } from "../../../base/mod.ts";
import type { FindingJson } from "../../../server/ha/schemas.ts";
import { type LogPageJson, MAX_LOG_PAGE_LINES } from "../../../server/health/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, commandFailure, EXIT } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, optionalArgument, optionWithDefault } from "../../framework/options.ts";
import { escapeLine, escapeLines, formatLines, wrapText } from "../../framework/text.ts";
import { choiceType, FILE_TYPE, wholeNumberType } from "../../framework/value_types.ts";
import { ApiFailure } from "../client.ts";
import { formatData } from "../output.ts";
import { describeFinding, remedyLine } from "../postgres.ts";
import { ctlCommand, type CtlSession, NODE_TYPE } from "../session.ts";
import { PLAIN_COLUMNS } from "./inspect.ts";

const STYLES = { ok: "green", incomplete: "yellow", warning: "yellow", problem: "red" } as const;
const NAME_COLUMNS = 14;

const FOLLOW_INTERVAL_MS = 250;
/** Retrying does not help against a revoked token or a removed member. */
const FINAL_STATUSES: readonly number[] = [400, 401, 403, 404];

const LEVEL_TYPE = choiceType("LEVEL", ["debug", "info", "warning", "error", "configured"]);

/** Groups the members that have the same finding. Commands are not wrapped, so that they can be pasted. */
function groupedLines(findings: readonly FindingJson[], io: Io): string[] {
  const groups = Map.groupBy(findings, ({ text, command }) => text + command);
  return [...groups.values()].flatMap((same) => {
    const title = same.map((one) => one.title).join("; ");
    return same.slice(0, 1).flatMap((one) => [
      ...wrapText(escapeLine(`  ${describeFinding({ ...one, title })}`), PLAIN_COLUMNS),
      `    ${remedyLine(one, io)}`,
    ]);
  });
}

async function writeNewFile(file: string, text: string): Promise<void> {
  try {
    await Deno.writeTextFile(file, text, { createNew: true, mode: 0o600 });
  } catch (error) {
    throw commandFailure(
      `The report can't be written: ${messageOf(error)}`,
      "Name a file that does not exist yet, or - for standard output",
    );
  }
}

async function printLines(session: CtlSession, lines: readonly string[]): Promise<void> {
  for (const line of lines) await session.printItem({ line }, formatLines(line));
}

async function followLog(session: CtlSession, start: string, read: (after: string) => Promise<LogPageJson>): Outcome {
  const { signal } = session;
  let cursor = start;
  let isAway = false;
  while (!signal.aborted) {
    const page = await read(cursor).catch(async (error) => {
      const isFinal = error instanceof ApiFailure && FINAL_STATUSES.includes(error.problem.status);
      if (isFinal || !(error instanceof CommandFailure)) throw error;
      if (!isAway && !signal.aborted) await session.note(`${error.message}; retrying until Ctrl-C`);
      return null;
    });
    isAway = page === null;
    if (page?.gap) {
      await session.note("Lines may be missing here: the node restarted, or logged faster than this could read");
    }
    await printLines(session, page?.lines ?? []);
    cursor = page?.cursor ?? cursor;
    await pause(systemClock(), FOLLOW_INTERVAL_MS, signal);
  }
  return EXIT.interrupted;
}

export const LOGS_COMMAND: CliCommand = ctlCommand({
  path: "ctl logs",
  heading: "See how it is",
  aliases: ["ctl show logs", "ctl nodes logs"],
  summary: "Print the log of a node's agent or PostgreSQL",
  about: [
    "An agent remembers its last 1000 lines since its start; older ones are in its journal or log file. " +
    "Of PostgreSQL's log, the last megabyte is at hand. Logs may hold statements, so this needs the right to administer.",
  ],
  examples: {
    "pgraft ctl logs 2": "Print the last lines of node 2's agent",
    "pgraft ctl logs 2 --postgresql --follow": "Follow its PostgreSQL",
  },
  options: {
    postgresql: flagOption("PostgreSQL's log instead of the agent's", { short: "p" }),
    lines: optionWithDefault(wholeNumberType("N", 0, MAX_LOG_PAGE_LINES), "50", "How many past lines to print", {
      short: "n",
    }),
    follow: flagOption("Print new lines until Ctrl-C, also across the node's restarts", { short: "f" }),
  },
  args: { node: optionalArgument(NODE_TYPE, "The node; default the contacted one") },
  run: async ({ options, args }, session) => {
    const { client, output } = session;
    const id = args.node ?? (await client.call("GET /v1/status")).id;
    const read = (after: string | null): Promise<LogPageJson> =>
      client.call("GET /v1/nodes/:id/logs", {
        id,
        postgresql: options.postgresql,
        lines: after === null ? options.lines : MAX_LOG_PAGE_LINES,
        after,
      });
    const { lines, cursor, gap } = await read(null);
    if (gap) await session.note("Older lines can be read only on the node's machine");
    if (options.follow || output === "table") await printLines(session, lines);
    else await session.print({ lines });
    return options.follow ? await followLog(session, cursor, read) : EXIT.ok;
  },
});

/** The commands for the contacted node's log level and metrics. */
export const PROCESS_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl log-level",
    heading: "Look closer",
    summary: "Show or set the contacted node's log level",
    about: [
      "The level applies until the node's process ends, whatever the configuration says; " +
      "`configured` goes back to that.",
    ],
    examples: {
      "pgraft ctl log-level debug": "Log what helps to find a fault",
      "pgraft ctl log-level configured": "Log as configured again",
    },
    args: { level: optionalArgument(LEVEL_TYPE, "The level; else it is shown") },
    run: async ({ args: { level } }, session) => {
      const answer = await (level === null
        ? session.client.call("GET /v1/log-level")
        : session.client.call("PUT /v1/log-level", { body: { level: level === "configured" ? null : level } }));
      const words = `The node logs at level ${answer.level}; configured is ${answer.configured}`;
      await session.printSuccess(answer, words);
    },
  }),
  ctlCommand({
    path: "ctl metrics",
    heading: "Look closer",
    summary: "Print the contacted node's metrics in Prometheus's format",
    examples: { "pgraft ctl metrics --json": "Print them as a list of samples" },
    run: async (_call, session) => {
      const stream = await session.client.stream("/metrics");
      const text = await new Response(
        stream.pipeThrough(new TransformStream(), {
          signal: AbortSignal.any([session.signal, AbortSignal.timeout(session.timeoutMs)]),
        }),
      ).text();
      const samples = [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels = "", value]) => ({
        name,
        labels,
        value: Number(value),
      }));
      await session.print({ samples }, escapeLines(text.trimEnd()));
    },
  }),
  ctlCommand({
    path: "ctl metrics reset",
    summary: "Reset the node's counters and histograms to 0",
    about: [
      "Gauges are not reset, nor are the values of other components: Raft's indexes, " +
      "the router's sessions, the process.",
    ],
    examples: { "pgraft ctl metrics reset": "Before something is measured" },
    run: async (_call, session) => {
      const answer = await session.client.call("POST /v1/metrics/reset");
      await session.printSuccess(answer, "The node's counters were reset");
    },
  }),
];

export const DOCTOR_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl doctor",
    heading: "See how it is",
    aliases: ["ctl bootstrap validate"],
    summary: "Find what will cause trouble later, and say how to mend it",
    about: [
      "It checks versions, disks, clocks, limits, pg_hba rules, certificates, slots, settings, and whether each member " +
      "reaches each other. It changes nothing, and exits with 1 if it finds a problem.",
      "Run a suggested command on the machine of the member that the finding names, and fill in the words in capitals.",
    ],
    examples: { "pgraft ctl doctor": "Check all members" },
    options: { strict: flagOption("Exit with 1 unless every check is ok") },
    run: async ({ options }, session) => {
      const { checks } = await session.client.call("GET /v1/doctor");
      const lines = checks.flatMap(({ name, status, findings }) => [
        escapeLine(name).padEnd(NAME_COLUMNS) + session.paint(STYLES[status] ?? "red", escapeLine(status)),
        ...groupedLines(findings, session.io),
      ]);
      await session.print({ checks }, lines);
      const fails = checks.some(({ status }) => options.strict ? status !== "ok" : status === "problem");
      return fails ? EXIT.failure : EXIT.ok;
    },
  }),
  ctlCommand({
    path: "ctl report",
    heading: "Look closer",
    summary: "Write one file for a bug report, with secrets redacted",
    about: [
      "The file is JSON. It holds the cluster's state and history, the doctor's findings, and each member's settings " +
      "and last log lines. One running node is enough; the file names the members that did not answer.",
      "Passwords, tokens, statements and shell commands are redacted. Addresses, paths, the names of roles and databases, " +
      "and what your own functions RAISE are not: read the file before you publish it.",
    ],
    examples: { "pgraft ctl report": "Write pgraft-report-TIME.json" },
    options: { noLogs: flagOption("Leave the logs out") },
    args: { file: optionalArgument(FILE_TYPE, "A new file, or - for standard output") },
    run: async ({ options, args }, session) => {
      const { io, output } = session;
      const report = await session.client.call("GET /v1/report", { lines: options.noLogs ? 0 : null });
      const { missing } = report;
      for (const why of missing) await session.note(`Not in the report: ${why}`);
      if (args.file === "-") {
        await io.out(await formatData(output === "table" ? "json" : output, report));
        return;
      }
      const time = io.now().toISOString().replaceAll(/[-:]|\.\d+/g, "");
      const file = args.file ?? `pgraft-report-${time}.json`;
      await writeNewFile(file, await formatData("json", report));
      await session.printSuccess({ file, missing }, `Wrote ${escapeLine(file)}; read it before you publish it`);
    },
  }),
];

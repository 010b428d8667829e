/**
 * `ctl logs` and `ctl logs level`. Logs are read through the API in pages, so any node can show those of any other.
 *
 * @module
 */
import { pause, systemClock } from "../../../base/mod.ts";
import { type LogPageJson, MAX_LOG_PAGE_LINES } from "../../../server/health/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption, optionalArgument, optionWithDefault } from "../../framework/options.ts";
import { formatLines } from "../../framework/text.ts";
import { choiceType, wholeNumberType } from "../../framework/value_types.ts";
import { ApiFailure } from "../api_failure.ts";
import { ctlCommand } from "../command.ts";
import { NODE_TYPE } from "../node_names.ts";
import type { CtlSession } from "../session.ts";

const FOLLOW_INTERVAL_MS = 250;
/** The HTTP statuses that end `--follow`. Retrying does not help against a revoked token or a removed member. */
const FINAL_STATUSES: readonly number[] = [400, 401, 403, 404];

const LEVEL_TYPE = choiceType("LEVEL", ["debug", "info", "warning", "error", "configured"]);

async function printLines(session: CtlSession, lines: readonly string[]): Promise<void> {
  for (const line of lines) await session.printItem({ line }, formatLines(line));
}

/** Whether a failed request may succeed later, as after a restart of the node. */
function isTransient(error: unknown): error is CommandFailure {
  if (error instanceof ApiFailure) return !FINAL_STATUSES.includes(error.problem.status);
  return error instanceof CommandFailure;
}

/**
 * Prints the lines after the cursor `start` until Ctrl-C. An outage of the node is reported once, and waited out.
 */
async function followLog(session: CtlSession, start: string, read: (after: string) => Promise<LogPageJson>): Outcome {
  const { signal } = session;
  let cursor = start;
  let hasReportedOutage = false;
  while (!signal.aborted) {
    let lines: readonly string[] = [];
    try {
      const page = await read(cursor);
      hasReportedOutage = false;
      if (page.may_lack_lines) {
        await session.note(
          "Lines may be missing here: the node restarted, or logged faster than the log could be read",
        );
      }
      lines = page.lines;
      cursor = page.cursor;
    } catch (error) {
      if (!isTransient(error)) throw error;
      if (!hasReportedOutage && !signal.aborted) await session.note(`${error.message}; retrying until Ctrl-C`);
      hasReportedOutage = true;
    }

    await printLines(session, lines);
    await pause(systemClock(), FOLLOW_INTERVAL_MS, signal);
  }
  return EXIT.interrupted;
}

export const LOGS_COMMAND: CliCommand = ctlCommand({
  path: "ctl logs",
  aliases: ["ctl show logs", "ctl node logs"],
  summary: "Show a node's logs and events, or set its log level",
  about: [
    "Shows up to 1000 lines that pgraft has logged since it started; older lines are in the node's journal or " +
    "log file. The last 1 MB of the PostgreSQL log is available. Logs can contain SQL statements, so this " +
    "command requires the administer permission.",
  ],
  examples: {
    "pgraft ctl logs 2": "Print the recent pgraft log of node 2",
    "pgraft ctl logs 2 --postgresql --follow": "Follow the PostgreSQL log of node 2",
  },
  options: {
    postgresql: flagOption("Show the PostgreSQL log instead of the pgraft log", { short: "p" }),
    lines: optionWithDefault(wholeNumberType("N", 0, MAX_LOG_PAGE_LINES), "50", "How many past lines to print", {
      short: "n",
    }),
    follow: flagOption("Print new lines until Ctrl-C, even across node restarts", { short: "f" }),
  },
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name; by default the contacted node") },
  run: async ({ options, args }, session) => {
    const { client, output } = session;
    const id = args.node ?? (await client.call("GET /v1/status")).id;
    // Without a cursor, this reads the last --lines lines. With one, it reads as many later lines as a page holds.
    const read = (after: string | null): Promise<LogPageJson> =>
      client.call("GET /v1/nodes/:id/logs", {
        id,
        postgresql: options.postgresql,
        lines: after === null ? options.lines : MAX_LOG_PAGE_LINES,
        after,
      });

    const { lines, cursor, may_lack_lines: gap } = await read(null);
    if (gap) await session.note("Older lines can be read only on the node's host");
    const printsLineByLine = options.follow || output === "table";
    if (printsLineByLine) await printLines(session, lines);
    else await session.print({ lines });
    return options.follow ? await followLog(session, cursor, read) : EXIT.ok;
  },
});

export const LOG_LEVEL_COMMAND: CliCommand = ctlCommand({
  path: "ctl logs level",
  summary: "Show or set the contacted node's log level",
  about: [
    'The level overrides the configuration until pgraft restarts. Use "configured" to remove the override.',
  ],
  examples: {
    "pgraft ctl logs level debug": "Enable debug logging",
    "pgraft ctl logs level configured": "Restore the configured log level",
  },
  args: { level: optionalArgument(LEVEL_TYPE, "The new log level; omit to show the current level") },
  run: async ({ args: { level } }, session) => {
    // To the API, a null level removes the override. A null argument means that the level is only shown.
    const body = { level: level === "configured" ? null : level };
    const response = level === null
      ? await session.client.call("GET /v1/log-level")
      : await session.client.call("PUT /v1/log-level", { body });
    const message = `Log level: ${response.level} (configured: ${response.configured})`;
    await session.printSuccess(response, message);
  },
});

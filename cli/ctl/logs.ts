import { pause, systemClock } from "../../base/mod.ts";
import {
  LOG_PAGE_RESPONSE,
  type LogPageJson,
  MAX_LOG_PAGE_LINES,
  STATUS_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption, optionalArgument, optionWithDefault } from "../options.ts";
import { escapeLines } from "../style.ts";
import { wholeNumberType } from "../text_types.ts";
import { inspectMembers } from "./inspect.ts";
import { NODE_TYPE } from "./node_names.ts";
import { formatData, formatStreamItem } from "./output.ts";
import { ApiFailure } from "./problem.ts";
import { formatQuery } from "./query.ts";
import { ctlCommand, type CtlSession, printNote } from "./session.ts";

const DEFAULT_LINES = 50;
const FOLLOW_INTERVAL_MS = 250;
/** Waiting does not mend a revoked token or a removed member. */
const FINAL_STATUSES: readonly number[] = [400, 401, 403, 404];

async function printLines(
  { io, output }: CtlSession,
  lines: readonly string[],
): Promise<void> {
  await io.out(
    lines.map((line) =>
      output === "table"
        ? `${escapeLines(line)}\n`
        : formatStreamItem(output, { line })
    ).join(""),
  );
}

async function followLog(
  session: CtlSession,
  start: string,
  read: (after: string) => Promise<LogPageJson>,
): Promise<number> {
  const { signal } = session;
  let cursor = start;
  let isAway = false;
  while (!signal.aborted) {
    const page = await read(cursor).catch(async (error) => {
      const isFinal = error instanceof ApiFailure &&
        FINAL_STATUSES.includes(error.problem.status);
      if (isFinal || !(error instanceof CommandFailure)) throw error;
      if (!isAway && !signal.aborted) {
        await printNote(session, `${error.message}; retrying until Ctrl-C`);
      }
      return null;
    });
    isAway = page === null;
    if (page?.gap) {
      await printNote(
        session,
        "Lines may be missing here: the node restarted, or logged faster than this could read",
      );
    }
    await printLines(session, page?.lines ?? []);
    cursor = page?.cursor ?? cursor;
    await pause(systemClock(), FOLLOW_INTERVAL_MS, signal);
  }
  return EXIT.interrupted;
}

/** `pgraft ctl logs`. */
export const LOGS_COMMAND: CliCommand = ctlCommand({
  path: "ctl logs",
  aliases: ["ctl show logs", "ctl nodes logs"],
  summary: "Print the log of a node's agent or PostgreSQL",
  about: [
    "An agent remembers its last 1000 lines since its start; older ones are in its journal or log file. " +
    "Of PostgreSQL's log, the last megabyte is at hand. Logs may hold statements, so this needs the right to administer.",
  ],
  examples: [
    {
      line: "pgraft ctl logs 2",
      does: "Print the last lines of node 2's agent",
    },
    {
      line: "pgraft ctl logs 2 --postgresql --follow",
      does: "Follow its PostgreSQL",
    },
  ],
  options: {
    postgresql: flagOption({
      short: "p",
      help: "PostgreSQL's log instead of the agent's",
    }),
    lines: optionWithDefault(
      wholeNumberType("N", 0, MAX_LOG_PAGE_LINES),
      DEFAULT_LINES,
      {
        short: "n",
        help: "How many past lines to print",
        fallback: `default ${DEFAULT_LINES}`,
      },
    ),
    follow: flagOption({
      short: "f",
      help: "Print new lines until Ctrl-C, also across the node's restarts",
    }),
  },
  args: {
    node: optionalArgument(NODE_TYPE, "The node; default the contacted one"),
  },
  run: async ({ options, args }, session) => {
    const { client, io, output } = session;
    const id = args.node ??
      (await client.get(STATUS_RESPONSE, "/v1/status")).id;
    const read = (after: string | null): Promise<LogPageJson> => {
      const query = formatQuery({
        postgresql: options.postgresql ? "true" : null,
        lines: String(after === null ? options.lines : MAX_LOG_PAGE_LINES),
        after,
      });
      return inspectMembers(
        session,
        LOG_PAGE_RESPONSE,
        `/v1/nodes/${id}/logs${query}`,
      );
    };
    const { lines, cursor, gap } = await read(null);
    if (gap) {
      await printNote(
        session,
        "Older lines can be read only on the node's machine",
      );
    }
    if (options.follow || output === "table") await printLines(session, lines);
    else await io.out(formatData(output, { lines }));
    return options.follow ? await followLog(session, cursor, read) : EXIT.ok;
  },
});

import {
  formatDuration,
  pause,
  systemClock,
  type ValueType,
} from "../../base/mod.ts";
import {
  LOG_APPEND_RESPONSE,
  LOG_ENTRIES_RESPONSE,
  LOG_ENTRY_RESPONSE,
  LOG_WAIT_RESPONSE,
  type LogEntryJson,
} from "../../server/kv/schemas.ts";
import type { JsonOf } from "../../server/platform/http/schemas.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineGroup,
  flagOption,
  optionalArgument,
  optionWithDefault,
  requiredArgument,
  textType,
  wholeNumberType,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { type CtlClient, formatQuery } from "./client.ts";
import { formatCell, formatStreamItem } from "./output.ts";
import {
  BASE64_INPUT_OPTION,
  BASE64_OUTPUT_OPTION,
  FILE_OPTION,
  formatPayload,
  payloadField,
  printPayload,
  readPayload,
  STALE_OPTION,
} from "./payload.ts";
import { ApiFailure } from "./problem.ts";
import {
  ctlCommand,
  type CtlSession,
  printResult,
  printSuccess,
} from "./session.ts";

const DEFAULT_LIMIT = 100;
const DEFAULT_TAIL = 10;
const INDEX_TYPE: ValueType<number> = wholeNumberType("INDEX", 1);
/** How many entries are read at a time. */
const PAGE = 100;
/** The retry delay for an entry that was reported as applied but cannot be read yet. */
const UNREAD_PAUSE_MS = 50;
/** The length of one long poll. It is short, so that a dead node is noticed. */
const WAIT_ROUND_MS = 1000;

const APPEND: CliCommand = ctlCommand({
  path: "ctl log append",
  summary:
    "Append an entry to the log, and print its index once it is committed",
  examples: [
    { line: "pgraft ctl log append 'order 1 paid'", does: "Append a text" },
    {
      line: "pgraft ctl log append --file event.bin",
      does: "Append a file",
    },
    {
      line:
        "index=$(pgraft ctl log append hello) && pgraft ctl log wait $index",
      does: "Append, then wait until the contacted node has it",
    },
  ],
  options: { file: FILE_OPTION, base64: BASE64_INPUT_OPTION },
  args: {
    data: optionalArgument(textType("DATA"), "The data; - for standard input"),
  },
  run: async ({ options, args }, session) => {
    const { file, base64 } = options;
    const payload = await readPayload(session, {
      text: args.data,
      file,
      base64,
      name: "DATA",
    });
    const answer = await session.client.call(LOG_APPEND_RESPONSE, {
      method: "POST",
      path: "/v1/log",
      body: payloadField(payload, "data"),
      isIdempotent: true,
    });
    await printResult(session, answer, formatCell(answer.index));
    return EXIT.ok;
  },
});

async function readEntry(
  session: CtlSession,
  index: number,
  options: { readonly stale: boolean; readonly base64: boolean },
): Promise<number> {
  const query = formatQuery({ stale: options.stale ? "true" : null });
  const answer = await session.client.get(
    LOG_ENTRY_RESPONSE,
    `/v1/log/${index}${query}`,
  );
  if (session.output !== "table") await printResult(session, answer, "");
  else await printPayload(session, answer, "data", options.base64);
  return EXIT.ok;
}

const READ: CliCommand = ctlCommand({
  path: "ctl log read",
  summary: "Print an entry of the log, or many",
  about: [
    "One entry goes to a program byte for byte; many are lines of index and data, with control " +
    "characters escaped.",
  ],
  examples: [
    { line: "pgraft ctl log read 7", does: "Print the data of entry 7" },
    {
      line: "pgraft ctl log read --from 100 --limit 50",
      does: "Print entries 100 to 149",
    },
  ],
  options: {
    from: optionWithDefault(INDEX_TYPE, 1, {
      help: "The first entry, if no INDEX is given",
      fallback: "default 1",
    }),
    limit: optionWithDefault(wholeNumberType("N", 1), DEFAULT_LIMIT, {
      short: "n",
      help: "The maximum number of entries, if no INDEX is given",
      fallback: `default ${DEFAULT_LIMIT}`,
    }),
    stale: STALE_OPTION,
    base64: BASE64_OUTPUT_OPTION,
  },
  args: {
    index: optionalArgument(INDEX_TYPE, "The entry; else many are printed"),
  },
  run: async ({ options, args }, session) => {
    const { from, limit, stale, base64 } = options;
    if (args.index !== null) {
      return await readEntry(session, args.index, { stale, base64 });
    }
    const query = formatQuery({
      from: String(from),
      limit: String(limit),
      stale: stale ? "true" : null,
    });
    const answer = await session.client.get(
      LOG_ENTRIES_RESPONSE,
      `/v1/log${query}`,
    );
    if (session.output !== "table") await printResult(session, answer, "");
    else await printEntries(session, answer.entries, base64);
    return EXIT.ok;
  },
});

const TAIL: CliCommand = ctlCommand({
  path: "ctl log tail",
  summary: "Print the last entries of the log, and optionally follow it",
  about: ["With --json: a line of JSON for each entry."],
  examples: [
    { line: "pgraft ctl log tail", does: "Print the last 10" },
    {
      line: "pgraft ctl log tail -n 1 --follow",
      does: "Print the last, then each new one until Ctrl-C",
    },
  ],
  options: {
    lines: optionWithDefault(wholeNumberType("N", 0), DEFAULT_TAIL, {
      short: "n",
      help: "How many of the last entries",
      fallback: `default ${DEFAULT_TAIL}`,
    }),
    follow: flagOption({ short: "f", help: "Keep printing new entries" }),
    base64: BASE64_OUTPUT_OPTION,
  },
  args: {},
  run: ({ options }, session) => tailLog(session, options),
});

const WAIT: CliCommand = ctlCommand({
  path: "ctl log wait",
  summary: "Wait until an entry is committed and applied on the contacted node",
  about: ["Exits 4 if the entry is not applied within --timeout."],
  examples: [{
    line: "pgraft ctl log wait 42 --timeout 1min",
    does: "Wait for entry 42 for up to a minute",
  }],
  options: {},
  args: { index: requiredArgument(INDEX_TYPE, "The entry") },
  run: async ({ args }, session) => {
    const { client, timeoutMs } = session;
    const deadlineMs = performance.now() + timeoutMs;
    for (;;) {
      const leftMs = deadlineMs - performance.now();
      const there = leftMs <= 0
        ? null
        : await awaitEntry(client, args.index, leftMs);
      if (there !== null) {
        await printSuccess(
          session,
          there.body,
          `Entry ${args.index} is applied`,
        );
        return EXIT.ok;
      }
      if (performance.now() < deadlineMs) continue;
      throw new CommandFailure(
        `Entry ${args.index} was not applied within ${
          formatDuration(timeoutMs)
        }`,
        EXIT.unknown,
        ["Allow more with --timeout"],
      );
    }
  },
});

/** `pgraft ctl log`. */
export const LOG_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl log",
    summary: "Append to and read the replicated log",
    examples: [
      { line: "pgraft ctl log append hello", does: "Append an entry" },
      { line: "pgraft ctl log tail --follow", does: "Follow the log" },
    ],
    options: {},
  }),
  APPEND,
  READ,
  TAIL,
  WAIT,
];

/**
 * Prints entries of the log, a line each.
 *
 * @param session The session.
 * @param entries The entries.
 * @param base64 Whether to print their data in base64.
 */
async function printEntries(
  { io, output }: CtlSession,
  entries: readonly LogEntryJson[],
  base64: boolean,
): Promise<void> {
  for (const entry of entries) {
    await io.out(
      output === "table"
        ? `${
          escapeLine(`${entry.index}  ${formatPayload(entry, "data", base64)}`)
        }\n`
        : formatStreamItem(output, entry),
    );
  }
}

/** Options of {@linkcode tailLog}. */
interface TailOptions {
  /** The number of entries to print. */
  readonly lines: number;
  /** Whether to keep printing new entries. */
  readonly follow: boolean;
  readonly base64: boolean;
}

async function readPage(
  { client }: CtlSession,
  from: number | null,
  limit: number,
): Promise<JsonOf<typeof LOG_ENTRIES_RESPONSE>> {
  const query = formatQuery({
    from: from === null ? null : String(from),
    limit: String(limit),
  });
  return await client.get(LOG_ENTRIES_RESPONSE, `/v1/log${query}`);
}

/** Prints all entries from an index on, and returns the next index. */
async function printFrom(
  session: CtlSession,
  from: number,
  base64: boolean,
): Promise<number> {
  let next = from;
  for (;;) {
    const page = await readPage(session, next, PAGE);
    const { entries } = page;
    await printEntries(session, entries, base64);
    const last = entries.at(-1)?.index;
    if (last === undefined || last < next) return next;
    next = last + 1;
    if (last >= page.last_index) return next;
  }
}

async function follow(
  session: CtlSession,
  from: number,
  base64: boolean,
): Promise<number> {
  const { client, signal } = session;
  let next = from;
  while (!signal.aborted) {
    const there = await awaitEntry(client, next, session.timeoutMs);
    if (there === null) continue;
    const after = await printFrom(session, next, base64);
    if (after === next) await pause(systemClock(), UNREAD_PAUSE_MS, signal);
    next = after;
  }
  return EXIT.interrupted;
}

/**
 * Prints the last entries of the log and, with `follow`, new ones.
 *
 * @param session The session.
 * @param options The entries to print, and their encoding.
 * @returns The exit code.
 */
async function tailLog(
  session: CtlSession,
  options: TailOptions,
): Promise<number> {
  const { lines, base64 } = options;
  const ends = await readPage(session, null, 1);
  const last = ends.last_index;
  const first = ends.first_index;
  const from = Math.max(1, first, last - lines + 1);
  const next = last < from ? from : await printFrom(session, from, base64);
  return options.follow ? await follow(session, next, base64) : EXIT.ok;
}

function isTimeout(error: unknown): boolean {
  return error instanceof ApiFailure &&
    error.problem.code === "outcome_unknown";
}

/**
 * Waits for a log entry with one long poll.
 *
 * @param client The client.
 * @param index The entry.
 * @param longestMs The maximum wait.
 * @returns The response, or null if the entry was not applied in time.
 */
async function awaitEntry(
  client: CtlClient,
  index: number,
  longestMs: number,
): Promise<{ readonly body: unknown } | null> {
  const roundMs = Math.min(WAIT_ROUND_MS, longestMs, client.nodeTimeoutMs / 2);
  const timeoutMs = Math.max(1, Math.floor(roundMs));
  const path = `/v1/log/wait?index=${index}&timeout_ms=${timeoutMs}`;
  try {
    // Disable retries: status 504 is an expected result here.
    return {
      body: await client.call(LOG_WAIT_RESPONSE, {
        method: "GET",
        path,
        isIdempotent: false,
      }),
    };
  } catch (error) {
    if (isTimeout(error)) return null;
    throw error;
  }
}

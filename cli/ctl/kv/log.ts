/**
 * `ctl raft log`: appends to, reads and follows the replicated log that applications can use.
 *
 * @module
 */
import { formatDuration, pause, systemClock, type ValueType } from "../../../base/mod.ts";
import type { LogEntryJson } from "../../../server/kv/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, EXIT } from "../../framework/failure.ts";
import { flagOption, optionalArgument, optionWithDefault, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { textType, wholeNumberType } from "../../framework/value_types.ts";
import { ApiFailure } from "../api_failure.ts";
import type { CtlClient } from "../client.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";
import {
  BASE64_INPUT_OPTION,
  BASE64_OUTPUT_OPTION,
  FILE_OPTION,
  formatPayload,
  type PayloadFormat,
  printPayload,
  readPayload,
  STALE_OPTION,
} from "./payload.ts";

const INDEX_TYPE: ValueType<number> = wholeNumberType("INDEX", 1);
/** How many entries are read at a time. */
const PAGE_SIZE = 100;
/** The retry delay for an entry that was reported as applied but cannot be read yet. */
const UNREAD_PAUSE_MS = 50;
/** The length of one long poll. It is short, so that a dead node is noticed. */
const LONG_POLL_MS = 1000;

async function printEntries(
  session: CtlSession,
  entries: readonly LogEntryJson[],
  format: PayloadFormat,
): Promise<void> {
  for (const entry of entries) {
    const line = escapeLine(`${entry.index}  ${formatPayload(entry, "data", format)}`);
    await session.printItem(entry, `${line}\n`);
  }
}

/** Prints all entries from an index on, and returns the next index. */
async function printFrom(session: CtlSession, from: number, format: PayloadFormat): Promise<number> {
  let next = from;
  for (;;) {
    const page = await session.client.call("GET /v1/log", { from: next, limit: PAGE_SIZE });
    const { entries } = page;
    await printEntries(session, entries, format);

    const lastEntry = entries.at(-1);
    // Without a new entry, the next request would be the same as this one.
    if (lastEntry === undefined || lastEntry.index < next) return next;
    next = lastEntry.index + 1;
    const isAtEndOfLog = lastEntry.index >= page.last_index;
    if (isAtEndOfLog) return next;
  }
}

/** Waits for a log entry with one long poll. Returns null if it is not applied yet. */
function pollForEntry(client: CtlClient, index: number, maxWaitMs: number): Promise<object | null> {
  // The node must respond well before the client's timeout, or it would look unreachable.
  const roundMs = Math.min(LONG_POLL_MS, maxWaitMs, client.nodeTimeoutMs / 2);
  return client.call("GET /v1/log/wait", { index, timeout_ms: Math.max(1, Math.floor(roundMs)) }).catch((error) => {
    // This is how the API reports that the poll has timed out.
    if (error instanceof ApiFailure && error.problem.code === "outcome_unknown") return null;
    throw error;
  });
}

/** Prints each entry from an index on as soon as it is applied, until Ctrl-C. */
async function followEntries(session: CtlSession, from: number, format: PayloadFormat): Outcome {
  const { client, signal, timeoutMs } = session;
  let next = from;
  while (!signal.aborted) {
    if (!await pollForEntry(client, next, timeoutMs)) continue;
    const after = await printFrom(session, next, format);
    if (after === next) await pause(systemClock(), UNREAD_PAUSE_MS, signal);
    next = after;
  }
  return EXIT.interrupted;
}

export const LOG_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl raft log",
    summary: "Append to and read the replicated log",
    examples: {
      "pgraft ctl raft log append hello": "Append an entry",
      "pgraft ctl raft log tail --follow": "Follow the log",
    },
  },
  ctlCommand({
    path: "ctl raft log append",
    summary: "Append an entry to the log, and print its index once it is committed",
    examples: {
      "pgraft ctl raft log append 'order 1 paid'": "Append a string",
      "pgraft ctl raft log append --file event.bin": "Append a file",
      "index=$(pgraft ctl raft log append hello) && pgraft ctl raft log wait $index":
        "Append, then wait until the contacted node has applied the entry",
    },
    options: { file: FILE_OPTION, base64: BASE64_INPUT_OPTION },
    args: { data: optionalArgument(textType("DATA"), "The data; - for standard input") },
    run: async ({ options, args }, session) => {
      const response = await session.client.call("POST /v1/log", {
        body: await readPayload(session.io, "data", args.data, options),
      });
      await session.print(response, formatCell(response.index));
    },
  }),
  ctlCommand({
    path: "ctl raft log read",
    summary: "Print one log entry or a range of entries",
    about: [
      "When output is redirected, a single entry is written byte for byte. A range is printed as one line per " +
      "entry (index and data), with control characters escaped.",
    ],
    examples: {
      "pgraft ctl raft log read 7": "Print the data of entry 7",
      "pgraft ctl raft log read --from 100 --limit 50": "Print entries 100 to 149",
    },
    options: {
      from: optionWithDefault(INDEX_TYPE, "1", "The first entry, if no INDEX is given"),
      limit: optionWithDefault(wholeNumberType("N", 1), "100", "The maximum number of entries, if no INDEX is given", {
        short: "n",
      }),
      stale: STALE_OPTION,
      base64: BASE64_OUTPUT_OPTION,
    },
    args: { index: optionalArgument(INDEX_TYPE, "The log entry's index; omit to print a range") },
    run: async ({ options, args }, session) => {
      const { from, limit, stale } = options;
      if (args.index !== null) {
        const entry = await session.client.call("GET /v1/log/:index", { index: args.index, stale });
        return await printPayload(session, entry, "data", options);
      }
      const response = await session.client.call("GET /v1/log", { from, limit, stale });
      if (session.output === "table") await printEntries(session, response.entries, options);
      else await session.print(response);
    },
  }),
  ctlCommand({
    path: "ctl raft log tail",
    summary: "Print the last entries of the log, and optionally follow it",
    about: ["With --json, each entry is one line of JSON."],
    examples: {
      "pgraft ctl raft log tail": "Print the last 10 entries",
      "pgraft ctl raft log tail -n 1 --follow": "Print the last entry, then each new one until Ctrl-C",
    },
    options: {
      lines: optionWithDefault(wholeNumberType("N", 0), "10", "The number of entries to print", { short: "n" }),
      follow: flagOption("Keep printing new entries", { short: "f" }),
      base64: BASE64_OUTPUT_OPTION,
    },
    run: async ({ options }, session) => {
      const { lines, follow } = options;
      const bounds = await session.client.call("GET /v1/log", { limit: 1 });
      // Start `lines` entries before the end, but not before the oldest retained entry. Indexes start at 1.
      let next = Math.max(1, bounds.first_index, bounds.last_index - lines + 1);
      if (next <= bounds.last_index) next = await printFrom(session, next, options);
      if (!follow) return EXIT.ok;

      return await followEntries(session, next, options);
    },
  }),
  ctlCommand({
    path: "ctl raft log wait",
    summary: "Wait until an entry is committed and applied on the contacted node",
    about: ["Exits with code 4 if the entry is not applied within --timeout."],
    examples: { "pgraft ctl raft log wait 42 --timeout 1min": "Wait for entry 42 for up to a minute" },
    args: { index: requiredArgument(INDEX_TYPE, "The log entry's index") },
    run: async ({ args }, session) => {
      const { client, timeoutMs } = session;
      const { clock } = session.io;
      const deadlineMs = clock.nowMs() + timeoutMs;
      for (let leftMs = timeoutMs; leftMs > 0; leftMs = deadlineMs - clock.nowMs()) {
        const response = await pollForEntry(client, args.index, leftMs);
        if (response) return await session.printSuccess(response, `Entry ${args.index} is applied`);
      }
      throw new CommandFailure(
        `Entry ${args.index} was not applied within ${formatDuration(timeoutMs)}`,
        EXIT.unknown,
        ["Increase --timeout to wait longer"],
      );
    },
  }),
];

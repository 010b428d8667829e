import { pause, systemClock } from "../../base/mod.ts";
import { type JsonOf, LOG_ENTRIES_RESPONSE } from "../../server/schemas/mod.ts";
import { EXIT } from "../exit_codes.ts";
import { printEntries } from "./log_entries.ts";
import { awaitEntry } from "./log_wait.ts";
import { formatQuery } from "./query.ts";
import type { CtlSession } from "./session.ts";

/** How many entries are read at a time. */
const PAGE = 100;
/** The retry delay for an entry that was reported as applied but cannot be read yet. */
const UNREAD_PAUSE_MS = 50;

/** Options of {@linkcode tailLog}. */
export interface TailOptions {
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
export async function tailLog(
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

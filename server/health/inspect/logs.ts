import { createHash } from "node:crypto";
import { nullIfMissing, readFully } from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { RecentLogEvent } from "../../platform/observe/logging.ts";
import { isSecretName, REDACTED, redactText } from "../../platform/observe/redact.ts";
import type { LogPageJson } from "../schemas.ts";

/** Even as JSON, where a byte may take six, a page fits one message between nodes. */
const MAX_PAGE_BYTES = 1024 * 1024;
/** A cursor holds a digest of this many bytes before it, because rotation keeps the file and replaces its content. */
const MARK_BYTES = 256;
const LINE_FEED = 10;
/** A shorter secret is hidden where it is set, but not searched for: it would match everywhere. */
const MIN_SEARCHED_CHARS = 6;
/** Commands, connection strings and the parameters of extensions may hold anything. */
const FREE_PARAMETER = /command|conninfo|\./i;
const HBA_OPTIONS = /"?\w+"?=.*/s;

/** Which part of a log is wanted. */
export interface LogPageRequest {
  /** The most lines to return. */
  readonly lines: number;
  /** The cursor of the previous page; empty for the end of the log. */
  readonly after: string;
}

function parseCursor(cursor: string): { mark: string; at: number } {
  const [, mark, at] = /^(\w+)-(\d{1,15})$/.exec(cursor) ?? [];
  if (mark !== undefined) return { mark, at: Number(at) };
  throw new Problem("bad_request", "after: give the cursor of a response");
}

/**
 * Returns a part of the agent's log.
 *
 * @param run Tells this process from earlier ones.
 */
export function pageOfAgentLog(
  events: readonly RecentLogEvent[],
  run: string,
  { lines, after }: LogPageRequest,
): LogPageJson {
  const newest = events.at(-1)?.sequence ?? 0;
  const { mark, at } = after === "" ? { mark: run, at: Math.max(0, newest - lines) } : parseCursor(after);
  const seen = mark === run ? at : 0;
  const page = events.filter(({ sequence }) => sequence > seen).slice(0, lines);
  return {
    lines: page.map(({ atMs, level, source, message }) => {
      const time = new Date(atMs).toISOString();
      return `${time} ${level.toUpperCase().padEnd(7)} ${source}: ${message}`;
    }),
    cursor: `${run}-${page.at(-1)?.sequence ?? seen}`,
    gap: mark !== run || (page[0]?.sequence ?? 0) > seen + 1,
  };
}

/** Reads up to `length` bytes. A missing file counts as empty. */
async function readRange(path: string, from: number, length: number): Promise<Uint8Array> {
  using file = await nullIfMissing(Deno.open(path));
  const left = file === null ? 0 : (await file.stat()).size - from;
  if (file === null || left <= 0) return new Uint8Array();
  const bytes = new Uint8Array(Math.min(length, left));
  await file.seek(from, Deno.SeekMode.Start);
  return bytes.subarray(0, await readFully(file, bytes));
}

/** The cursor behind `bytes`, which begin at `from` in their file. */
function cursorBehind(from: number, bytes: Uint8Array): string {
  const hash = createHash("sha256").update(bytes.subarray(-MARK_BYTES));
  return `${hash.digest("hex").slice(0, 12)}-${from + bytes.length}`;
}

function linesOf(bytes: Uint8Array): string[] {
  if (bytes.length === 0) return [];
  return new TextDecoder().decode(bytes).replace(/\n$/, "").split("\n");
}

async function readTail(path: string, count: number, maxBytes: number): Promise<{ page: LogPageJson; size: number }> {
  const size = (await nullIfMissing(Deno.stat(path)))?.size ?? 0;
  const from = Math.max(0, size - maxBytes);
  const bytes = await readRange(path, from, maxBytes);
  const whole = bytes.subarray(0, bytes.lastIndexOf(LINE_FEED) + 1);
  const all = linesOf(whole).slice(from === 0 ? 0 : 1);
  const lines = all.slice(Math.max(0, all.length - count));
  const gap = from > 0 && lines.length < count;
  return { page: { lines, cursor: cursorBehind(from, whole), gap }, size };
}

/** Returns null if the cursor is not one of this file. */
async function readAfter(path: string, { lines, after }: LogPageRequest): Promise<LogPageJson | null> {
  const { at } = parseCursor(after);
  const from = Math.max(0, at - MARK_BYTES);
  const bytes = await readRange(path, from, MAX_PAGE_BYTES);
  const start = at - from;
  if (cursorBehind(from, bytes.subarray(0, start)) !== after) return null;
  let end = start;
  for (let count = 0; count < lines; count++) {
    const next = bytes.indexOf(LINE_FEED, end) + 1;
    // A line that is longer than a page comes in pieces.
    if (next === 0 && count === 0 && bytes.length === MAX_PAGE_BYTES) end = bytes.length;
    if (next === 0) break;
    end = next;
  }
  return { lines: linesOf(bytes.subarray(start, end)), cursor: cursorBehind(from, bytes.subarray(0, end)), gap: false };
}

/** Returns a part of PostgreSQL's log, also across its last rotation. */
export async function readServerLogPage(path: string, request: LogPageRequest): Promise<LogPageJson> {
  const rotated = `${path}.1`;
  if (request.after === "") {
    const { page, size } = await readTail(path, request.lines, MAX_PAGE_BYTES);
    const lacking = request.lines - page.lines.length;
    if (lacking === 0 || page.gap) return page;
    const older = (await readTail(rotated, lacking, MAX_PAGE_BYTES - size)).page;
    return { ...page, lines: [...older.lines, ...page.lines], gap: older.gap };
  }
  const page = await readAfter(path, request);
  if (page !== null) return page;
  const rest = await readAfter(rotated, request);
  if (rest !== null && rest.lines.length > 0) return rest;
  const after = cursorBehind(0, new Uint8Array());
  const first = await readServerLogPage(path, { ...request, after });
  return { ...first, gap: rest === null };
}

const SEVERITY =
  /^(?!\t)(.*?\b(LOG|WARNING|ERROR|FATAL|PANIC|HINT|DETAIL|STATEMENT|CONTEXT|QUERY|NOTICE|INFO|DEBUG): {2})(.*)$/s;
/** What precedes a statement or a value in the server's own messages. */
const BEFORE_VALUE =
  /(statement: |\b(?:execute|parse|bind) .{0,200}?: |plan:|changed to |parameter "[^"]*": |command:? (?=")|cron job \d+ ).*/s;
/** How the server's own LOG lines begin. Extensions and functions write such lines too, with anything in them. */
const KNOWN_LOG_STARTS = [
  "starting (?:PostgreSQL|backup recovery|archive recovery|point-in-time)|listening on|database system ",
  "received (?:SIGHUP|promote|\\w+ shutdown)|shutting down|aborting any active|issuing SIG|abnormal database",
  "terminating (?:any other|walsender|walreceiver)|all server processes|restarting|entering standby",
  "(?:server|startup|checkpointer|archiver|WAL \\w+|background \\w+|client|autovacuum \\w+) .*\\(PID \\d+\\)",
  "(?:checkpoint|restartpoint)s? (?:starting|complete|are occurring)|redo |consistent recovery|completed backup",
  "recovery (?:restart point|stopping|has paused|still waiting)|archive (?:recovery|command)|restored log file",
  "(?:re)?started (?:WAL )?streaming|replication terminated|fetching timeline|(?:selected )?new (?:target )?timeline",
  'primary server contains|waiting for WAL|last completed transaction|standby "|invalidating obsolete',
  "invalid (?:record length|magic number|resource manager)|unexpected (?:pageaddr|EOF)|record with incorrect",
  "could not (?:accept|bind|connect|fork|fsync|open|read|receive|send|write) |incomplete startup packet",
  "connection (?:received|authenticated|authorized)|disconnection|process \\d+ |automatic (?:vacuum|analyze)",
  'parameter "|configuration file |duration: |statement: |execute |temporary file: ',
];
const KNOWN_LOG = new RegExp(`^(?:${KNOWN_LOG_STARTS.join("|")})`);

/** The parts of a configuration that may hold secrets. */
interface RedactableConfig {
  readonly parameters: Readonly<Record<string, string>>;
  readonly hba?: readonly NamedHbaRule[];
}

/** Hides the values of a configuration that may be secret, and lists them for {@linkcode redactDeeply}. */
export function redactConfig<C extends RedactableConfig>(config: C): { shown: C; secrets: string[] } {
  const secrets: string[] = [];
  const hide = (text: string): string => {
    secrets.push(text);
    return REDACTED;
  };
  const parameters = Object.fromEntries(
    Object.entries(config.parameters).map(([name, value]) => {
      const isSecret = FREE_PARAMETER.test(name) || (isSecretName(name) && name !== "password_encryption");
      return [name, isSecret ? hide(value) : value];
    }),
  );
  const hba = config.hba?.map(({ name, rule }) => ({ name, rule: rule.replace(HBA_OPTIONS, hide) }));
  return { shown: { ...config, parameters, hba }, secrets };
}

/** Keeps the server's own messages. Statements, their details, quoted values and the output of programs go. */
export function redactServerLog(lines: readonly string[]): string[] {
  return lines.map((line) => {
    const [, head = "", severity = "", message = ""] = SEVERITY.exec(line) ?? [];
    const isKnown = severity === "LOG" && KNOWN_LOG.test(message);
    if (isKnown || ["FATAL", "PANIC"].includes(severity)) return head + message.replace(BEFORE_VALUE, `$1${REDACTED}`);
    if (["WARNING", "ERROR"].includes(severity)) return head + message.replace(/["'].*|(?<=: ).*/s, REDACTED);
    return head + REDACTED;
  });
}

/** Hides known secrets, and whatever looks like one, in every text of a JSON value. */
export function redactDeeply<T>(value: T, secrets: readonly string[]): T {
  // The agent's log quotes values as JSON does.
  const searched = secrets.filter(({ length }) => length >= MIN_SEARCHED_CHARS)
    .flatMap((one) => [one, JSON.stringify(one).slice(1, -1)])
    .toSorted((a, b) => b.length - a.length);
  const redact = (text: string): string =>
    redactText(searched.reduce((rest, one) => rest.replaceAll(one, REDACTED), text));
  return JSON.parse(JSON.stringify(value), (_name, one) => typeof one === "string" ? redact(one) : one);
}

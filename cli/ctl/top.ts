import { formatRoundedBytes, messageOf, pause, systemClock, Waker } from "../../base/mod.ts";
import type { ClusterJson, MemberJson } from "../../server/ha/schemas.ts";
import type { SessionJson, SessionsJson, SlotJson } from "../../server/health/schemas.ts";
import {
  choiceType,
  type CliCommand,
  optionalArgument,
  optionWithDefault,
  type Outcome,
  secondsType,
  valueOption,
  wholeNumberType,
} from "../command.ts";
import { CommandFailure, compact, createPaint, escapeLine, EXIT, type Paint, usageFailure, wrapText } from "../io.ts";
import {
  describeSessionRequest,
  fitColumns,
  PLAIN_COLUMNS,
  sendSessionRequest,
  type SessionRequest,
  slotLines,
} from "./inspect.ts";
import { formatCell, type TableCell, tableLines } from "./output.ts";
import { formatMemberState, postgresCells } from "./postgres.ts";
import { ctlCommand, type CtlSession, NODE_TYPE } from "./session.ts";

const DEFAULT_INTERVAL_MS = 2000;
const MIN_INTERVAL_MS = 100;
const MAX_INTERVAL_MS = 3_600_000;
/** What the lower table of `top` can list. */
const TOP_VIEWS = ["busy", "running", "waiting", "blocking", "all", "slots"] as const;
/** No styles yet: lines are truncated to the screen first. */
const PLAIN = createPaint(false);
/** The maximum width of a name, as a share of the screen. */
const NAME_SHARE = 1 / 8;
/** Switches to the alternate screen, hides the cursor and turns line wrap off. */
const ENTER = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/** An escape sequence, or one character. */
// deno-lint-ignore no-control-regex
const KEY = /\x1b[[O][\d;]*[A-Za-z~]|./gsu;
const CTRL_C = "\x03";
/** For a terminal that reports no size. */
const DEFAULT_ROWS = 24;
const KEYS = "1-6 view  ↑↓ select  Enter details  c cancel  t terminate  q quit";
const PAGE_ROWS = 10;
/** The tabs, the table's header and three of its rows. */
const MIN_TABLE_ROWS = 5;

function printFrame(session: CtlSession, frame: TopFrame, view: TopView): Promise<void> {
  const sessions = sessionsInView(frame, view);
  if (session.output === "csv") return session.print({ rows: view === "slots" ? frame.slots : sessions });
  const lines = [...topSummaryLines(frame), ...topTableLines(frame, view, PLAIN_COLUMNS), ""];
  return session.printItem(
    { ...frame, sessions },
    lines.map((line) => `${fitColumns(line, PLAIN_COLUMNS)}\n`).join(""),
  );
}

/** Keeps printing through an outage: only a failure of the first or the last frame ends the command. */
async function printFrames(session: CtlSession, { fetchFrame, view, intervalMs }: TopOptions, count: number): Outcome {
  const { signal } = session;
  for (let number = 1; !signal.aborted; number++) {
    try {
      const frame = await fetchFrame();
      await printFrame(session, frame, view);
      if (number === count) {
        if (!frame.cluster.has_quorum) return EXIT.noLeader;
        return frame.missing.length === 0 ? EXIT.ok : EXIT.failure;
      }
    } catch (error) {
      const isBetween = number > 1 && number < count;
      if (!isBetween || !(error instanceof CommandFailure)) throw error;
      await session.note(error.message);
    }
    await pause(systemClock(), intervalMs, signal);
  }
  return EXIT.interrupted;
}

export const TOP_COMMAND: CliCommand = ctlCommand({
  path: "ctl top",
  heading: "Look closer",
  summary: "Watch roles, lag, slots, sessions and statements live",
  about: [
    "In a terminal, 1 to 6 choose the view, the arrow keys select a session, Enter shows its details, " +
    "c cancels its statement, t terminates it, and q quits. Only administrators see the statements.",
    "Without a terminal, or with --output, it prints one frame. With --count or --interval it prints frames one " +
    "below the other, in JSON a line for each. It exits with 1 if the last frame lacks a member, and with 3 without a majority.",
  ],
  examples: {
    "pgraft ctl top": "Watch the cluster",
    "pgraft ctl top --view blocking --count 1": "Print who blocks others",
    "pgraft ctl top --interval 10s --json": "Record until Ctrl-C",
  },
  options: {
    view: optionWithDefault(choiceType("VIEW", TOP_VIEWS), "busy", `What to list: ${TOP_VIEWS.join(", ")}`),
    count: valueOption(wholeNumberType("N", 1), "Print this many frames", { short: "n" }),
    interval: valueOption(
      secondsType("TIME", MIN_INTERVAL_MS, MAX_INTERVAL_MS),
      "Print frames with this pause instead of 2 s",
    ),
  },
  args: { node: optionalArgument(NODE_TYPE, "Only this node's sessions and slots") },
  run: async ({ options: { view, count, interval }, args }, session) => {
    const { io, output } = session;
    const options: TopOptions = {
      fetchFrame: () => fetchTopFrame(session, args.node),
      view,
      intervalMs: interval ?? DEFAULT_INTERVAL_MS,
    };
    const hasScreen = io.inIsTerminal && io.outIsTerminal && io.env.TERM !== "dumb";
    if (hasScreen && output === "table" && (count ?? interval) === null) {
      return await new LiveTop(session, await options.fetchFrame(), view).run(options);
    }
    const frames = count ?? (interval === null ? 1 : Infinity);
    if (output === "csv" && frames > 1) throw usageFailure("CSV holds one frame; give --output json for more");
    return await printFrames(session, options, frames);
  },
});

type TopView = typeof TOP_VIEWS[number];

/** The cluster at one moment. */
export interface TopFrame extends SessionsJson {
  readonly time: string;
  readonly cluster: ClusterJson;
  readonly slots: readonly SlotJson[];
}

function isWaiting(one: SessionJson): boolean {
  return one.waits_for_standbys || one.blocked_by.length > 0;
}

const FILTERS: Readonly<Record<TopView, (one: SessionJson) => boolean>> = {
  busy: (one) => one.state !== "idle" || one.blocking,
  running: (one) => one.state === "active" && !isWaiting(one),
  waiting: isWaiting,
  blocking: (one) => one.blocking,
  all: () => true,
  slots: () => false,
};

/** Fetches a frame, with the sessions and slots of one node or of all. */
async function fetchTopFrame(session: CtlSession, node: number | null): Promise<TopFrame> {
  // First, because it finds a node that answers.
  const cluster = await session.client.cluster();
  const time = session.io.now().toISOString();
  const [sessions, { slots, missing }] = await Promise.all([
    session.client.call("GET /v1/sessions", { node }),
    session.client.call("GET /v1/slots", { node }),
  ]);
  const byId = new Map([...missing, ...sessions.missing].map((one) => [one.member_id, one]));
  return { time, cluster, slots, ...sessions, missing: [...byId.values()] };
}

/** The sessions of a view: blocking ones first, idle ones last, and otherwise the oldest first. */
function sessionsInView(frame: TopFrame, view: TopView): SessionJson[] {
  const rank = (one: SessionJson): number => one.blocking ? 0 : one.state === "idle" ? 2 : 1;
  return frame.sessions.filter(FILTERS[view]).toSorted((a, b) =>
    rank(a) - rank(b) || (b.state_ms ?? 0) - (a.state_ms ?? 0)
  );
}

function memberRow(frame: TopFrame, member: MemberJson): TableCell[] {
  const isOwn = (one: { member_id: number }): boolean => one.member_id === member.id;
  const slots = frame.slots.filter(isOwn);
  const kept = Math.max(0, ...slots.map((one) => one.retained_bytes));
  return [
    member.name,
    member.kind === "witness" ? member.kind : member.role,
    formatMemberState(member),
    ...postgresCells(frame.cluster, member),
    formatCell(frame.totals.find(isOwn)?.sessions),
    slots.length === 0 ? "-" : `${slots.length}, ${formatRoundedBytes(kept)}`,
  ];
}

/** The upper part of a frame. The caller fits the lines to the screen, which escapes them. */
function topSummaryLines(frame: TopFrame): string[] {
  const { cluster, time, missing, totals, sessions } = frame;
  const unlisted = totals.reduce((sum, one) => sum + one.sessions, 0) - sessions.length;
  return compact([
    `${cluster.name} at ${time.slice(11, 19)} UTC`,
    cluster.service?.text,
    "",
    ...tableLines(
      ["MEMBER", "ROLE", "STATE", "TL", "LAG", "SYNC", "SESSIONS", "SLOTS"],
      cluster.members.map((one) => memberRow(frame, one)),
      PLAIN,
    ),
    ...missing.map(({ why }) => why),
    unlisted > 0 && `${unlisted} more sessions are not listed`,
    "",
  ]);
}

/** Formats a duration compactly: `1.5s`, `3min`, `2h`. */
function formatLasted(ms: number | null): string {
  if (ms === null) return "-";
  if (ms < 60_000) return `${(ms / 1000).toFixed(1)}s`;
  const minutes = Math.floor(ms / 60_000);
  return minutes < 120 ? `${minutes}min` : `${Math.floor(minutes / 60)}h`;
}

function stateOf(one: SessionJson): string {
  if (one.waits_for_standbys) return "wait standbys";
  if (isWaiting(one)) return `wait ${one.blocked_by[0] || "prepared"}`;
  if (one.blocking) return one.state === "active" ? "blocking" : "idle, blocking";
  if (one.state?.startsWith("idle in")) return "idle in tx";
  return one.state === "active" ? "running" : formatCell(one.state);
}

/** The lower part of a frame: a header, and a line for each row of the view. */
function topTableLines(frame: TopFrame, view: TopView, columns: number): string[] {
  if (view === "slots") return slotLines(frame.slots, PLAIN);
  const name = (text: string | null): string => fitColumns(formatCell(text), Math.floor(columns * NAME_SHARE));
  return tableLines(
    ["MEMBER", "PID", "USER", "TIME", "STATE", "STATEMENT"],
    sessionsInView(frame, view).map((one) => [
      one.member,
      String(one.pid),
      name(one.user),
      formatLasted(one.state_ms),
      stateOf(one),
      one.statement?.trim().replaceAll(/\s+/g, " ") ?? "(for administrators)",
    ]),
    PLAIN,
  );
}

/** What `top` shows, and how often. */
interface TopOptions {
  readonly fetchFrame: () => Promise<TopFrame>;
  readonly view: TopView;
  readonly intervalMs: number;
}

/** The full-screen `top`. It handles keys even while a node is slow to answer. */
class LiveTop {
  readonly #session: CtlSession;
  readonly #drawing = new Waker(systemClock());
  readonly #fetching = new Waker(systemClock());
  #screen: TopScreen;
  /** Null while it runs. */
  #exitCode: number | null = null;

  constructor(session: CtlSession, frame: TopFrame, view: TopView) {
    this.#session = session;
    this.#screen = { frame, failure: null, view, selected: null, footer: { kind: "note", lines: [] } };
  }

  /** Runs until the user quits. */
  async run(options: TopOptions): Outcome {
    const { io } = this.#session;
    const end = (exitCode: number): void => {
      this.#exitCode ??= exitCode;
      this.#drawing.wake();
      this.#fetching.wake();
    };
    const release = io.onInterrupt(() => end(EXIT.interrupted), ["SIGTERM"]);
    Deno.addSignalListener("SIGWINCH", this.#drawing.wake);
    Deno.stdin.setRaw(true);
    try {
      await io.out(ENTER);
      const drawn = this.#draw();
      // A read of the terminal can't be cancelled. It ends with the process.
      await Promise.race([drawn, this.#refresh(options), this.#readKeys().then(end)]);
      await drawn;
      return this.#exitCode ?? EXIT.failure;
    } finally {
      end(EXIT.failure);
      release();
      Deno.removeSignalListener("SIGWINCH", this.#drawing.wake);
      Deno.stdin.setRaw(false);
      await io.out(LEAVE);
    }
  }

  #show(change: Partial<TopScreen>): void {
    this.#screen = { ...this.#screen, ...change };
    this.#drawing.wake();
  }

  async #refresh({ fetchFrame, intervalMs }: TopOptions): Promise<void> {
    while (this.#exitCode === null) {
      await this.#fetching.sleep(intervalMs);
      if (this.#exitCode !== null) return;
      this.#show(
        await fetchFrame().then((frame) => ({ frame, failure: null }), (error) => ({ failure: messageOf(error) })),
      );
    }
  }

  /** Returns the exit code. In raw mode, a line is whatever was typed. */
  async #readKeys(): Promise<number> {
    for (;;) {
      for (const [key] of (await this.#session.io.readLine() ?? "q").matchAll(KEY)) {
        if (key === "q") return EXIT.ok;
        if (key === CTRL_C) return EXIT.interrupted;
        this.#show(pressTopKey(this.#screen, key));
        const { footer } = this.#screen;
        // Drop the rest of the input, so that pasted text can't confirm a prompt.
        if (footer.kind === "asking") break;
        if (footer.kind !== "sending") continue;
        const { lines } = await sendSessionRequest(this.#session, footer.order).catch((error) => ({
          lines: [messageOf(error)],
        }));
        this.#show({ footer: { kind: "note", lines } });
        this.#fetching.wake();
      }
    }
  }

  async #draw(): Promise<void> {
    const { io, paint } = this.#session;
    while (this.#exitCode === null) {
      const { columns, rows } = Deno.consoleSize();
      const lines = topScreenLines(
        this.#screen,
        { columns: columns || PLAIN_COLUMNS, rows: rows || DEFAULT_ROWS },
        paint,
      );
      await io.out(`\x1b[H${lines.map((line) => `\x1b[2K${line}`).join("\r\n")}`);
      await this.#drawing.sleep();
    }
  }
}

/** What the bottom of the screen shows. */
type TopFooter =
  | { readonly kind: "note"; readonly lines: readonly string[] }
  | { readonly kind: "asking" | "sending"; readonly order: SessionRequest };

/** The state of the live screen. */
export interface TopScreen {
  readonly frame: TopFrame;
  /** Why the frame is out of date; null if the last refresh succeeded. */
  readonly failure: string | null;
  readonly view: TopView;
  /** The selected row's identity, not its index, so that a refresh never moves the selection to another session. */
  readonly selected: string | null;
  readonly footer: TopFooter;
}

const MOVES: ReadonlyMap<string, number> = new Map([
  ["\x1b[A", -1],
  ["\x1bOA", -1],
  ["k", -1],
  ["\x1b[B", 1],
  ["\x1bOB", 1],
  ["j", 1],
  ["\x1b[5~", -PAGE_ROWS],
  ["\x1b[6~", PAGE_ROWS],
]);

function rowNames({ frame, view }: TopScreen): string[] {
  return view === "slots"
    ? frame.slots.map((one) => `${one.member_id} ${one.name}`)
    : sessionsInView(frame, view).map((one) => `${one.member_id} ${one.pid} ${one.session_start}`);
}

function detailLines(one: SessionJson): string[] {
  const fields = {
    user: one.user,
    database: one.database,
    application: one.application,
    client: one.client,
    ...one.router !== null && { router: one.router },
    transaction: formatLasted(one.transaction_ms),
    wait: one.wait,
    blocked_by: one.blocked_by.join(","),
  };
  return [
    Object.entries(fields).map(([name, value]) => `${name}=${formatCell(value)}`).join(" "),
    one.statement?.replaceAll(/\s+/g, " ") ?? "",
  ];
}

/** Returns the screen after a key press. If the footer is then `sending`, the caller sends its request. */
export function pressTopKey(screen: TopScreen, key: string): TopScreen {
  const noting = (...lines: string[]): TopScreen => ({ ...screen, footer: { kind: "note", lines } });
  const { footer } = screen;
  if (footer.kind === "asking") {
    if (key.toLowerCase() !== "y") return noting("Nothing was done");
    return { ...screen, footer: { ...footer, kind: "sending" } };
  }
  const view = TOP_VIEWS[Number(key) - 1];
  if (view) return { ...noting(), view };
  const names = rowNames(screen);
  const at = names.indexOf(screen.selected ?? "");
  const move = MOVES.get(key);
  if (move) {
    const next = Math.max(0, Math.min(names.length - 1, at + move));
    return { ...noting(), selected: names[next] ?? null };
  }
  if (!["c", "t", "\r", "\n"].includes(key)) return noting();
  const target = sessionsInView(screen.frame, screen.view)[at];
  if (!target) return noting("Select a session with the arrow keys first");
  if (key !== "c" && key !== "t") return noting(...detailLines(target));
  const kind = key === "c" ? "cancel" : "terminate";
  return { ...screen, footer: { kind: "asking", order: { kind, target } } };
}

function footerLines(footer: TopFooter): readonly string[] {
  if (footer.kind === "note") return [...footer.lines, KEYS];
  return [...describeSessionRequest(footer.order), footer.kind === "asking" ? "Go on? [y/N]" : "Sending"];
}

function tabsLine(screen: TopScreen): string {
  return TOP_VIEWS.map((view) => {
    const tab = `${view} ${rowNames({ ...screen, view }).length}`;
    return view === screen.view ? `[${tab}]` : ` ${tab} `;
  }).join(" ");
}

/** Draws the screen: exactly `rows` lines, none wider than `columns`. */
export function topScreenLines(
  screen: TopScreen,
  { columns, rows }: { readonly columns: number; readonly rows: number },
  paint: Paint,
): string[] {
  const { frame, view, failure, selected } = screen;
  const fit = (line: string): string => fitColumns(line, columns);
  const footer = footerLines(screen.footer).flatMap((line) => wrapText(escapeLine(line), columns)).map(fit);
  const above = Math.max(0, rows - footer.length);
  const summary = [
    ...failure === null ? [] : [paint("red", fit(`Out of date: ${failure}`))],
    ...topSummaryLines(frame).map(fit),
  ].slice(0, Math.max(1, above - MIN_TABLE_ROWS));
  const [header = "", ...table] = topTableLines(frame, view, columns);
  const head = [...summary, fit(tabsLine(screen)), paint("bold", fit(` ${header}`))];
  const at = rowNames(screen).indexOf(selected ?? "");
  const first = Math.max(0, at + 1 - (above - head.length));
  const lines = [
    ...head,
    ...table.slice(first, first + rows).map((line, row) =>
      first + row === at ? paint("inverse", fit(`>${line}`)) : fit(` ${line}`)
    ),
  ];
  return [...Array.from({ length: above }, (_, row) => lines[row] ?? ""), ...footer].slice(-rows);
}

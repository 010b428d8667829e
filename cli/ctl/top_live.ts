import {
  createWaker,
  messageOf,
  systemClock,
  type Waker,
} from "../../base/mod.ts";
import type { SessionJson } from "../../server/health/schemas.ts";
import { escapeLine, EXIT, type Paint, wrapText } from "../io.ts";
import {
  describeSessionOrder,
  fitColumns,
  PLAIN_COLUMNS,
  sendSessionOrder,
  type SessionOrder,
} from "./inspect.ts";
import { formatCell } from "./output.ts";
import type { CtlSession } from "./session.ts";
import {
  formatLasted,
  sessionsInView,
  TOP_VIEWS,
  type TopFrame,
  topSummaryLines,
  topTableLines,
  type TopView,
} from "./top_frame.ts";

/** The alternate screen, without a cursor and without line wrap. */
const ENTER = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/** An escape sequence, or one character. */
// deno-lint-ignore no-control-regex
const KEY = /\x1b[[O][\d;]*[A-Za-z~]|./gsu;
const CTRL_C = "\x03";
const KEY_BUFFER_BYTES = 256;
/** For a terminal that reports no size. */
const DEFAULT_ROWS = 24;
const KEYS =
  "1-6 view  ↑↓ select  Enter details  c cancel  t terminate  q quit";
const PAGE_ROWS = 10;
/** The tabs, the table's header and three of its rows. */
const MIN_TABLE_ROWS = 5;

/** What `top` shows, and how often. */
export interface TopOptions {
  readonly fetchFrame: () => Promise<TopFrame>;
  readonly view: TopView;
  readonly intervalMs: number;
}

interface Live {
  screen: TopScreen;
  /** Null while it runs. */
  exitCode: number | null;
  readonly drawing: Waker;
  readonly fetching: Waker;
}

function show(live: Live, change: Partial<TopScreen>): void {
  live.screen = { ...live.screen, ...change };
  live.drawing.wake();
}

async function refresh(
  live: Live,
  { fetchFrame, intervalMs }: TopOptions,
): Promise<void> {
  await live.fetching.sleep(intervalMs);
  while (live.exitCode === null) {
    try {
      show(live, { frame: await fetchFrame(), failure: null });
    } catch (error) {
      show(live, { failure: messageOf(error) });
    }
    await live.fetching.sleep(intervalMs);
  }
}

/** Returns the exit code. */
async function readKeys(live: Live, session: CtlSession): Promise<number> {
  const buffer = new Uint8Array(KEY_BUFFER_BYTES);
  for (;;) {
    const count = await Deno.stdin.read(buffer);
    if (count === null) return EXIT.ok;
    const text = new TextDecoder().decode(buffer.subarray(0, count));
    for (const [key] of text.matchAll(KEY)) {
      if (key === "q") return EXIT.ok;
      if (key === CTRL_C) return EXIT.interrupted;
      show(live, pressTopKey(live.screen, key));
      const { footer } = live.screen;
      // Pasted text must not answer a question that nobody saw.
      if (footer.kind === "asking") break;
      if (footer.kind !== "sending") continue;
      const { lines } = await sendSessionOrder(session, footer.order).catch((
        error,
      ) => ({ lines: [messageOf(error)] }));
      show(live, { footer: { kind: "note", lines } });
      live.fetching.wake();
    }
  }
}

async function draw(live: Live, { io, paint }: CtlSession): Promise<void> {
  while (live.exitCode === null) {
    const { columns, rows } = Deno.consoleSize();
    const size = {
      columns: columns || PLAIN_COLUMNS,
      rows: rows || DEFAULT_ROWS,
    };
    const lines = topScreenLines(live.screen, size, paint);
    await io.out(`\x1b[H${lines.map((line) => `\x1b[2K${line}`).join("\r\n")}`);
    await live.drawing.sleep();
  }
}

/** Runs `top` on the whole terminal until the user quits. Keys work while a node is slow to answer. */
export async function runLiveTop(
  session: CtlSession,
  options: TopOptions,
): Promise<number> {
  const { io } = session;
  const live: Live = {
    screen: {
      frame: await options.fetchFrame(),
      failure: null,
      view: options.view,
      selected: null,
      footer: { kind: "note", lines: [] },
    },
    exitCode: null,
    drawing: createWaker(systemClock()),
    fetching: createWaker(systemClock()),
  };
  const end = (exitCode: number): void => {
    live.exitCode ??= exitCode;
    live.drawing.wake();
    live.fetching.wake();
  };
  const release = io.onInterrupt(() => end(EXIT.interrupted), ["SIGTERM"]);
  Deno.addSignalListener("SIGWINCH", live.drawing.wake);
  Deno.stdin.setRaw(true);
  try {
    await io.out(ENTER);
    const drawn = draw(live, session);
    // A read of the terminal can't be cancelled. It ends with the process.
    await Promise.race([
      drawn,
      refresh(live, options),
      readKeys(live, session).then(end),
    ]);
    await drawn;
    return live.exitCode ?? EXIT.failure;
  } finally {
    end(EXIT.failure);
    release();
    Deno.removeSignalListener("SIGWINCH", live.drawing.wake);
    Deno.stdin.setRaw(false);
    await io.out(LEAVE);
  }
}

/** What the bottom of the screen shows. */
type TopFooter =
  | { readonly kind: "note"; readonly lines: readonly string[] }
  | { readonly kind: "asking" | "sending"; readonly order: SessionOrder };

/** The state of the live screen. */
export interface TopScreen {
  readonly frame: TopFrame;
  /** Why the frame is out of date; null if the last refresh succeeded. */
  readonly failure: string | null;
  readonly view: TopView;
  /** Names a row by its identity, so that a refresh never moves the mark to another session. */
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
    : sessionsInView(frame, view).map((one) =>
      `${one.member_id} ${one.pid} ${one.session_start}`
    );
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
    Object.entries(fields).map(([name, value]) =>
      `${name}=${formatCell(value)}`
    ).join(" "),
    one.statement?.replaceAll(/\s+/g, " ") ?? "",
  ];
}

/** Returns the screen after a key. With a footer of the kind `sending`, the caller sends its order. */
export function pressTopKey(screen: TopScreen, key: string): TopScreen {
  const noting = (...lines: string[]): TopScreen => ({
    ...screen,
    footer: { kind: "note", lines },
  });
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
  return [
    ...describeSessionOrder(footer.order),
    footer.kind === "asking" ? "Go on? [y/N]" : "Sending",
  ];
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
  const footer = footerLines(screen.footer).flatMap((line) =>
    wrapText(escapeLine(line), columns)
  ).map(fit);
  const above = Math.max(0, rows - footer.length);
  const summary = [
    ...failure === null ? [] : [paint("red", fit(`Out of date: ${failure}`))],
    ...topSummaryLines(frame).map(fit),
  ].slice(0, Math.max(1, above - MIN_TABLE_ROWS));
  const [header = "", ...table] = topTableLines(frame, view, columns);
  const head = [
    ...summary,
    fit(tabsLine(screen)),
    paint("bold", fit(` ${header}`)),
  ];
  const at = rowNames(screen).indexOf(selected ?? "");
  const first = Math.max(0, at + 1 - (above - head.length));
  const lines = [
    ...head,
    ...table.slice(first, first + rows).map((line, row) =>
      first + row === at ? paint("inverse", fit(`>${line}`)) : fit(` ${line}`)
    ),
  ];
  return [
    ...Array.from({ length: above }, (_, row) => lines[row] ?? ""),
    ...footer,
  ].slice(-rows);
}

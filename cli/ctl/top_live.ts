import {
  createWaker,
  messageOf,
  systemClock,
  type Waker,
} from "../../base/mod.ts";
import { EXIT } from "../exit_codes.ts";
import { PLAIN_COLUMNS } from "./inspect.ts";
import type { CtlSession } from "./session.ts";
import { sendSessionOrder } from "./signals.ts";
import type { TopFrame, TopView } from "./top_frame.ts";
import { pressTopKey, type TopScreen, topScreenLines } from "./top_screen.ts";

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

import { messageOf, pause, systemClock } from "../../base/mod.ts";
import { EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { createPaint, escapeLine } from "../style.ts";
import { type DemoActionResult, runDemoAction } from "./actions.ts";
import { openInBrowser } from "./browser.ts";
import { connectToDemoPrimary } from "./connection.ts";
import { readActions } from "./keys.ts";
import { publishDemoStatus, readPageRequest } from "./page_requests.ts";
import {
  clientReport,
  type DemoAction,
  type DemoScreen,
  eventLine,
  fitToTerminal,
  renderDemoScreen,
  type ScreenEvent,
} from "./screen.ts";
import type { RunningDemo } from "./session.ts";
import { type DemoClusterStatus, fetchDemoStatus } from "./view.ts";
import { verifyDemoRows } from "./writer.ts";

const FRAME_MS = 200;
/** How often the page's buttons are looked at, and how many looks lie between two reports to it. */
const PAGE_POLL_MS = 100;
const POLLS_PER_REPORT = 10;
const VERIFY_EVERY_MS = 3_000;
const CONNECT_TIMEOUT_MS = 500;
/** An event's write gap is final once this many rows were acknowledged after it. */
const ROWS_AFTER = 30;

const SHOW = { hideCursor: "\x1b[?25l", showCursor: "\x1b[?25h" } as const;

interface LiveState {
  readonly demo: RunningDemo;
  readonly io: Io;
  readonly ending: AbortController;
  events: ScreenEvent[];
  /** Whether the last event's gap still grows. */
  isMeasuring: boolean;
  /** The primary at the start of the last event. */
  former: DemoClusterStatus["primary"];
  view: DemoClusterStatus | null;
  lost: number | null;
  note: string;
  isPageOpen: boolean;
  /** The user's running action, or null. */
  acting: Promise<void> | null;
}

/** Describes whether the primary has changed since the last event. */
function outcomeOf({ view, former }: LiveState): string {
  const now = view?.primary ?? null;
  if (now === null) return "";
  return now.epoch === former?.epoch
    ? `node ${now.id} is the primary as before`
    : `node ${now.id} is the primary, in epoch ${now.epoch}`;
}

/** Updates the last event's write gap. Returns the event when its measurement ends. */
function measure(live: LiveState): ScreenEvent | null {
  const { writer } = live.demo;
  const last = live.events.at(-1);
  if (last === undefined || !live.isMeasuring) return null;
  const isOver = writer.sinceMark() >= ROWS_AFTER && outcomeOf(live) !== "";
  const event: ScreenEvent = {
    ...last,
    gapMs: writer.gapMs(),
    outcome: isOver ? outcomeOf(live) : "",
  };
  live.events = [...live.events.slice(0, -1), event];
  if (!isOver) return null;
  live.isMeasuring = false;
  return event;
}

function screenOf(live: LiveState): DemoScreen {
  const { demo, view, events, lost, note } = live;
  const { cluster, writer, programs, root } = demo;
  const { acknowledged, silentMs } = writer.ledger();
  return {
    programs,
    root,
    password: cluster.password,
    page: { url: cluster.pageUrl, isOpen: live.isPageOpen },
    nodes: cluster.nodes.map(({ id, ports, condition }) => ({
      id,
      ports,
      condition: condition(),
    })),
    view,
    acknowledged,
    silentMs,
    lost,
    events,
    note,
  };
}

/** Redraws in place, so that nothing flickers. */
async function draw(live: LiveState): Promise<void> {
  const { io } = live;
  const all = renderDemoScreen(screenOf(live), createPaint(io.color));
  const lines = fitToTerminal(all, Deno.consoleSize());
  await io.out(
    `\x1b[H${lines.map((line) => `${line}\x1b[K`).join("\r\n")}\r\n\x1b[J`,
  );
}

async function perform(
  live: LiveState,
  action: Exclude<DemoAction, "quit">,
): Promise<void> {
  live.note = "";
  const { demo: { cluster, writer }, view } = live;
  measure(live);
  live.isMeasuring = false;
  live.former = view?.primary ?? null;
  writer.mark();
  try {
    await recordResult(live, await runDemoAction(action, cluster.nodes, view));
  } catch (error) {
    live.note = escapeLine(messageOf(error));
  } finally {
    live.acting = null;
  }
}

async function recordResult(
  live: LiveState,
  done: DemoActionResult,
): Promise<void> {
  if (done.kind === "refused") {
    live.note = escapeLine(done.why);
    if (!live.io.outIsTerminal) await live.io.out(`${live.note}\n`);
    return;
  }
  live.events.push({ what: done.what, gapMs: 0, outcome: "" });
  live.isMeasuring = true;
}

async function refreshScreen(live: LiveState): Promise<void> {
  const { demo, io, ending: { signal } } = live;
  while (!signal.aborted) {
    live.view = await fetchDemoStatus(demo.cluster.nodes);
    const over = measure(live);
    if (io.outIsTerminal) await draw(live);
    else if (over !== null) await io.out(`${eventLine(over)}\n`);
    await pause(systemClock(), FRAME_MS, signal);
  }
}

/** Periodically verifies that the primary has every acknowledged row. */
async function check(live: LiveState): Promise<void> {
  const { demo: { cluster, writer }, ending: { signal } } = live;
  while (!signal.aborted) {
    const ledger = writer.ledger();
    const connection = await connectToDemoPrimary(
      cluster.targets,
      CONNECT_TIMEOUT_MS,
    );
    try {
      if (connection !== null) {
        live.lost = (await verifyDemoRows(connection, ledger)).lost;
      }
    } catch {
      // The primary failed during the check. Keep the previous result.
    } finally {
      connection?.close();
    }
    await pause(systemClock(), VERIFY_EVERY_MS, signal);
  }
}

/** Carries out what the page's buttons ask for, and tells the page what the client sees. */
async function servePage(live: LiveState): Promise<void> {
  const { demo: { cluster: { nodes } }, ending: { signal } } = live;
  let doneRevision = 0;
  for (let polls = 0; !signal.aborted; polls++) {
    if (polls % POLLS_PER_REPORT === 0) {
      await publishDemoStatus(nodes, clientReport(screenOf(live)));
    }
    const request = await readPageRequest(nodes);
    const isNew = request !== null && request.revision > doneRevision;
    if (isNew && live.acting === null && !signal.aborted) {
      doneRevision = request.revision;
      live.acting = perform(live, request.action);
    }
    await pause(systemClock(), PAGE_POLL_MS, signal);
  }
}

async function openPage(live: LiveState): Promise<void> {
  const { demo: { cluster }, io, ending: { signal } } = live;
  live.isPageOpen = await openInBrowser(cluster.pageUrl, io, signal);
}

async function handleInput(live: LiveState): Promise<void> {
  for await (const action of readActions(live.io, live.ending.signal)) {
    if (action === "quit") return live.ending.abort();
    // Ignore keys during an action: the user pressed them with an outdated screen.
    if (live.acting !== null) continue;
    live.acting = perform(live, action);
    if (!live.io.inIsTerminal) await live.acting;
  }
  // The input has ended, so wait for a signal.
  await new Promise<void>((resolve) =>
    live.ending.signal.addEventListener("abort", () => resolve())
  );
}

/**
 * Runs the interactive demo until the user quits or interrupts it.
 *
 * @param demo The demo.
 * @param io The process's I/O.
 * @param signal Ctrl-C.
 * @returns The exit code.
 */
export async function runInteractiveDemo(
  demo: RunningDemo,
  io: Io,
  signal: AbortSignal,
): Promise<number> {
  const ending = new AbortController();
  const end = (): void => ending.abort();
  signal.addEventListener("abort", end);
  if (signal.aborted) end();
  const live: LiveState = {
    demo,
    io,
    ending,
    events: [],
    isMeasuring: false,
    former: null,
    view: await fetchDemoStatus(demo.cluster.nodes),
    lost: null,
    note: "",
    isPageOpen: false,
    acting: null,
  };
  try {
    if (io.outIsTerminal) await io.out(`${SHOW.hideCursor}\x1b[2J`);
    else {
      const lines = renderDemoScreen(screenOf(live), createPaint(io.color));
      await io.out(`${lines.join("\n")}\n`);
    }
    await Promise.race([
      Promise.all(
        [refreshScreen, check, servePage, openPage].map((run) => run(live)),
      ),
      handleInput(live),
    ]);
    return signal.aborted ? EXIT.interrupted : EXIT.ok;
  } finally {
    ending.abort();
    await live.acting;
    signal.removeEventListener("abort", end);
    if (io.outIsTerminal) await io.out(`${SHOW.showCursor}\n`);
  }
}

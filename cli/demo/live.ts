import * as v from "valibot";
import { messageOf, pause, systemClock, withTimeout } from "../../base/mod.ts";
import { KV_GET_RESPONSE } from "../../server/kv/schemas.ts";
import { readProblem } from "../ctl/problem.ts";
import { createPaint, escapeLine, EXIT, type Io } from "../io.ts";
import {
  type DemoClusterStatus,
  type DemoNodeProcess,
  fetchDemoStatus,
} from "./cluster.ts";
import {
  clientReport,
  DEMO_ACTIONS,
  type DemoAction,
  type DemoScreen,
  eventLine,
  fitToTerminal,
  renderDemoScreen,
  type ScreenEvent,
} from "./screen.ts";
import type { RunningDemo } from "./session.ts";
import { connectToDemoPrimary, verifyDemoRows } from "./writer.ts";

const FRAME_MS = 200;
/** How often the page's buttons are looked at, and how many looks lie between two reports to it. */
const PAGE_POLL_MS = 100;
const POLLS_PER_REPORT = 10;
const VERIFY_EVERY_MS = 3_000;
const CONNECT_TIMEOUT_MS = 500;
/** An event's write gap is final once this many rows were acknowledged after it. */
const ROWS_AFTER = 30;

const SHOW = { hideCursor: "\x1b[?25l", showCursor: "\x1b[?25h" } as const;
/** A switchover answers within a minute. */
const SWITCHOVER_TIMEOUT_MS = 75_000;
/** How long a browser may take to start. */
const OPEN_TIMEOUT_MS = 60_000;
const CLOSE_TIMEOUT_MS = 1000;
/** The page may call only members, so it talks to the demo through their key-value store. */
const REQUEST_PATH = "/v1/kv/demo/request?stale=true";
const STATUS_PATH = "/v1/kv/demo/status";
const TIMEOUT_MS = 500;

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

/** The result of an action: done, or refused with a reason. */
type DemoActionResult =
  | { readonly kind: "done"; readonly what: string }
  | { readonly kind: "refused"; readonly why: string };

function named(nodes: readonly DemoNodeProcess[]): string {
  const ids = nodes.map(({ id }) => String(id));
  return ids.length === 1
    ? `node ${ids[0]} was`
    : `nodes ${ids.join(", ")} were`;
}

async function switchOver(
  nodes: readonly DemoNodeProcess[],
): Promise<DemoActionResult> {
  const node = nodes.find((one) => one.condition() === "running");
  if (node === undefined) {
    return { kind: "refused", why: "No node runs: bring one back" };
  }
  const response = await node.ask("/v1/switchover", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: "{}",
    signal: AbortSignal.timeout(SWITCHOVER_TIMEOUT_MS),
  });
  const answer: unknown = await response.json();
  if (response.ok) return { kind: "done", what: "the primary was changed" };
  const why = readProblem(response.status, answer).body.detail ??
    `status ${response.status}`;
  return { kind: "refused", why: `There was no switchover: ${why}` };
}

/**
 * Performs an action that the user requested.
 *
 * @param action The action.
 * @param nodes The nodes.
 * @param view The latest cluster status.
 * @returns The result.
 */
async function runDemoAction(
  action: Exclude<DemoAction, "quit">,
  nodes: readonly DemoNodeProcess[],
  view: DemoClusterStatus | null,
): Promise<DemoActionResult> {
  const primary = nodes.find(({ id }) => id === view?.primary?.id);
  const refused = (why: string): DemoActionResult => ({ kind: "refused", why });
  switch (action) {
    case "switchover":
      return await switchOver(nodes);
    case "kill":
      if (primary?.condition() !== "running") {
        return refused(
          "There is no primary to kill: wait, or bring nodes back",
        );
      }
      await primary.kill();
      return { kind: "done", what: `${named([primary])} killed` };
    case "freeze":
      if (primary?.condition() !== "running") {
        return refused("There is no primary to freeze: wait, or thaw");
      }
      primary.freeze();
      return { kind: "done", what: `${named([primary])} frozen` };
    case "thaw": {
      const frozen = nodes.filter((node) => node.condition() === "frozen");
      if (frozen.length === 0) return refused("No node is frozen");
      for (const node of frozen) node.thaw();
      return { kind: "done", what: `${named(frozen)} thawed` };
    }
    case "back": {
      const gone = nodes.filter((node) =>
        ["killed", "ended"].includes(node.condition())
      );
      if (gone.length === 0) return refused("No node was killed");
      for (const node of gone) node.start();
      return { kind: "done", what: `${named(gone)} brought back` };
    }
  }
}

/** The action of a key, or of a line. */
function actionOf(text: string): DemoAction | null {
  const given = text.trim().toLowerCase();
  return DEMO_ACTIONS.find(({ key, word }) => key === given || word === given)
    ?.word ?? null;
}

async function* readKeys(): AsyncGenerator<string> {
  const buffer = new Uint8Array(64);
  for (
    let count = await Deno.stdin.read(buffer);
    count !== null;
    count = await Deno.stdin.read(buffer)
  ) yield* new TextDecoder().decode(buffer.subarray(0, count));
}

/** Control keys still send signals. */
async function* readTerminal(): AsyncGenerator<DemoAction> {
  Deno.stdin.setRaw(true, { cbreak: true });
  try {
    for await (const key of readKeys()) {
      const action = actionOf(key);
      if (action !== null) yield action;
    }
  } finally {
    Deno.stdin.setRaw(false);
  }
}

async function* readLines({ readLine, err }: Io): AsyncGenerator<DemoAction> {
  for (let text = await readLine(); text !== null; text = await readLine()) {
    for (const line of text.split("\n").filter((each) => each.trim() !== "")) {
      const action = actionOf(line);
      if (action !== null) yield action;
      else {
        const words = DEMO_ACTIONS.map(({ word }) => word).join(", ");
        await err(`pgraft: commands are ${words}\n`);
      }
    }
  }
}

/**
 * Reads the user's actions: single keys from a terminal, otherwise one word per line.
 *
 * @param io The process's I/O.
 * @param signal Restores the terminal mode when aborted.
 * @returns The actions, to the end of the input.
 */
async function* readActions(
  io: Io,
  signal: AbortSignal,
): AsyncGenerator<DemoAction> {
  const isTerminal = io.inIsTerminal;
  // A pending read cannot be cancelled, so restore the terminal mode here.
  signal.addEventListener("abort", () => {
    if (isTerminal) Deno.stdin.setRaw(false);
  });
  yield* isTerminal ? readTerminal() : readLines(io);
}

/** The program that opens an address; null if there is no desktop, or the browser would run as root. */
function openerOf({ env, outIsTerminal }: Io): string | null {
  if (env["BROWSER"] !== undefined) return env["BROWSER"] || null;
  const hasDesktop = Boolean(env["DISPLAY"] || env["WAYLAND_DISPLAY"]);
  return hasDesktop && outIsTerminal && Deno.uid() !== 0 ? "xdg-open" : null;
}

/** Returns whether there is such a program. */
function startOpener(opener: string, address: string): boolean {
  try {
    new Deno.Command(opener, {
      args: [address],
      stdin: "null",
      stdout: "null",
      stderr: "null",
      // Ctrl-C ends the demo, and not the browser.
      detached: true,
    }).spawn().unref();
    return true;
  } catch {
    return false;
  }
}

/** Whether this process's user owns the other end of a loopback connection. */
async function isOwnUser(from: number, to: number): Promise<boolean> {
  const ends = [from, to].map((port) =>
    `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`
  ).join(" ");
  const sockets = (await Deno.readTextFile("/proc/net/tcp")).split("\n");
  const fields = sockets.find((line) => line.includes(ends))?.trim().split(
    / +/,
  );
  return fields?.[7] === String(Deno.uid());
}

/**
 * Opens the page in the user's browser. Every user of the machine can read a command line, so the browser gets an
 * address without the token, which leads on to the page once, and only for this user.
 *
 * @param url The page, with its token.
 * @param io The process's I/O.
 * @param signal Ends the wait.
 * @returns Whether a browser came.
 */
async function openInBrowser(
  url: string,
  io: Io,
  signal: AbortSignal,
): Promise<boolean> {
  const opener = openerOf(io);
  if (opener === null) return false;
  const came = Promise.withResolvers<boolean>();
  const server: Deno.HttpServer<Deno.NetAddr> = Deno.serve({
    hostname: "127.0.0.1",
    port: 0,
    onListen: () => {},
  }, async (_request, { remoteAddr }) => {
    if (!await isOwnUser(remoteAddr.port, server.addr.port)) {
      return new Response("Use the address that pgraft demo shows", {
        status: 403,
      });
    }
    came.resolve(true);
    return Response.redirect(url);
  });
  server.unref();
  const clock = systemClock();
  try {
    return startOpener(opener, `http://127.0.0.1:${server.addr.port}/`) &&
      await withTimeout(came.promise, {
          clock,
          timeoutMs: OPEN_TIMEOUT_MS,
          signal,
        }) !== null;
  } finally {
    // A shutdown waits for every connection, and anybody can keep one open.
    await withTimeout(server.shutdown(), {
      clock,
      timeoutMs: CLOSE_TIMEOUT_MS,
    });
  }
}

/** What a button of the page asks for. */
interface PageRequest {
  /** Tells a new request from one that was carried out. */
  readonly revision: number;
  readonly action: Exclude<DemoAction, "quit">;
}

/** Null if no node answers, as in a failover. The caller asks again soon. */
async function askRunningNode(
  nodes: readonly DemoNodeProcess[],
  path: string,
  init: RequestInit = {},
): Promise<unknown> {
  const node = nodes.find((one) => one.condition() === "running");
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  return await node?.ask(path, { ...init, signal }).then((one) => one.json())
    .catch(() => null) ?? null;
}

/** Reads the page's last request; null if there is none. */
async function readPageRequest(
  nodes: readonly DemoNodeProcess[],
): Promise<PageRequest | null> {
  const key = v.safeParse(
    KV_GET_RESPONSE,
    await askRunningNode(nodes, REQUEST_PATH),
  );
  if (!key.success) return null;
  const { value, mod_revision: revision } = key.output;
  if (value === "kill" || value === "freeze") {
    return { revision, action: value };
  }
  if (value !== "mend") return null;
  const isFrozen = nodes.some((one) => one.condition() === "frozen");
  return { revision, action: isFrozen ? "thaw" : "back" };
}

/** Gives the page the line that says what the demo's client has seen. */
async function publishDemoStatus(
  nodes: readonly DemoNodeProcess[],
  text: string,
): Promise<void> {
  await askRunningNode(nodes, STATUS_PATH, {
    method: "PUT",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ value: text }),
  });
}

import * as v from "valibot";
import { hex, messageOf, nullIf, nullIfSystemError, pause, systemClock, withTimeout } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import { KV_GET_RESPONSE } from "../../server/kv/schemas.ts";
import { readProblem } from "../ctl/api_failure.ts";
import { CommandFailure } from "../framework/failure.ts";
import { untilInterrupted } from "../framework/interrupt.ts";
import type { Io } from "../framework/io.ts";
import { createPaint, escapeLine } from "../framework/text.ts";
import type { LocalNode, NodeCondition } from "../lab/cluster.ts";
import type { Demo } from "./demo.ts";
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

const FRAME_MS = 200;
/** How often the page's button presses are polled, and after how many polls the page gets a report. */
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

/** The interactive demo: a screen, keys, and the buttons of the page. */
export class LiveDemo {
  readonly #quitting = new AbortController();
  readonly #signal: AbortSignal;
  readonly #events: ScreenEvent[] = [];
  /** The event whose write gap is still being measured. */
  #measured: ScreenEvent | null = null;
  /** The primary's epoch at the start of the last event. */
  #formerEpoch: number | undefined;
  #view: ClusterJson | null = null;
  #lost: number | null = null;
  #note = "";
  #isPageOpen = false;
  /** The user's running action. */
  #acting: Promise<void> | null = null;

  constructor(private readonly demo: Demo, private readonly io: Io) {
    this.#signal = AbortSignal.any([demo.signal, this.#quitting.signal]);
  }

  /** Runs until the user quits or interrupts. */
  async run(): Promise<void> {
    const io = this.io;
    this.#view = await this.demo.view();
    try {
      await io.out(io.outIsTerminal ? `${SHOW.hideCursor}\x1b[2J` : `${this.#render().join("\n")}\n`);
      await Promise.race([
        Promise.all([
          this.#repeat(FRAME_MS, () => this.#refresh()),
          this.#repeat(VERIFY_EVERY_MS, async () => {
            // If the primary fails during a check, the previous result stays.
            this.#lost = await this.#countLost().catch(() => this.#lost);
          }),
          this.#servePage(),
          openInBrowser(this.demo.pageUrl, io, this.#signal).then((isOpen) => this.#isPageOpen = isOpen),
        ]),
        this.#handleInput(),
      ]);
    } finally {
      this.#quitting.abort();
      await this.#acting;
      if (io.outIsTerminal) await io.out(`${SHOW.showCursor}\n`);
    }
  }

  async #repeat(everyMs: number, step: (count: number) => Promise<void>): Promise<void> {
    for (let count = 0; !this.#signal.aborted; count++) {
      await step(count);
      await pause(systemClock(), everyMs, this.#signal);
    }
  }

  #screen(): DemoScreen {
    const { postgres, root, password, pageUrl, nodes, writer, silentMs } = this.demo;
    return {
      programs: postgres.words,
      root,
      password,
      nodes,
      silentMs,
      page: { url: pageUrl, isOpen: this.#isPageOpen },
      acknowledged: writer.acknowledged,
      view: this.#view,
      lost: this.#lost,
      events: this.#events,
      note: this.#note,
    };
  }

  #render(): string[] {
    return renderDemoScreen(this.#screen(), createPaint(this.io.color));
  }

  /** Updates the last event's write gap. Returns the event when its measurement ends. */
  #measure(): ScreenEvent | null {
    const event = this.#measured;
    const primary = this.#view?.primary;
    if (event) event.gapMs = this.demo.gapMs;
    if (!event || !primary || this.demo.sinceMark < ROWS_AFTER) return null;
    const { id, epoch } = primary;
    event.outcome = `node${id} is the primary${epoch === this.#formerEpoch ? " as before" : `, in epoch ${epoch}`}`;
    this.#measured = null;
    return event;
  }

  async #refresh(): Promise<void> {
    this.#view = await this.demo.view();
    const over = this.#measure();
    if (this.io.outIsTerminal) {
      // Redraw in place, to avoid flicker.
      const lines = fitToTerminal(this.#render(), Deno.consoleSize());
      await this.io.out(`\x1b[H${lines.join("\x1b[K\r\n")}\x1b[K\r\n\x1b[J`);
    } else if (over) await this.io.out(`${eventLine(over)}\n`);
  }

  /** Verifies that the primary has every row that was acknowledged before the session began. */
  async #countLost(): Promise<number> {
    const { last, doubtful, acknowledged } = this.demo.writer;
    using session = await this.demo.connectToPrimary(CONNECT_TIMEOUT_MS);
    return (await this.demo.verify(session, { last, doubtful, acknowledged })).lost;
  }

  /** Carries out what the page's buttons ask for, and tells the page what the client sees. */
  #servePage(): Promise<void> {
    const { nodes } = this.demo;
    let doneRevision = 0;
    return this.#repeat(PAGE_POLL_MS, async (polls) => {
      if (polls % POLLS_PER_REPORT === 0) {
        await askRunningNode(nodes, STATUS_PATH, jsonRequest("PUT", { value: clientReport(this.#screen()) }));
      }
      const { success, output } = v.safeParse(KV_GET_RESPONSE, await askRunningNode(nodes, REQUEST_PATH));
      if (!success || output.mod_revision <= doneRevision || this.#acting || this.#signal.aborted) return;
      doneRevision = output.mod_revision;
      const { value } = output;
      if (value === "kill" || value === "freeze") this.#perform(value);
      else if (value === "mend") this.#perform(nodes.some(({ condition }) => condition === "frozen") ? "thaw" : "back");
    });
  }

  async #handleInput(): Promise<void> {
    for await (const action of readActions(this.io, this.#signal)) {
      if (action === "quit") return;
      // Ignore keys during an action: the user pressed them with an outdated screen.
      if (this.#acting) continue;
      this.#perform(action);
      if (!this.io.inIsTerminal) await this.#acting;
    }
    // The input has ended, so wait for a signal.
    await untilInterrupted(this.#signal).catch(nullIf(CommandFailure));
  }

  #perform(action: Exclude<DemoAction, "quit">): void {
    this.#note = "";
    this.#measure();
    this.#measured = null;
    const primary = this.#view?.primary;
    this.#formerEpoch = primary?.epoch;
    this.demo.mark();
    this.#acting = act(action, this.demo.nodes, primary?.id).then((what) => {
      this.#measured = { what, gapMs: 0, outcome: "" };
      this.#events.push(this.#measured);
    }, async (error) => {
      this.#note = escapeLine(messageOf(error));
      if (!this.io.outIsTerminal) await this.io.out(`${this.#note}\n`).catch(nullIfSystemError);
    }).finally(() => this.#acting = null);
  }
}

function jsonRequest(method: string, body: object): RequestInit {
  return { method, headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
}

/** Null if no node answers, as in a failover. The caller asks again soon. */
async function askRunningNode(nodes: readonly LocalNode[], path: string, init?: RequestInit): Promise<unknown> {
  return await nodes.find(({ condition }) => condition === "running")?.ask(path, {
    ...init,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).then((one) => one.json()).catch(() => null);
}

/** Performs an action and describes it, or throws the reason why it can't. */
async function act(
  action: Exclude<DemoAction, "quit">,
  nodes: readonly LocalNode[],
  primaryId?: number,
): Promise<string> {
  const being = (...conditions: NodeCondition[]): LocalNode[] =>
    nodes.filter(({ condition }) => conditions.includes(condition));
  const primary = being("running").filter(({ id }) => id === primaryId);
  const onEach = async (
    some: LocalNode[],
    method: "kill" | "freeze" | "thaw" | "start",
    done: string,
    refusal: string,
  ): Promise<string> => {
    if (some.length === 0) throw new Error(refusal);
    for (const node of some) await node[method]();
    const names = some.map(({ id }) => `node${id}`).join(", ");
    return `${names} ${some.length === 1 ? "was" : "were"} ${done}`;
  };
  switch (action) {
    case "kill":
      return await onEach(primary, "kill", "killed", "There is no primary to kill: wait, or bring nodes back");
    case "freeze":
      return await onEach(primary, "freeze", "frozen", "There is no primary to freeze: wait, or thaw");
    case "thaw":
      return await onEach(being("frozen"), "thaw", "thawed", "No node is frozen");
    case "back":
      return await onEach(being("killed", "ended"), "start", "brought back", "No node was killed");
    case "switchover": {
      const [node] = being("running");
      if (!node) throw new Error("No node runs: bring one back");
      const signal = AbortSignal.timeout(SWITCHOVER_TIMEOUT_MS);
      const response = await node.ask("/v1/switchover", { ...jsonRequest("POST", {}), signal });
      const answer = await response.json();
      if (response.ok) return "the primary was changed";
      throw new Error(`There was no switchover: ${readProblem(response.status, answer).detail}`);
    }
  }
}

/** Reads the user's actions: single keys from a terminal, otherwise one word per line. */
async function* readActions({ inIsTerminal, readLine, err }: Io, signal: AbortSignal): AsyncGenerator<DemoAction> {
  if (signal.aborted) return;
  if (inIsTerminal) {
    // Control keys still send signals.
    Deno.stdin.setRaw(true, { cbreak: true });
    // A pending read cannot be cancelled, so restore the terminal mode here.
    signal.addEventListener("abort", () => Deno.stdin.setRaw(false));
  }
  for (let text = await readLine(); text !== null; text = await readLine()) {
    for (const given of text.toLowerCase().split(inIsTerminal ? "" : "\n").map((one) => one.trim())) {
      const action = DEMO_ACTIONS.find(({ key, word }) => key === given || word === given);
      if (action) yield action.word;
      else if (given && !inIsTerminal) {
        await err(`pgraft: commands are ${DEMO_ACTIONS.map(({ word }) => word).join(", ")}\n`);
      }
    }
  }
}

/** The program that opens a URL; null if there is no desktop, or the browser would run as root. */
function openerOf({ env, outIsTerminal }: Io): string | null {
  if (env["BROWSER"] !== undefined) return env["BROWSER"] || null;
  const hasDesktop = Boolean(env["DISPLAY"] || env["WAYLAND_DISPLAY"]);
  return hasDesktop && outIsTerminal && Deno.uid() !== 0 ? "xdg-open" : null;
}

/** Returns whether the program exists. */
function startOpener(opener: string, address: string): boolean {
  try {
    new Deno.Command(opener, {
      args: [address],
      stdin: "null",
      stdout: "null",
      stderr: "null",
      // Ctrl-C must end the demo but not the browser.
      detached: true,
    }).spawn().unref();
    return true;
  } catch {
    return false;
  }
}

/** Whether this process's user owns the other end of a loopback connection. */
async function isOwnUser(from: number, to: number): Promise<boolean> {
  const ends = [from, to].map((port) => `0100007F:${hex(port, 4)}`).join(" ");
  const sockets = (await Deno.readTextFile("/proc/net/tcp")).split("\n");
  const fields = sockets.find((line) => line.includes(ends))?.trim().split(/ +/);
  return fields?.[7] === String(Deno.uid());
}

/**
 * Opens the page in the user's browser. Command lines are visible to all users, so the browser gets a one-time URL
 * without the token, which redirects only this user to the page.
 */
async function openInBrowser(url: string, io: Io, signal: AbortSignal): Promise<boolean> {
  const opener = openerOf(io);
  if (opener === null) return false;
  const came = Promise.withResolvers<boolean>();
  const server: Deno.HttpServer<Deno.NetAddr> = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    async (_request, { remoteAddr }) => {
      if (!await isOwnUser(remoteAddr.port, server.addr.port)) {
        return new Response("Use the address that pgraft demo shows", { status: 403 });
      }
      came.resolve(true);
      return Response.redirect(url);
    },
  );
  server.unref();
  const clock = systemClock();
  try {
    return startOpener(opener, `http://127.0.0.1:${server.addr.port}/`) &&
      await withTimeout(came.promise, { clock, timeoutMs: OPEN_TIMEOUT_MS, signal }) !== null;
  } finally {
    // A shutdown waits for every connection, and anybody can keep one open.
    await withTimeout(server.shutdown(), { clock, timeoutMs: CLOSE_TIMEOUT_MS });
  }
}

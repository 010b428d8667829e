/**
 * The interactive demo. Concurrent loops redraw the screen, verify the rows, and take actions from the keyboard and
 * the web UI. One action runs at a time, and its downtime is measured until writes have resumed.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, nullIf, nullIfSystemError, pause, systemClock } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import { KV_GET_RESPONSE } from "../../server/kv/schemas.ts";
import { CommandFailure } from "../framework/failure.ts";
import { untilInterrupted } from "../framework/interrupt.ts";
import type { Io } from "../framework/io.ts";
import { createPaint, escapeLine } from "../framework/text.ts";
import type { LocalNode } from "../lab/node.ts";
import { type ClusterAction, jsonRequest, performAction, readActions } from "./actions.ts";
import { openInBrowser } from "./browser.ts";
import type { Demo } from "./demo.ts";
import {
  clientReport,
  type DemoScreen,
  eventLine,
  fitToTerminal,
  renderDemoScreen,
  type ScreenEvent,
} from "./screen.ts";

const FRAME_MS = 200;
/** How often the web UI's requests are polled, and after how many polls it gets a report. */
const WEB_UI_POLL_MS = 100;
const POLLS_PER_REPORT = 10;
const VERIFY_EVERY_MS = 3_000;
const CONNECT_TIMEOUT_MS = 500;
/** An event's downtime is final once this many rows were acknowledged after it. */
const ROWS_UNTIL_RECOVERED = 30;

/** ANSI escape sequences. */
const ANSI = {
  hideCursor: "\x1b[?25l",
  showCursor: "\x1b[?25h",
  home: "\x1b[H",
  clearScreen: "\x1b[2J",
  clearToLineEnd: "\x1b[K",
  clearBelow: "\x1b[J",
} as const;

/** The web UI may call only members, so it communicates with the demo through their key-value store. */
const REQUEST_PATH = "/v1/kv/demo/request?stale=true";
const STATUS_PATH = "/v1/kv/demo/status";
const REQUEST_TIMEOUT_MS = 500;

/** Runs the interactive mode on a started {@linkcode Demo}. */
export class LiveDemo {
  readonly #quitting = new AbortController();
  readonly #signal: AbortSignal;
  readonly #events: ScreenEvent[] = [];
  /** The event whose downtime is still being measured. */
  #measured: ScreenEvent | null = null;
  /** The primary's epoch at the start of the last event. */
  #epochBeforeAction: number | undefined;
  #view: ClusterJson | null = null;
  /** The number of lost rows at the last check; null before the first. */
  #lost: number | null = null;
  #note = "";
  #isBrowserOpen = false;
  /** The user's running action. */
  #runningAction: Promise<void> | null = null;

  constructor(private readonly demo: Demo, private readonly io: Io) {
    this.#signal = AbortSignal.any([demo.signal, this.#quitting.signal]);
  }

  /** Runs until the user quits or interrupts. */
  async run(): Promise<void> {
    const io = this.io;
    this.#view = await this.demo.view();
    try {
      await io.out(io.outIsTerminal ? ANSI.hideCursor + ANSI.clearScreen : `${this.#render().join("\n")}\n`);
      const background = Promise.all([
        this.#repeat(FRAME_MS, () => this.#refresh()),
        this.#repeat(VERIFY_EVERY_MS, () => this.#verifyRows()),
        this.#serveWebUi(),
        this.#openBrowser(),
      ]);
      await Promise.race([background, this.#handleInput()]);
    } finally {
      this.#quitting.abort();
      await this.#runningAction;
      if (io.outIsTerminal) await io.out(`${ANSI.showCursor}\n`);
    }
  }

  async #openBrowser(): Promise<void> {
    this.#isBrowserOpen = await openInBrowser(this.demo.webUiUrl, this.io, this.#signal);
  }

  async #repeat(everyMs: number, step: (count: number) => Promise<void>): Promise<void> {
    for (let count = 0; !this.#signal.aborted; count++) {
      await step(count);
      await pause(systemClock(), everyMs, this.#signal);
    }
  }

  #screen(): DemoScreen {
    const { postgres, root, password, webUiUrl, nodes, writer, sinceLastRowMs } = this.demo;
    return {
      programs: postgres.description,
      root,
      password,
      nodes,
      sinceLastRowMs,
      page: { url: webUiUrl, isOpen: this.#isBrowserOpen },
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

  /** Updates the last event's downtime. Returns the event when its measurement ends. */
  #measure(): ScreenEvent | null {
    const event = this.#measured;
    if (event === null) return null;
    event.downtimeMs = this.demo.downtimeMs;

    const primary = this.#view?.primary;
    if (!primary || this.demo.rowsSinceMark < ROWS_UNTIL_RECOVERED) return null;

    const { id, epoch } = primary;
    const suffix = epoch === this.#epochBeforeAction ? " as before" : `, in epoch ${epoch}`;
    event.outcome = `node${id} is the primary${suffix}`;
    this.#measured = null;
    return event;
  }

  async #refresh(): Promise<void> {
    this.#view = await this.demo.view();
    const finished = this.#measure();
    if (this.io.outIsTerminal) {
      // Redraw in place, to avoid flicker.
      const lines = fitToTerminal(this.#render(), Deno.consoleSize());
      const lineEnd = `${ANSI.clearToLineEnd}\r\n`;
      await this.io.out(ANSI.home + lines.join(lineEnd) + lineEnd + ANSI.clearBelow);
    } else if (finished) await this.io.out(`${eventLine(finished)}\n`);
  }

  /** Verifies that the primary has every row that was acknowledged before the session began. */
  async #verifyRows(): Promise<void> {
    const { last, doubtful, acknowledged } = this.demo.writer;
    try {
      using session = await this.demo.connectToPrimary(CONNECT_TIMEOUT_MS);
      const { lost } = await this.demo.verify(session, { last, doubtful, acknowledged });
      this.#lost = lost;
    } catch {
      // The user can kill or freeze the primary at any point of the check. The previous result then stays on screen.
    }
  }

  /** Performs the actions that the web UI requests, and reports to it what the client sees. */
  #serveWebUi(): Promise<void> {
    const { nodes } = this.demo;
    let doneRevision = 0;
    return this.#repeat(WEB_UI_POLL_MS, async (polls) => {
      if (polls % POLLS_PER_REPORT === 0) {
        await callRunningNode(nodes, STATUS_PATH, jsonRequest("PUT", { value: clientReport(this.#screen()) }));
      }

      const { success, output } = v.safeParse(KV_GET_RESPONSE, await callRunningNode(nodes, REQUEST_PATH));
      if (!success || output.mod_revision <= doneRevision || this.#runningAction || this.#signal.aborted) return;
      doneRevision = output.mod_revision;

      const { value } = output;
      if (value === "kill" || value === "freeze") this.#perform(value);
      if (value === "mend") {
        const isAnyFrozen = nodes.some(({ condition }) => condition === "frozen");
        this.#perform(isAnyFrozen ? "thaw" : "back");
      }
    });
  }

  async #handleInput(): Promise<void> {
    for await (const action of readActions(this.io, this.#signal)) {
      if (action === "quit") return;
      // Ignore keys during an action: the user pressed them with an outdated screen.
      if (this.#runningAction) continue;
      this.#perform(action);
      if (!this.io.inIsTerminal) await this.#runningAction;
    }
    // The input has ended, so wait for a signal.
    await untilInterrupted(this.#signal).catch(nullIf(CommandFailure));
  }

  /** Ends the previous measurement, and starts an action in the background. */
  #perform(action: ClusterAction): void {
    this.#note = "";
    this.#measure();
    this.#measured = null;
    const primary = this.#view?.primary;
    this.#epochBeforeAction = primary?.epoch;
    this.demo.mark();
    this.#runningAction = this.#runAndRecord(action, primary?.id).finally(() => {
      this.#runningAction = null;
    });
  }

  async #runAndRecord(action: ClusterAction, primaryId: number | undefined): Promise<void> {
    try {
      const what = await performAction(action, this.demo.nodes, primaryId);
      this.#measured = { what, downtimeMs: 0, outcome: "" };
      this.#events.push(this.#measured);
    } catch (error) {
      this.#note = escapeLine(messageOf(error));
      if (!this.io.outIsTerminal) await this.io.out(`${this.#note}\n`).catch(nullIfSystemError);
    }
  }
}

/** Calls the API of any running node. Returns null if it does not respond, as during a failover. */
async function callRunningNode(nodes: readonly LocalNode[], path: string, init?: RequestInit): Promise<unknown> {
  const node = nodes.find(({ condition }) => condition === "running");
  if (!node) return null;

  try {
    const response = await node.ask(path, { ...init, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    return await response.json();
  } catch {
    // The user can kill or freeze the node at any point of the request, and the caller polls again shortly.
    return null;
  }
}

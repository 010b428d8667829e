/**
 * The interactive demo. Concurrent loops redraw the screen, verify the rows, and take actions from the keyboard and
 * the web UI. One action runs at a time, and its downtime is measured until writes have resumed.
 *
 * @module
 */
import { messageOf, nullIf, nullIfSystemError, pause, systemClock } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import { CommandFailure } from "../framework/failure.ts";
import { untilInterrupted } from "../framework/interrupt.ts";
import type { Io } from "../framework/io.ts";
import { createPaint, escapeLine } from "../framework/text.ts";
import { ActionHistory } from "./action_history.ts";
import { type ClusterAction, performAction } from "./actions.ts";
import { openInBrowser } from "./browser.ts";
import type { Demo } from "./demo.ts";
import { clientReport, type DemoScreen, eventLine, renderDemoScreen } from "./screen.ts";
import { enterFullScreen, leaveFullScreen, readActions, redrawScreen } from "./terminal.ts";
import { fetchWebUiRequest, publishStatus } from "./web_ui_bridge.ts";

const FRAME_MS = 200;
/** How often the web UI's requests are polled, and after how many polls it gets a report. */
const WEB_UI_POLL_MS = 100;
const POLLS_PER_REPORT = 10;
const VERIFY_EVERY_MS = 3_000;
const CONNECT_TIMEOUT_MS = 500;

/** Runs the interactive mode on a started {@linkcode Demo}. */
export class LiveDemo {
  readonly #quitting = new AbortController();
  readonly #signal: AbortSignal;
  readonly #history: ActionHistory;
  /** The cluster's state at the last frame; null if no node responded. */
  #view: ClusterJson | null = null;
  /** The number of lost rows at the last check; null before the first. */
  #lostRows: number | null = null;
  /** Why the last action failed; empty if it did not. */
  #actionError = "";
  #isBrowserOpen = false;
  /** The action in progress; null if there is none. Only `#startAction` writes it. */
  #runningAction: Promise<void> | null = null;

  constructor(private readonly demo: Demo, private readonly io: Io) {
    this.#signal = AbortSignal.any([demo.cluster.signal, this.#quitting.signal]);
    this.#history = new ActionHistory(demo.client);
  }

  /** Runs until the user quits or interrupts. */
  async run(): Promise<void> {
    const io = this.io;
    this.#view = await this.demo.cluster.view();
    try {
      if (io.outIsTerminal) await enterFullScreen(io);
      else await io.out(`${this.#render().join("\n")}\n`);
      const background = Promise.all([
        this.#repeat(FRAME_MS, () => this.#refresh()),
        this.#repeat(VERIFY_EVERY_MS, () => this.#verifyRows()),
        this.#serveWebUi(),
        this.#openBrowser(),
      ]);
      await Promise.race([background, this.#handleInput()]);
    } finally {
      // End the loops, and let a running action finish before the caller stops the nodes.
      this.#quitting.abort();
      await this.#runningAction;
      if (io.outIsTerminal) await leaveFullScreen(io);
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
    const { cluster, client, webUiUrl } = this.demo;
    return {
      postgresVersion: cluster.postgres.description,
      root: cluster.root,
      nodes: cluster.nodes,
      password: client.password,
      sinceLastRowMs: client.sinceLastRowMs,
      acknowledged: client.writer.acknowledged,
      webUi: { url: webUiUrl, isOpen: this.#isBrowserOpen },
      view: this.#view,
      lost: this.#lostRows,
      events: this.#history.events,
      note: this.#actionError,
    };
  }

  #render(): string[] {
    return renderDemoScreen(this.#screen(), createPaint(this.io.color));
  }

  /** Draws a frame. Without a terminal, prints only a line for each completed action. */
  async #refresh(): Promise<void> {
    this.#view = await this.demo.cluster.view();
    const completed = this.#history.update(this.#view);
    if (this.io.outIsTerminal) await redrawScreen(this.io, this.#render());
    else if (completed) await this.io.out(`${eventLine(completed)}\n`);
  }

  /** Verifies that the primary has every row that was acknowledged before the session began. */
  async #verifyRows(): Promise<void> {
    const { client } = this.demo;
    // Take the counts before connecting: the writer continues, and this server may never see its later rows.
    const { last, indeterminate, acknowledged } = client.writer;
    try {
      using session = await client.connectToPrimary(CONNECT_TIMEOUT_MS);
      const { lost } = await client.verify(session, { last, indeterminate, acknowledged });
      this.#lostRows = lost;
    } catch {
      // The user can kill or freeze the primary at any point of the check. The previous result then stays on screen.
    }
  }

  /** Performs the actions that the web UI requests, and reports to it what the client sees. */
  #serveWebUi(): Promise<void> {
    const { nodes } = this.demo.cluster;
    let handledRevision = 0;
    return this.#repeat(WEB_UI_POLL_MS, async (polls) => {
      if (polls % POLLS_PER_REPORT === 0) await publishStatus(nodes, clientReport(this.#screen()));

      const request = await fetchWebUiRequest(nodes);
      if (request === null || request.revision <= handledRevision) return;
      // A click during an action stays in the store, and is handled by a later poll.
      if (this.#runningAction || this.#signal.aborted) return;
      handledRevision = request.revision;
      this.#startAction(request.action);
    });
  }

  async #handleInput(): Promise<void> {
    for await (const action of readActions(this.io, this.#signal)) {
      if (action === "quit") return;
      // Ignore keys during an action: the user pressed them with an outdated screen.
      if (this.#runningAction) continue;
      this.#startAction(action);
      // A script sends its lines without waiting, and none of them may be ignored.
      if (!this.io.inIsTerminal) await this.#runningAction;
    }
    // The input has ended, so wait for a signal.
    await untilInterrupted(this.#signal).catch(nullIf(CommandFailure));
  }

  /** Starts an action in the background. The caller must have checked that no other is running. */
  #startAction(action: ClusterAction): void {
    this.#runningAction = this.#runAction(action).finally(() => {
      this.#runningAction = null;
    });
  }

  async #runAction(action: ClusterAction): Promise<void> {
    const view = this.#view;
    this.#actionError = "";
    try {
      await this.#history.record(view, () => performAction(action, this.demo, view?.primary?.id));
    } catch (error) {
      this.#actionError = escapeLine(messageOf(error));
      if (!this.io.outIsTerminal) await this.io.out(`${this.#actionError}\n`).catch(nullIfSystemError);
    }
  }
}

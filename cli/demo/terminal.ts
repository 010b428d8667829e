/**
 * The terminal of the interactive demo: reads single keys, and redraws the screen in place.
 *
 * @module
 */
import type { Io } from "../framework/io.ts";
import { DEMO_ACTIONS, type DemoAction } from "./actions.ts";
import { fitToTerminal } from "./screen.ts";

/** ANSI escape sequences. */
const ANSI = {
  hideCursor: "\x1b[?25l",
  showCursor: "\x1b[?25h",
  home: "\x1b[H",
  clearScreen: "\x1b[2J",
  clearToLineEnd: "\x1b[K",
  clearBelow: "\x1b[J",
} as const;

/** Clears the screen, and hides the cursor until {@linkcode leaveFullScreen}. */
export function enterFullScreen(io: Io): Promise<void> {
  return io.out(ANSI.hideCursor + ANSI.clearScreen);
}

export function leaveFullScreen(io: Io): Promise<void> {
  return io.out(`${ANSI.showCursor}\n`);
}

/** Overwrites the screen line by line, because clearing it first would flicker. */
export function redrawScreen(io: Io, lines: readonly string[]): Promise<void> {
  const visibleLines = fitToTerminal(lines, Deno.consoleSize());
  const lineEnd = `${ANSI.clearToLineEnd}\r\n`;
  return io.out(ANSI.home + visibleLines.join(lineEnd) + lineEnd + ANSI.clearBelow);
}

/** Reads the user's actions: single keys from a terminal, otherwise one word per line. */
export async function* readActions(
  { inIsTerminal, readLine, err }: Io,
  signal: AbortSignal,
): AsyncGenerator<DemoAction> {
  if (signal.aborted) return;
  if (inIsTerminal) {
    // Control keys still send signals.
    Deno.stdin.setRaw(true, { cbreak: true });
    // A pending read cannot be cancelled, so restore the terminal mode here.
    signal.addEventListener("abort", () => Deno.stdin.setRaw(false));
  }

  for (let text = await readLine(); text !== null; text = await readLine()) {
    // One read may return several keys, or several lines from a pipe.
    const separator = inIsTerminal ? "" : "\n";
    const inputs = text.toLowerCase().split(separator).map((input) => input.trim());
    for (const input of inputs) {
      const action = DEMO_ACTIONS.find(({ key, word }) => key === input || word === input);
      // A stray key is ignored, but a script's unknown command is reported.
      if (action) yield action.word;
      else if (input && !inIsTerminal) {
        await err(`pgraft: Unknown command; valid commands are ${DEMO_ACTIONS.map(({ word }) => word).join(", ")}\n`);
      }
    }
  }
}

import { messageOf, pause, systemClock } from "../../base/mod.ts";
import { untilInterrupted } from "../ctl/confirmation.ts";
import type { Io } from "../io.ts";
import { createPaint } from "../style.ts";
import { runStandLine } from "./interpreter.ts";
import { drawStand } from "./picture.ts";
import { fetchLeadingView, type Stand } from "./stand.ts";

const REDRAW_MS = 400;
/** The header, the count of rows and a blank line. */
const EXTRA_LINES = 3;

/** Redraws the top of the terminal. The lines below scroll, and keep the cursor. */
async function keepPicture(
  stand: Stand,
  io: Io,
  signal: AbortSignal,
): Promise<void> {
  const below = `\x1b[${stand.machines.length + EXTRA_LINES + 1}r`;
  while (!signal.aborted) {
    const lines = [...await drawStand(stand, createPaint(io.color)), ""];
    await io.out(
      `\x1b7${below}\x1b[?7l${
        lines.map((line, at) => `\x1b[${at + 1}H${line}\x1b[K`).join("")
      }\x1b[?7h\x1b8`,
    );
    await pause(systemClock(), REDRAW_MS, signal);
  }
  await io.out("\x1b7\x1b[r\x1b8");
}

/** Reads commands from a terminal until exit or Ctrl-C. */
export async function runStandPrompt(stand: Stand, io: Io): Promise<void> {
  const ending = new AbortController();
  if (io.outIsTerminal) {
    await io.out(`\x1b[2J\x1b[${stand.machines.length + EXTRA_LINES + 1}H`);
  }
  // The terminal may close first.
  const drawing = io.outIsTerminal &&
    keepPicture(stand, io, ending.signal).catch(() => {});
  try {
    await stand.say(
      `Try: brainsplit primary, then flush, then check. Type help for more.\nLogs: ${stand.root}/node1.log\nA shell inside: sudo nsenter -t ${Deno.pid} -n -m`,
    );
    for (let goesOn = true; goesOn;) {
      await io.err("stand> ");
      const line = await Promise.race([
        io.readLine(),
        untilInterrupted(stand.signal),
      ]);
      // An expectation compares with the roles before the fault.
      if (!line?.startsWith("expect")) {
        stand.roles = await fetchLeadingView(stand) ?? stand.roles;
      }
      goesOn = await runStandLine(stand, line ?? "exit").catch(
        async (error) => {
          await stand.say(messageOf(error));
          return true;
        },
      );
    }
  } finally {
    ending.abort();
    await drawing;
  }
}

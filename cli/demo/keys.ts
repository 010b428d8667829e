import type { Io } from "../io.ts";
import { DEMO_ACTIONS, type DemoAction } from "./screen.ts";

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
export async function* readActions(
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

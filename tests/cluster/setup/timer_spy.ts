/**
 * Preloaded into a node. At SIGWINCH it prints the source files that wait for a timer of a minute or less.
 *
 * @module
 */
import { writeSync } from "node:fs";

const MAX_DELAY_MS = 60_000;

/** The stack that has set each pending timer. */
const pending = new Map<unknown, string>();

function spyOn(name: "setTimeout" | "setInterval"): void {
  const set = globalThis[name];
  Reflect.set(globalThis, name, (run: (...args: unknown[]) => void, delayMs = 0, ...args: unknown[]) => {
    const id = set(() => {
      if (name === "setTimeout") pending.delete(id);
      run(...args);
    }, delayMs);
    if (delayMs <= MAX_DELAY_MS) pending.set(id, new Error().stack ?? "");
    return id;
  });
}

for (const name of ["clearTimeout", "clearInterval"] as const) {
  const clear = globalThis[name];
  Reflect.set(globalThis, name, (id: number) => {
    pending.delete(id);
    clear(id);
  });
}
spyOn("setTimeout");
spyOn("setInterval");

Deno.addSignalListener("SIGWINCH", () => {
  // The first frame outside base/ owns the timer.
  const owners = [...pending.values()].flatMap((stack) => /\/((?:server|raft|pg)\/[\w/]+\.ts):/.exec(stack)?.[1] ?? []);
  writeSync(1, `timers: ${[...new Set(owners)].sort().join(" ")}\n`);
});

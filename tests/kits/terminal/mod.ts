/**
 * A real terminal for tests, through tmux.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { join } from "node:path";
import { PGRAFT_IN_SHELL, until } from "../nodes/mod.ts";
import { runTool } from "../programs.ts";
import { REPOSITORY_ROOT } from "../repository.ts";

/** The program that a test with a terminal needs. */
export const TMUX_PROGRAM = "/usr/bin/tmux";

/** A terminal. Disposal closes it. */
export interface TestTerminal extends AsyncDisposable {
  /** Waits until the screen matches, and returns it. */
  shows(text: RegExp): Promise<string>;
  /** Types texts, and keys such as `Enter` and `C-c`. */
  type(...keys: string[]): Promise<void>;
}

/** Options of {@linkcode openTerminal}. */
export interface TerminalOptions {
  /** Holds the socket of tmux, and temporary files. */
  readonly directory: string;
  readonly env: Readonly<Record<string, string>>;
  /** @default {80} */
  readonly columns?: number;
}

/** Runs a shell script in which `pgraft` is this tree. The screen stays after its end. */
export async function openTerminal(
  script: string,
  { directory, env, columns = 80 }: TerminalOptions,
): Promise<TestTerminal> {
  const socket = join(directory, `tmux-${crypto.randomUUID().slice(0, 8)}`);
  const tmux = (...args: string[]): Promise<string> =>
    runTool([TMUX_PROGRAM, "-f", "/dev/null", "-S", socket, ...args], {
      cwd: REPOSITORY_ROOT,
      env: { TMPDIR: directory, SHELL: "/bin/sh", ...env },
    });
  const define = `pgraft() { ${PGRAFT_IN_SHELL} "$@"; }`;
  await tmux(
    "new-session",
    "-d",
    `-x${columns}`,
    "-y50",
    `trap : INT; ${define}; ${script}; until cat; do sleep 1; done`,
  );
  return {
    shows: (text) =>
      until(async () => {
        const screen = await tmux("capture-pane", "-pJ");
        assertMatch(screen, text);
        return screen;
      }, { what: `the terminal shows ${text}` }),
    type: async (...keys) => void await tmux("send-keys", ...keys),
    [Symbol.asyncDispose]: async () => void await tmux("kill-server"),
  };
}

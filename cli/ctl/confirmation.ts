import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption, type OptionSpec } from "../options.ts";
import { escapeLines } from "../style.ts";
import type { CtlSession } from "./session.ts";

/** `--yes`. */
export const YES_OPTION: OptionSpec<boolean> = flagOption({
  short: "y",
  help: "Skip the confirmation; required if standard input is not a terminal",
});

/** The action that {@linkcode confirmAction} asks the user to confirm. */
export interface Confirmation {
  /** The consequences, one sentence per line. */
  readonly lines: readonly string[];
  /** Whether `--yes` was given. */
  readonly yes: boolean;
}

/** Rejects on Ctrl-C, which does not interrupt a terminal read by itself. */
function interruption(signal: AbortSignal): Promise<never> {
  const { promise, reject } = Promise.withResolvers<never>();
  const fail = (): void =>
    reject(new CommandFailure("Interrupted", EXIT.interrupted));
  if (signal.aborted) fail();
  else signal.addEventListener("abort", fail, { once: true });
  return promise;
}

/**
 * Asks the user to confirm an irreversible action.
 *
 * @param session The session.
 * @param question What will happen.
 * @throws {CommandFailure} When the user declines, or standard input is not a terminal.
 */
export async function confirmAction(
  { io, signal }: Pick<CtlSession, "io" | "signal">,
  { lines, yes }: Confirmation,
): Promise<void> {
  if (yes) return;
  if (!io.inIsTerminal) {
    throw new CommandFailure(
      "Standard input is not a terminal, so pgraft cannot ask for confirmation; give --yes",
      EXIT.usage,
      lines,
    );
  }
  await io.err(`${escapeLines(lines.join("\n"))}\nGo on? [y/N] `);
  const answer = await Promise.race([io.readLine(), interruption(signal)]);
  if (/^y(es)?$/i.test((answer ?? "").trim())) return;
  throw new CommandFailure("Nothing was done", EXIT.failure);
}

import { DRY_RUN_RESPONSE } from "../../server/schemas/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption, type OptionSpec, type OptionValues } from "../options.ts";
import { escapeLines } from "../style.ts";
import { type CtlSession, printResult } from "./session.ts";

/** `--yes`. */
export const YES_OPTION: OptionSpec<boolean> = flagOption({
  short: "y",
  help: "Skip the confirmation; required if standard input is not a terminal",
});

/** The options of a command that interrupts service or destroys data. */
export const CONFIRM_OPTIONS = {
  yes: YES_OPTION,
  dryRun: flagOption({
    short: "n",
    help: "Say what would happen, and change nothing",
  }),
};

/** The values of {@linkcode CONFIRM_OPTIONS}. */
export type ConfirmFlags = OptionValues<typeof CONFIRM_OPTIONS>;

/** `--wait` of a command that always waits. */
export const ALWAYS_WAIT_OPTION: OptionSpec<boolean> = flagOption({
  help: "The default: return when it is done",
});

/** The action that {@linkcode confirmAction} asks the user to confirm. */
export interface Confirmation {
  /** The consequences, one sentence per line. */
  readonly lines: readonly string[];
  /** Whether `--yes` was given. */
  readonly yes: boolean;
}

/** Rejects on Ctrl-C, which does not interrupt a terminal read by itself. */
export function untilInterrupted(signal: AbortSignal): Promise<never> {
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
  const answer = await Promise.race([io.readLine(), untilInterrupted(signal)]);
  if (/^y(es)?$/i.test((answer ?? "").trim())) return;
  throw new CommandFailure("Nothing was done", EXIT.failure);
}

/**
 * Asks for confirmation. With `--dry-run`, prints the consequences instead and returns false.
 *
 * @throws {CommandFailure} As {@linkcode confirmAction} does.
 */
export async function mayProceed(
  session: CtlSession,
  { yes, dryRun }: ConfirmFlags,
  lines: readonly string[],
): Promise<boolean> {
  if (!dryRun) {
    await confirmAction(session, { lines, yes });
    return true;
  }
  await printResult(
    session,
    { dry_run: true, effects: lines },
    escapeLines([...lines, "Dry run: nothing was changed."].join("\n")),
  );
  return false;
}

/** Has a node check an action. Returns the members whose sessions would end, or throws the refusal. */
export async function checkAction(
  { client }: CtlSession,
  body: object,
): Promise<readonly number[]> {
  const { nodes } = await client.call(DRY_RUN_RESPONSE, {
    method: "POST",
    path: "/v1/dry-run",
    body,
    isIdempotent: true,
    isLocal: true,
  });
  return nodes;
}

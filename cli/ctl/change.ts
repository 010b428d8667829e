import { type ChangeJson, DRY_RUN_RESPONSE } from "../../server/ha/schemas.ts";
import { CHANGE_RESPONSE } from "../../server/platform/http/schemas.ts";
import {
  type CliCommand,
  flagOption,
  type OptionSpec,
  type OptionValues,
  requiredArgument,
  textType,
} from "../command.ts";
import {
  CommandFailure,
  escapeLine,
  escapeLines,
  EXIT,
  type Io,
} from "../io.ts";
import { formatCell } from "./output.ts";
import { ctlCommand, type CtlSession, printResult } from "./session.ts";

const MAX_PASSWORD_CHARS = 1024;

function describeChange(id: string, answer: ChangeJson): string {
  switch (answer.state) {
    case "committed":
      return "The change was committed; any work that it started continues (pgraft ctl status)";
    case "begun":
      return "The change was started: pgraft ctl nodes list shows whether it was applied";
    case "refused":
      return `The change was refused and had no effect: ${
        formatCell(answer.why)
      }`;
    case "cancelled":
      return "The change was cancelled: it was not applied, and never will be";
    case "over":
      return "The change is too old for its outcome to be known, and can no longer be applied: check the current state";
    default:
      return `The change is unknown and may still be applied: pgraft ctl change ${id} --cancel prevents that`;
  }
}

async function printChange(
  session: CtlSession,
  id: string,
  cancels: boolean,
): Promise<number> {
  const answer = await session.client.call(CHANGE_RESPONSE, {
    method: cancels ? "DELETE" : "GET",
    path: `/v1/changes/${encodeURIComponent(id)}`,
    isIdempotent: true,
  });
  await printResult(session, answer, escapeLine(describeChange(id, answer)));
  const isKnown = !["unknown", "begun", "over"].includes(
    answer.state,
  );
  return isKnown ? EXIT.ok : EXIT.unknown;
}

/** `pgraft ctl change`. */
export const CHANGE_COMMAND: CliCommand = ctlCommand({
  path: "ctl change",
  summary: "Look up or cancel a change whose outcome is unknown",
  about: [
    "A command that can't know whether its change happened prints the change's ID and exits with 4. " +
    "The cluster remembers the last 100 000 changes that had an idempotency key. pgraft ctl always sends one.",
  ],
  examples: [
    {
      line: "pgraft ctl change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11",
      does: "Check whether the change was applied",
    },
    {
      line: "pgraft ctl change 3f0c6a52-6f0e-4f0c-9d0c-2f8f2f5f7a11 --cancel",
      does: "Cancel the change, unless it was already applied",
    },
  ],
  options: {
    cancel: flagOption({ help: "Cancel the change, unless it is committed" }),
  },
  args: {
    id: requiredArgument(
      textType("ID"),
      "The change ID that the failed command printed",
    ),
  },
  run: ({ args: { id }, options: { cancel } }, session) =>
    printChange(session, id, cancel),
});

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
interface Confirmation {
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

/** Reads a line from the terminal without showing it. */
export async function promptForPassword(
  io: Io,
  label: string,
): Promise<string> {
  if (!io.inIsTerminal) {
    throw new CommandFailure(
      "--password needs a terminal; --help shows the other ways",
      EXIT.usage,
    );
  }
  Deno.stdin.setRaw(true);
  try {
    await io.err(`${label}: `);
    const typed: string[] = [];
    while (typed.length <= MAX_PASSWORD_CHARS) {
      for (const key of await io.readLine() ?? "\x04") {
        if (key === "\r" || key === "\n") return typed.join("");
        if (key === "\x03" || key === "\x04") {
          throw new CommandFailure("Interrupted", EXIT.interrupted);
        }
        if (key === "\x7f" || key === "\b") typed.pop();
        else if (key === "\x15") typed.length = 0;
        else typed.push(key);
      }
    }
    throw new CommandFailure(
      `A password may have ${MAX_PASSWORD_CHARS} characters`,
      EXIT.usage,
    );
  } finally {
    Deno.stdin.setRaw(false);
    await io.err("\n");
  }
}

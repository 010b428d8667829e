import { messageOf, nullIfSystemError } from "../base/mod.ts";
import type { SettingTexts } from "../server/platform/config/report.ts";
import {
  type CliCommand,
  defineCommand,
  flagOption,
  restArguments,
  textType,
  valueOption,
  type Values,
} from "./command.ts";
import { YES_OPTION } from "./ctl/session.ts";
import { VERSION } from "./help.ts";
import {
  CommandFailure,
  confirmAction,
  escapeLine,
  EXIT,
  formatLines,
  type Io,
  listenForInterrupt,
  TERMINAL_SIGNALS,
  usageFailure,
} from "./io.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "./node_flags.ts";

const OPTIONS = {
  dryRun: flagOption("Check all members and show the plan; change nothing"),
  yes: YES_OPTION,
  ssh: valueOption(textType("COMMAND"), "The command that reaches the other members, such as 'ssh -l admin'; else ssh"),
  patroniService: valueOption(
    textType("UNIT"),
    "Patroni's systemd unit; else the running one with patroni in its name",
  ),
  undo: flagOption("Go back to Patroni after an attempt was cut off"),
  finish: flagOption("Complete a last step that was cut off"),
};

const PROMISE =
  "pgraft's promise that no acknowledged commit is lost begins at the first barrier, unless synchronous_mode is off.";
const ADOPTED = `pgraft runs the cluster: see pgraft ctl status. Patroni is disabled and must stay so.\n${PROMISE}`;

/** Returns what to print at the end. */
async function adopt(
  options: Values<typeof OPTIONS>,
  given: SettingTexts,
  io: Io,
  signal: AbortSignal,
): Promise<string> {
  const { askOverSsh } = await import("../server/compat/adopt/steps.ts");
  const { Takeover } = await import("../server/compat/adopt/takeover.ts");
  const say = async (line: string): Promise<void> => {
    await io.err(`${io.now().toTimeString().slice(0, 8)} ${escapeLine(line)}\n`).catch(nullIfSystemError);
  };
  const takeover = new Takeover(askOverSsh(options.ssh ?? "ssh", VERSION), say, signal);
  if (options.undo) {
    await takeover.undo();
    return "Patroni runs the cluster as before.";
  }
  if (options.finish) {
    await takeover.finish();
    return ADOPTED;
  }
  await say("Checking each member");
  const draft = await takeover.plan(options.patroniService, given).catch((cause) => {
    throw new Error(`${messageOf(cause)}\nNothing was changed`, { cause });
  });
  await io.out(formatLines(draft.text));
  if (options.dryRun) return "The cluster can be adopted. Nothing was changed.";
  if (!options.yes) {
    await confirmAction(io, [
      "Check that these are all members: Patroni lists none that is down.",
      "Patroni will be disabled, and PostgreSQL will restart once on all members at the same time.",
      PROMISE,
    ], signal);
  }
  const startMs = performance.now();
  await draft.run();
  return `Adopted in ${Math.round((performance.now() - startMs) / 1000)} s. ${ADOPTED}`;
}

export const ADOPT_COMMAND: CliCommand = defineCommand({
  path: "adopt",
  summary: "Take a running Patroni cluster over, with its data in place",
  about: [
    "Run it once, on any member. All members need pgraft's package, Patroni under systemd, and root or sudo " +
    "without a password; it reaches the others with SSH.",
    "It pauses, stops and disables Patroni, and restarts PostgreSQL under pgraft. After a failure or Ctrl-C before " +
    "the last step it goes back to Patroni. docs/from-patroni.md has the details.",
  ],
  examples: {
    "pgraft adopt --dry-run": "See what stands in the way, and what is not carried over",
    "pgraft adopt": "Ask, and take the cluster over",
  },
  options: OPTIONS,
  args: { settings: restArguments("SETTING", "Settings for all nodes, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    if ([options.dryRun, options.undo, options.finish].filter(Boolean).length > 1) {
      throw usageFailure("Give only one of --dry-run, --undo and --finish");
    }
    const given = readWrittenFlags(args.settings);
    // Losing the terminal must not leave the cluster half adopted.
    using signal = listenForInterrupt(io, TERMINAL_SIGNALS, new Error("Interrupted"));
    try {
      await io.out(`${await adopt(options, given, io, signal)}\n`);
      return;
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      const [first = "", ...more] = messageOf(error).split("\n");
      throw new CommandFailure(first, signal.aborted ? EXIT.interrupted : EXIT.failure, more);
    }
  },
});

export const ADOPT_STEP_COMMAND: CliCommand = defineCommand({
  path: "adopt-step",
  hidden: true,
  summary: "Do one step on this member; pgraft adopt runs this",
  examples: { "pgraft adopt-step": "Read a step from standard input, and print its result" },
  run: async (_call, { io }) => {
    if (!io.isRoot || io.inIsTerminal) throw usageFailure("This is a part of pgraft adopt: run that");
    const { answerStep } = await import("../server/compat/adopt/steps.ts");
    const request = new TextDecoder().decode(await io.readInput());
    await io.out(`\n${await answerStep(request, VERSION)}\n`);
  },
});

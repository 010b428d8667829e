import { messageOf } from "../base/mod.ts";
import type { SettingTexts } from "../server/platform/config/report.ts";
import {
  type CliCommand,
  defineCommand,
  flagOption,
  type OptionValues,
  restArguments,
  textType,
  valueOption,
} from "./command.ts";
import { confirmAction, YES_OPTION } from "./ctl/change.ts";
import { VERSION } from "./help.ts";
import {
  CommandFailure,
  escapeLine,
  escapeLines,
  EXIT,
  type Io,
} from "./io.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "./node_flags.ts";

const OPTIONS = {
  dryRun: flagOption({
    help: "Check all members and show the plan; change nothing",
  }),
  yes: YES_OPTION,
  ssh: valueOption(textType("COMMAND"), {
    help:
      "The command that reaches the other members, such as 'ssh -l admin'; else ssh",
  }),
  patroniService: valueOption(textType("UNIT"), {
    help:
      "Patroni's systemd unit; else the running one with patroni in its name",
  }),
  undo: flagOption({ help: "Go back to Patroni after an attempt was cut off" }),
  finish: flagOption({ help: "Complete a last step that was cut off" }),
};

const PROMISE =
  "pgraft's promise that no acknowledged commit is lost begins at the first barrier, unless synchronous_mode is off.";
const ADOPTED =
  `pgraft runs the cluster: see pgraft ctl list. Patroni is disabled and must stay so.\n${PROMISE}`;

/** Returns what to print at the end. */
async function adopt(
  options: OptionValues<typeof OPTIONS>,
  given: SettingTexts,
  io: Io,
  signal: AbortSignal,
): Promise<string> {
  const { createTakeover } = await import("../server/compat/adopt/takeover.ts");
  const say = (line: string): Promise<void> =>
    io.err(`${io.now().toTimeString().slice(0, 8)} ${escapeLine(line)}\n`)
      .catch(() => {});
  const takeover = createTakeover({
    ssh: options.ssh ?? "ssh",
    version: VERSION,
    say,
    signal,
  });
  if (options.undo) {
    await takeover.undo();
    return "Patroni runs the cluster as before.";
  }
  if (options.finish) {
    await takeover.finish();
    return ADOPTED;
  }
  await say("Checking each member");
  const draft = await takeover.plan(options.patroniService, given)
    .catch((cause) => {
      throw new Error(`${messageOf(cause)}\nNothing was changed`, { cause });
    });
  await io.out(`${escapeLines(draft.text)}\n`);
  if (options.dryRun) return "The cluster can be adopted. Nothing was changed.";
  await confirmAction({ io, signal }, {
    lines: [
      "Check that these are all members: Patroni lists none that is down.",
      "Patroni will be disabled, and PostgreSQL will restart once on all members at the same time.",
      PROMISE,
    ],
    yes: options.yes,
  });
  const startMs = performance.now();
  await draft.run();
  return `Adopted in ${
    Math.round((performance.now() - startMs) / 1000)
  } s. ${ADOPTED}`;
}

/** `pgraft adopt`. */
export const ADOPT_COMMAND: CliCommand = defineCommand({
  path: "adopt",
  summary: "Take a running Patroni cluster over, with its data in place",
  about: [
    "Run it once, on any member. All members need pgraft's package, Patroni under systemd, and root or sudo " +
    "without a password; it reaches the others with SSH.",
    "It pauses, stops and disables Patroni, and restarts PostgreSQL under pgraft. After a failure or Ctrl-C before " +
    "the last step it goes back to Patroni. docs/from-patroni.md has the details.",
  ],
  examples: [
    {
      line: "pgraft adopt --dry-run",
      does: "See what stands in the way, and what is not carried over",
    },
    { line: "pgraft adopt", does: "Ask, and take the cluster over" },
  ],
  options: OPTIONS,
  args: {
    settings: restArguments("SETTING", "Settings for all nodes, as flags"),
  },
  ownFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    if (
      [options.dryRun, options.undo, options.finish].filter(Boolean).length > 1
    ) {
      throw new CommandFailure(
        "Give only one of --dry-run, --undo and --finish",
        EXIT.usage,
      );
    }
    const given = readWrittenFlags(args.settings);
    const interrupt = new AbortController();
    // A lost terminal must not leave the cluster between two managers.
    const release = io.onInterrupt(
      () => interrupt.abort(new Error("Interrupted")),
      ["SIGHUP", "SIGTERM"],
    );
    try {
      await io.out(`${await adopt(options, given, io, interrupt.signal)}\n`);
      return EXIT.ok;
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      const [first = "", ...more] = messageOf(error).split("\n");
      throw new CommandFailure(
        first,
        interrupt.signal.aborted ? EXIT.interrupted : EXIT.failure,
        more,
      );
    } finally {
      release();
    }
  },
});

/** `pgraft adopt-step`. */
export const ADOPT_STEP_COMMAND: CliCommand = defineCommand({
  path: "adopt-step",
  summary: "Do one step on this member; pgraft adopt runs this",
  examples: [{
    line: "pgraft adopt-step",
    does: "Read a step from standard input, and print its result",
  }],
  options: {},
  args: {},
  run: async (_call, { io }) => {
    if (!io.isRoot || io.inIsTerminal) {
      throw new CommandFailure(
        "This is a part of pgraft adopt: run that",
        EXIT.usage,
      );
    }
    const { answerStep } = await import("../server/compat/adopt/steps.ts");
    const request = new TextDecoder().decode(await io.readInput());
    await io.out(`\n${await answerStep(request, VERSION)}\n`);
    return EXIT.ok;
  },
});

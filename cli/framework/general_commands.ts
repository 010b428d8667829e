/**
 * The commands that describe the program itself: `help`, `version` and `completions`.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "./command.ts";
import { completionScript, SHELLS } from "./completions.ts";
import { EXIT } from "./failure.ts";
import { fullHelp, helpOf, usageError } from "./help.ts";
import { requiredArgument, restArguments } from "./options.ts";
import { parseCommandLine } from "./parse.ts";
import { ramctrlHelp } from "./ramctrl_help.ts";
import { escapeLine } from "./text.ts";
import { choiceType } from "./value_types.ts";
import { versionText } from "./version.ts";

async function printHelp(words: readonly string[], { io, root }: CliContext): Outcome {
  const ctl = present(root.find("ctl"), "ctl");
  const topic = words.join(" ").replace(/^ctl /, "");
  if (topic === "ramctrl") return await io.out(ramctrlHelp(ctl));
  if (topic === "all") return await io.out(fullHelp(ctl, io.color));

  // The word `ctl` may be omitted: `pgraft help status` works too.
  const [firstWord] = words;
  const omitsCtl = firstWord !== undefined && root.find(firstWord) === undefined;
  const start = omitsCtl ? ctl : root;
  const parsed = parseCommandLine(start, [...words, "--help"], {});
  if (parsed.kind !== "usage_error") return await io.out(helpOf(parsed.node, io.color));
  await io.err(usageError(parsed.node, escapeLine(parsed.message)));
  return EXIT.usage;
}

export const GENERAL_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "completions",
    summary: "Print a script that teaches a shell to complete pgraft's commands",
    examples: {
      "source <(pgraft completions bash)": "Complete in this bash; put the line into ~/.bashrc to keep it",
      "pgraft completions zsh > ~/.zfunc/_pgraft": "Complete in zsh, when ~/.zfunc is in fpath before compinit",
      "pgraft completions fish > ~/.config/fish/completions/pgraft.fish": "Complete in fish",
    },
    args: { shell: requiredArgument(choiceType("SHELL", SHELLS), "The shell: bash, zsh or fish") },
    run: async ({ args }, { io, root }) => {
      await io.out(completionScript(args.shell, root));
    },
  }),
  defineCommand({
    path: "help",
    summary: "Print the help of a command",
    examples: { "pgraft help ctl kv put": "The same as pgraft ctl kv put --help" },
    args: { words: restArguments("COMMAND", "The words of the command") },
    run: ({ args }, context) => printHelp(args.words, context),
  }),
  defineCommand({
    path: "ctl help",
    summary: "Print the help of a command, or of a topic: all, ramctrl",
    examples: { "pgraft ctl help restart": "The same as pgraft ctl restart --help" },
    args: { words: restArguments("COMMAND", "The words after ctl") },
    run: ({ args }, context) => printHelp(["ctl", ...args.words], context),
  }),
  defineCommand({
    path: "version",
    summary: "Print the version",
    examples: { "pgraft version": "The same as pgraft --version" },
    run: async (_call, { io }) => {
      await io.out(versionText());
    },
  }),
];

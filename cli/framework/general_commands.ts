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
    summary: "Generate a shell completion script",
    examples: {
      "source <(pgraft completions bash)": "Enable completion in bash; add the line to ~/.bashrc to make it permanent",
      "pgraft completions zsh > ~/.zfunc/_pgraft":
        "Enable completion in zsh; ~/.zfunc must be in fpath before compinit",
      "pgraft completions fish > ~/.config/fish/completions/pgraft.fish": "Enable completion in fish",
    },
    args: { shell: requiredArgument(choiceType("SHELL", SHELLS), "The shell: bash, zsh or fish") },
    run: async ({ args }, { io, root }) => {
      await io.out(completionScript(args.shell, root));
    },
  }),
  defineCommand({
    path: "help",
    summary: "Show help for a command",
    examples: { "pgraft help ctl kv put": "The same as pgraft ctl kv put --help" },
    args: { words: restArguments("COMMAND", "The command name") },
    run: ({ args }, context) => printHelp(args.words, context),
  }),
  defineCommand({
    path: "ctl help",
    summary: "Show help for a command or topic (all, ramctrl)",
    examples: { "pgraft ctl help restart": "The same as pgraft ctl restart --help" },
    args: { words: restArguments("COMMAND", "The command name, without ctl") },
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

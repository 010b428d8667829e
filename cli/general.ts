import { findNearestWord } from "../base/mod.ts";
import {
  choiceType,
  type CliCommand,
  type CliContext,
  defineCommand,
  quoteInput,
  requiredArgument,
  restArguments,
} from "./command.ts";
import { completionScript, SHELLS } from "./completions.ts";
import { fullHelp, usageError, versionText } from "./help.ts";
import { EXIT } from "./io.ts";
import { findCommand, listCommands } from "./parse.ts";

async function help(
  words: readonly string[],
  { io, root }: CliContext,
): Promise<number> {
  const node = findCommand(root, words) ?? findCommand(root, ["ctl", ...words]);
  if (node !== null) {
    await io.out(fullHelp(node, io.color));
    return EXIT.ok;
  }
  const path = words.join(" ");
  const meant = findNearestWord(
    path,
    listCommands(root).map(({ row }) => row.path),
  );
  const hint = meant === null ? "" : `; did you mean ${meant}`;
  await io.err(
    usageError(root, `There is no command ${quoteInput(path)}${hint}`),
  );
  return EXIT.usage;
}

/** Commands about the program itself. */
export const GENERAL_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "completions",
    summary:
      "Print a script that teaches a shell to complete pgraft's commands",
    examples: [
      {
        line: "source <(pgraft completions bash)",
        does: "Complete in this bash; put the line into ~/.bashrc to keep it",
      },
      {
        line: "pgraft completions zsh > ~/.zfunc/_pgraft",
        does: "Complete in zsh, when ~/.zfunc is in fpath before compinit",
      },
      {
        line:
          "pgraft completions fish > ~/.config/fish/completions/pgraft.fish",
        does: "Complete in fish",
      },
    ],
    options: {},
    args: {
      shell: requiredArgument(
        choiceType("SHELL", SHELLS),
        "The shell: bash, zsh or fish",
      ),
    },
    run: async ({ args }, { io, root }) => {
      await io.out(completionScript(args.shell, root));
      return EXIT.ok;
    },
  }),
  defineCommand({
    path: "help",

    summary: "Print the help of a command",
    examples: [{
      line: "pgraft help ctl kv put",
      does: "The same as pgraft ctl kv put --help",
    }],
    options: {},
    args: { words: restArguments("COMMAND", "The words of the command") },
    run: ({ args }, context) => help(args.words, context),
  }),
  defineCommand({
    path: "ctl help",
    summary: "Print the help of a command",
    examples: [{
      line: "pgraft ctl help restart",
      does: "The same as pgraft ctl restart --help",
    }],
    options: {},
    args: { words: restArguments("COMMAND", "The words after ctl") },
    run: ({ args }, context) => help(["ctl", ...args.words], context),
  }),
  defineCommand({
    path: "version",
    summary: "Print the version",
    examples: [{
      line: "pgraft version",
      does: "The same as pgraft --version",
    }],
    options: {},
    args: {},
    run: async (_call, { io }) => {
      await io.out(versionText());
      return EXIT.ok;
    },
  }),
];

import { didYouMean, findNearestWord } from "../base/mod.ts";
import manifest from "../deno.json" with { type: "json" };
import {
  choiceType,
  type CliCommand,
  type CliContext,
  type CommandNode,
  defineCommand,
  longOptionName,
  type OptionSpec,
  type Outcome,
  quoteInput,
  requiredArgument,
  restArguments,
} from "./command.ts";
import { completionScript, SHELLS } from "./completions.ts";
import { compact, createPaint, EXIT, type Paint, wrapText } from "./io.ts";

/** The maximum line length of help text. */
export const HELP_WIDTH = 100;
/** The column at which descriptions start. */
const TERM_WIDTH = 30;

export const VERSION: string = manifest.version;

function fullName({ path }: CliCommand): string {
  return `pgraft ${path}`.trim();
}

function wrapLines(text: string): string[] {
  return text.split("\n").flatMap((line) => wrapText(line, HELP_WIDTH));
}

function termLines(term: string, help: string): string[] {
  const left = `  ${term}`;
  const [first = "", ...others] = wrapLines(" ".repeat(TERM_WIDTH) + help);
  return left.length + 2 > TERM_WIDTH
    ? [left, first, ...others]
    : [left.padEnd(TERM_WIDTH) + first.trimStart(), ...others];
}

function section(title: string, lines: readonly string[], paint: Paint): string[] {
  return lines.length === 0 ? [] : [paint("bold", `${title}:`), ...lines, ""];
}

function optionLines(
  [key, { short, type, isValueOptional, help, fallback, env }]: [string, OptionSpec<unknown>],
): string[] {
  const value = type && (isValueOptional ? ` [${type.placeholder}]` : ` ${type.placeholder}`);
  const notes = compact([fallback, env && `env ${env}`]).join("; ");
  return termLines(
    (short ? `-${short}, ` : "    ") + longOptionName(key) + (value ?? ""),
    help + (notes && ` (${notes})`),
  );
}

function usageSection({ row, args }: CommandNode, paint: Paint): string[] {
  const words = args.map(({ type: { placeholder }, count }) =>
    count === "one" ? ` ${placeholder}` : ` [${placeholder}${count === "many" ? "..." : ""}]`
  );
  return section("Usage", [`  ${fullName(row)} ${row.run ? "" : "COMMAND "}[options]${words.join("")}`], paint);
}

/** Lists the aliases of a hidden group, or else the subcommands. */
function commandSection({ row, aliases, children }: CommandNode, paint: Paint): string[] {
  const lines = row.hidden
    ? [...aliases].flatMap(([word, { row }]) => termLines(word, `The same as ${fullName(row)}`))
    : [...children].flatMap(([word, { row }]) => row.hidden ? [] : termLines(word, row.summary));
  return section("Commands", lines, paint);
}

/** Formats the help of a command or group, examples first. */
export function fullHelp(node: CommandNode, color: boolean): string {
  const { row, parent } = node;
  const paint = createPaint(color);
  const examples = Object.entries(row.examples).flatMap(([line, does]) => [...wrapLines(`  ${does}`), `    $ ${line}`]);
  const otherNames = row.aliases?.map((alias) => `pgraft ${alias}`).join(", ");
  const inherited = Object.entries(parent?.options ?? {}).filter(([key, spec]) => node.options[key] === spec);
  const lines = [
    ...wrapLines(row.summary),
    "",
    ...section("Examples", examples, paint),
    ...usageSection(node, paint),
    ...[...row.about ?? [], ...otherNames ? [`Other names: ${otherNames}`] : []].flatMap((text) =>
      wrapLines(`${text}\n`)
    ),
    ...commandSection(node, paint),
    ...section("Arguments", node.args.flatMap(({ type, help }) => termLines(type.placeholder, help)), paint),
    ...section("Options", [
      ...node.ownOptions().flatMap(optionLines),
      ...termLines("-h, --help", "Print this help"),
      ...parent ? [] : termLines("-V, --version", "Print the version"),
    ], paint),
    ...section("Common options", inherited.flatMap(optionLines), paint),
    ...wrapLines(row.settingFlags?.help() ?? ""),
  ];
  return `${lines.join("\n").trimEnd()}\n`;
}

/** Formats the help that a group prints if no subcommand is given. */
export function shortHelp(node: CommandNode, color: boolean): string {
  const paint = createPaint(color);
  return [
    ...wrapLines(node.row.summary),
    "",
    ...usageSection(node, paint),
    ...commandSection(node, paint),
    `More: ${fullName(node.row)} --help\n`,
  ].join("\n");
}

export function usageError(node: CommandNode, message: string): string {
  return `pgraft: ${message}\n  Help: ${fullName(node.row)} --help\n`;
}

export function versionText(): string {
  const { os, arch } = Deno.build;
  return `pgraft ${VERSION} (deno ${Deno.version.deno}, ${os} ${arch})\n`;
}

async function printHelp(words: readonly string[], { io, root }: CliContext): Outcome {
  const node = root.find(...words) ?? root.find("ctl", ...words);
  if (node) return await io.out(fullHelp(node, io.color));
  const path = words.join(" ");
  const meant = findNearestWord(path, root.list().map(({ row }) => row.path));
  await io.err(usageError(root, `There is no command ${quoteInput(path)}${didYouMean(meant)}`));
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
    summary: "Print the help of a command",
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

import { present } from "../../base/mod.ts";
import manifest from "../../deno.json" with { type: "json" };
import {
  choiceType,
  type CliCommand,
  type CliContext,
  type CommandNode,
  defineCommand,
  EVERYDAY_HEADINGS,
  HEADINGS,
  longOptionName,
  type OptionSpec,
  type Outcome,
  requiredArgument,
  restArguments,
} from "./command.ts";
import { completionScript, SHELLS } from "./completions.ts";
import { compact, createPaint, escapeLine, EXIT, formatLines, type Paint, wrapText } from "./io.ts";
import { parseCommandLine } from "./parse.ts";

/** The maximum line length of help text. */
export const HELP_WIDTH = 100;
/** The column at which descriptions start. */
const TERM_WIDTH = 30;

/** The help of ctl fits a small terminal. */
const SCREEN_WIDTH = 80;
const WORD_WIDTH = 15;

/** The commands of ramctrl. All of them work after `pgraft ctl`. */
const RAMCTRL_COMMANDS =
  "status,health,leader,watch,logs,metrics,version,start,stop,restart,promote,demote,switchover,failover,failover status,failover history,add-node,remove-node,list-nodes,enable-maintenance,disable-maintenance,replication-status,show cluster,show status,show nodes,show replication,show config,show logs,node add,node remove,node list,node status,node maintenance-on,node maintenance-off,replication status,replication set-mode,replication set-lag,replication slots,replica add,replica remove,replica list,replica status,replica rebuild,backup create,backup restore,backup list,backup delete,bootstrap init,bootstrap run,bootstrap validate,cluster create,cluster status,cluster failover,set replication-mode,set lag-threshold";

export const VERSION: string = manifest.version;

function fullName({ path }: CliCommand): string {
  return `pgraft ${path}`.trim();
}

function wrapLines(text: string, width = HELP_WIDTH): string[] {
  return text.split("\n").flatMap((line) => wrapText(line, width));
}

function termLines(term: string, help: string, column = TERM_WIDTH, width = HELP_WIDTH): string[] {
  const left = `  ${term}`;
  const [first = "", ...others] = wrapLines(help.replaceAll(/^/gm, " ".repeat(column)), width);
  return left.length + 2 > column ? [left, first, ...others] : [left.padEnd(column) + first.trimStart(), ...others];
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

/** Lists commands under their headings. `isAll` adds those that are not for every day, and the subcommands. */
function commandSections(node: CommandNode, paint: Paint, isAll: boolean): string[] {
  const groups = Map.groupBy(node.offered(), ([, { row }]): string => row.heading ?? "Commands");
  return [...isAll ? HEADINGS : EVERYDAY_HEADINGS, "Commands"].flatMap((heading) => {
    const lines = groups.get(heading)?.flatMap(([word, child]) => {
      const below = isAll ? child.offered().map(([name]) => name).join(", ") : "";
      return termLines(word, child.row.summary + (below && `\n(${below})`), WORD_WIDTH, SCREEN_WIDTH);
    });
    return section(heading, lines ?? [], paint);
  });
}

/** Formats the help of a command or group, examples first. */
export function fullHelp(node: CommandNode, color: boolean): string {
  const { row, parent } = node;
  const paint = createPaint(color);
  const examples = Object.entries(row.examples).flatMap(([line, does]) => [...wrapLines(`  ${does}`), `    $ ${line}`]);
  const otherNames = row.aliases?.map((alias) => `pgraft ${alias}`).join(", ");
  const inherited = Object.entries(node.inherited).filter(([key, spec]) => node.options[key] === spec);
  const lines = [
    ...wrapLines(row.summary),
    "",
    ...section("Examples", examples, paint),
    ...usageSection(node, paint),
    ...compact([
      ...row.about ?? [],
      otherNames && `Other names: ${otherNames}`,
      row.instead && `The usual way: pgraft ${row.instead}`,
    ]).flatMap((text) => wrapLines(`${text}\n`)),
    ...commandSections(node, paint, true),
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
    ...commandSections(node, paint, false),
    isCtl(node)
      ? "More: pgraft ctl help COMMAND\n      pgraft ctl help all          All commands, options and exit codes\n      pgraft ctl help ramctrl      The equivalents of ramctrl's commands\n"
      : `More: ${fullName(node.row)} --help\n`,
  ].join("\n");
}

function isCtl({ row }: CommandNode): boolean {
  return row.path === "ctl";
}

/** What `--help` prints. */
export function helpOf(node: CommandNode, color: boolean): string {
  return (isCtl(node) ? shortHelp : fullHelp)(node, color);
}

export function usageError(node: CommandNode, message: string): string {
  return `pgraft: ${message}\n  Help: ${fullName(node.row)} --help\n`;
}

export function versionText(): string {
  const { os, arch } = Deno.build;
  return `pgraft ${VERSION} (deno ${Deno.version.deno}, ${os} ${arch})\n`;
}

function ramctrlHelp(ctl: CommandNode): string {
  const lines = RAMCTRL_COMMANDS.split(",").flatMap((words) => {
    const { row } = present(ctl.find(...words.split(" ")), words);
    return termLines(words, `pgraft ${row.instead ?? row.path}`);
  });
  return formatLines(
    "The commands of ramctrl work after pgraft ctl.",
    "These are pgraft's own names for them:",
    "",
    ...lines,
  );
}

async function printHelp(words: readonly string[], { io, root }: CliContext): Outcome {
  const ctl = present(root.find("ctl"), "ctl");
  const topic = words.join(" ").replace(/^ctl /, "");
  if (topic === "ramctrl") return await io.out(ramctrlHelp(ctl));
  if (topic === "all") return await io.out(fullHelp(ctl, io.color));
  const parsed = parseCommandLine(root.find(words[0] ?? "ctl") ? root : ctl, [...words, "--help"], {});
  if (parsed.kind !== "wrong") return await io.out(helpOf(parsed.node, io.color));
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
    heading: "Look closer",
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

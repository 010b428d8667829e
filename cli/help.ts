import manifest from "../deno.json" with { type: "json" };
import {
  type CliCommand,
  type CommandGroup,
  type CommandNode,
  longOptionName,
  type OptionSpec,
} from "./command.ts";
import { createPaint, wrapText } from "./io.ts";
import { optionsAt } from "./parse.ts";

/** The maximum line length of help text. */
export const HELP_WIDTH = 100;
const INDENT = "  ";
/** The column at which descriptions start. */
const WORDS_WIDTH = 30;
const HELP_PAIR: Pair = ["-h, --help", "Print this help"];
const VERSION_PAIR: Pair = ["-V, --version", "Print the version"];
/** The version of pgraft. */
export const VERSION: string = manifest.version;

type Paint = ReturnType<typeof createPaint>;
/** A term and its description. */
type Pair = readonly [words: string, help: string];

function fullName(row: CliCommand | CommandGroup): string {
  return row.path === "" ? "pgraft" : `pgraft ${row.path}`;
}

function wrapLines(text: string): string[] {
  return text.split("\n").flatMap((line) => wrapText(line, HELP_WIDTH));
}

function pairLines([words, help]: Pair): string[] {
  const left = INDENT + words;
  const column = " ".repeat(WORDS_WIDTH);
  const explained = wrapText(column + help, HELP_WIDTH);
  const [first = "", ...others] = explained;
  return left.length + 2 > WORDS_WIDTH
    ? [left, ...explained]
    : [left.padEnd(WORDS_WIDTH) + first.trimStart(), ...others];
}

function section(
  title: string,
  lines: readonly string[],
  paint: Paint,
): string[] {
  return lines.length === 0 ? [] : [paint("bold", `${title}:`), ...lines, ""];
}

function optionPair(key: string, spec: OptionSpec<unknown>): Pair {
  const short = spec.short === undefined ? "    " : `-${spec.short}, `;
  const { takes, placeholder } = spec;
  const shown = takes === "maybe" ? `[${placeholder}]` : placeholder;
  const notes = [
    spec.fallback,
    spec.env === undefined ? undefined : `env ${spec.env}`,
  ].filter((note) => note !== undefined);
  const words = short + longOptionName(key) +
    (shown === null ? "" : ` ${shown}`);
  return [
    words,
    spec.help + (notes.length === 0 ? "" : ` (${notes.join("; ")})`),
  ];
}

/** Lists a command's own options separately from those inherited from its groups. */
function optionSections(node: CommandNode, paint: Paint): string[] {
  const all = optionsAt(node);
  const above = node.parent === null ? new Map() : optionsAt(node.parent);
  const own = Object.entries(node.row.options)
    .filter(([key, spec]) => above.get(key) !== spec)
    .map(([key, spec]) => optionPair(key, spec));
  const common = [...above]
    .filter(([key, spec]) => all.get(key) === spec)
    .map(([key, spec]) => optionPair(key, spec));
  return [
    ...section(
      "Options",
      [...own, HELP_PAIR, ...versionPair(node)].flatMap(pairLines),
      paint,
    ),
    ...section("Common options", common.flatMap(pairLines), paint),
  ];
}

function versionPair(node: CommandNode): Pair[] {
  return node.parent === null ? [VERSION_PAIR] : [];
}

function argumentWords(row: CliCommand): string {
  return Object.values(row.args).map(({ placeholder, count }) => {
    if (count === "one") return ` ${placeholder}`;
    return count === "many" ? ` [${placeholder}...]` : ` [${placeholder}]`;
  }).join("");
}

function usage(row: CliCommand | CommandGroup): string {
  const name = fullName(row);
  if (row.kind === "group") return `${name} COMMAND [options]`;
  return `${name} [options]${argumentWords(row)}`;
}

function commandPairs(node: CommandNode): Pair[] {
  return [...node.children].flatMap(([word, child]) => {
    const { row } = child;
    const isHidden = row.kind === "group" && row.hidden === true;
    return isHidden ? [] : [[word, row.summary] as const];
  });
}

/** Lists the aliases of a hidden group, or else the subcommands. */
function commandLines(node: CommandNode): string[] {
  const pairs = commandPairs(node);
  const others = [...node.aliases].map(([word, { row }]): Pair => [
    word,
    `The same as ${fullName(row)}`,
  ]);
  const isHidden = node.row.kind === "group" && node.row.hidden === true;
  return (isHidden ? others : pairs).flatMap(pairLines);
}

function exampleLines({ row }: CommandNode): string[] {
  return row.examples.flatMap(({ line, does }) => [
    ...wrapText(`${INDENT}${does}`, HELP_WIDTH),
    `${INDENT}${INDENT}$ ${line}`,
  ]);
}

function aliasLine({ row }: CommandNode): string[] {
  if (row.aliases === undefined || row.aliases.length === 0) return [];
  const names = row.aliases.map((alias) => `pgraft ${alias}`).join(", ");
  return [...wrapText(`Other names: ${names}`, HELP_WIDTH), ""];
}

function ownHelp({ row }: CommandNode): string[] {
  if (row.kind === "group" || row.ownFlags === undefined) return [];
  return wrapLines(row.ownFlags.help());
}

/**
 * Formats the help of a command or group, examples first.
 *
 * @param node The command or group.
 * @param color Whether to colour it.
 * @returns The text, with a line feed at its end.
 */
export function fullHelp(node: CommandNode, color: boolean): string {
  const { row } = node;
  const paint = createPaint(color);
  const args = row.kind === "command" ? Object.values(row.args) : [];
  const lines = [
    ...wrapText(row.summary, HELP_WIDTH),
    "",
    ...section("Examples", exampleLines(node), paint),
    ...section("Usage", [INDENT + usage(row)], paint),
    ...(row.about ?? []).flatMap((text) => [...wrapLines(text), ""]),
    ...aliasLine(node),
    ...section("Commands", commandLines(node), paint),
    ...section(
      "Arguments",
      args.flatMap(({ placeholder, help }) => pairLines([placeholder, help])),
      paint,
    ),
    ...optionSections(node, paint),
    ...ownHelp(node),
  ];
  return `${lines.join("\n").trimEnd()}\n`;
}

/**
 * Formats the short help that a group prints when no subcommand is given.
 *
 * @param node The group.
 * @param color Whether to colour it.
 * @returns The text, with a line feed at its end.
 */
export function shortHelp(node: CommandNode, color: boolean): string {
  const paint = createPaint(color);
  const lines = [
    ...wrapText(node.row.summary, HELP_WIDTH),
    "",
    ...section("Usage", [INDENT + usage(node.row)], paint),
    ...section("Commands", commandLines(node), paint),
    `More: ${fullName(node.row)} --help`,
  ];
  return `${lines.join("\n")}\n`;
}

/**
 * Formats a usage error.
 *
 * @param node The command or group that was named.
 * @param message What is wrong.
 * @returns The text, with a line feed at its end.
 */
export function usageError(node: CommandNode, message: string): string {
  return `pgraft: ${message}\n  Help: ${fullName(node.row)} --help\n`;
}

/**
 * Formats the versions of pgraft and Deno, and the platform.
 *
 * @returns The text, with a line feed at its end.
 */
export function versionText(): string {
  const { os, arch } = Deno.build;
  return `pgraft ${VERSION} (deno ${Deno.version.deno}, ${os} ${arch})\n`;
}

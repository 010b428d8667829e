/**
 * Formats help text and usage errors from the command definitions.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import type { CliCommand, CommandNode } from "./command.ts";
import { longOptionName, type OptionSpec } from "./options.ts";
import { compact, createPaint, type Paint, wrapText } from "./text.ts";

/** The maximum line length of help text. */
export const HELP_WIDTH = 100;
/** The column at which descriptions start. */
const TERM_WIDTH = 30;
const MIN_COLUMN_GAP = 2;

/** The help of ctl fits a small terminal. */
const SCREEN_WIDTH = 80;
/** The column at which descriptions start in a list of commands. */
const WORD_WIDTH = 15;

const CTL_FOOTER = "More: pgraft ctl help COMMAND, or pgraft ctl help all for options and exit codes\n";

function fullName({ path }: CliCommand): string {
  return `pgraft ${path}`.trim();
}

function wrapLines(text: string, width = HELP_WIDTH): string[] {
  return text.split("\n").flatMap((line) => wrapText(line, width));
}

/** Formats a term and its description in two columns. A term that is too long gets its own line. */
export function termLines(term: string, help: string, column = TERM_WIDTH, width = HELP_WIDTH): string[] {
  const left = `  ${term}`;
  const indentedHelp = help.replaceAll(/^/gm, " ".repeat(column));
  const [first = "", ...others] = wrapLines(indentedHelp, width);
  const needsOwnLine = left.length + MIN_COLUMN_GAP > column;
  if (needsOwnLine) return [left, first, ...others];
  return [left.padEnd(column) + first.trimStart(), ...others];
}

function section(title: string, lines: readonly string[], paint: Paint): string[] {
  return lines.length === 0 ? [] : [paint("bold", `${title}:`), ...lines, ""];
}

function optionLines([key, option]: [string, OptionSpec<unknown>]): string[] {
  const { short, type, isValueOptional, help, fallback, env } = option;
  let term = short ? `-${short}, ` : "    ";
  term += longOptionName(key);
  if (type) term += isValueOptional ? ` [${type.placeholder}]` : ` ${type.placeholder}`;

  const notes = compact([fallback, env && `env ${env}`]).join("; ");
  return termLines(term, notes === "" ? help : `${help} (${notes})`);
}

function usageSection({ definition, args, children }: CommandNode, paint: Paint): string[] {
  const words = [fullName(definition)];
  if (!definition.run) words.push("COMMAND");
  words.push("[options]");
  for (const { type, count } of args) {
    const { placeholder } = type;
    const notations = { one: placeholder, optional: `[${placeholder}]`, many: `[${placeholder}...]` };
    words.push(notations[count]);
  }
  const lines = [`  ${words.join(" ")}`];
  if (definition.run && children.size > 0) lines.push(`  ${fullName(definition)} COMMAND [options]`);
  return section("Usage", lines, paint);
}

/** Lists commands under their headings. The full form also names the subcommands of each. */
function commandSections(node: CommandNode, paint: Paint, form: "short" | "full"): string[] {
  const headings = node.definition.headings ?? { Commands: node.visibleChildren().map(([word]) => word) };
  return Object.entries(headings).flatMap(([heading, words]) => {
    const lines: string[] = [];
    for (const word of words) {
      const child = present(node.children.get(word), `the command "${word}"`);
      const subcommands = child.visibleChildren().map(([name]) => name);
      let description = child.definition.summary;
      if (form === "full" && subcommands.length > 0) description += `\n(${subcommands.join(", ")})`;
      lines.push(...termLines(word, description, WORD_WIDTH, SCREEN_WIDTH));
    }
    return section(heading, lines, paint);
  });
}

/** Formats the help of a command or group, examples first. */
export function fullHelp(node: CommandNode, color: boolean): string {
  const { definition, parent } = node;
  const paint = createPaint(color);
  const examples: string[] = [];
  for (const [commandLine, effect] of Object.entries(definition.examples)) {
    examples.push(...wrapLines(`  ${effect}`), `    $ ${commandLine}`);
  }

  const paragraphs = [...definition.about ?? []];
  const otherNames = definition.aliases?.map((alias) => `pgraft ${alias}`).join(", ");
  if (otherNames) paragraphs.push(`Aliases: ${otherNames}`);
  if (definition.instead) paragraphs.push(`Preferred command: pgraft ${definition.instead}`);

  const options = [...node.ownOptions().flatMap(optionLines), ...termLines("-h, --help", "Print this help")];
  if (parent === null) options.push(...termLines("-V, --version", "Print the version"));
  // An option that the command overrides with another spec is already among its own options.
  const inherited = Object.entries(node.inherited).filter(([key, spec]) => node.options[key] === spec);

  const lines = [
    ...wrapLines(definition.summary),
    "",
    ...section("Examples", examples, paint),
    ...usageSection(node, paint),
    ...paragraphs.flatMap((text) => wrapLines(`${text}\n`)),
    ...commandSections(node, paint, "full"),
    ...section("Arguments", node.args.flatMap(({ type, help }) => termLines(type.placeholder, help)), paint),
    ...section("Options", options, paint),
    ...section("Common options", inherited.flatMap(optionLines), paint),
    ...wrapLines(definition.settingFlags?.help() ?? ""),
  ];
  return `${lines.join("\n").trimEnd()}\n`;
}

/** Formats the help that a group prints if no subcommand is given. */
export function shortHelp(node: CommandNode, color: boolean): string {
  const paint = createPaint(color);
  return [
    ...wrapLines(node.definition.summary),
    "",
    ...usageSection(node, paint),
    ...commandSections(node, paint, "short"),
    isCtl(node) ? CTL_FOOTER : `More: ${fullName(node.definition)} --help\n`,
  ].join("\n");
}

function isCtl({ definition }: CommandNode): boolean {
  return definition.path === "ctl";
}

/** What `--help` prints. `ctl` gets the short form, which fits one screen. */
export function helpOf(node: CommandNode, color: boolean): string {
  return isCtl(node) ? shortHelp(node, color) : fullHelp(node, color);
}

/** Formats a usage error with a pointer to the command's help. The caller must have escaped `message`. */
export function usageError(node: CommandNode, message: string): string {
  return `pgraft: ${message}\n  Help: ${fullName(node.definition)} --help\n`;
}

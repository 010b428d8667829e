import {
  ARGUMENT_OPTIONS,
  EARLY_FLAGS,
  OTHER_COMMANDS,
  OTHER_OPTIONS,
} from "./other_words.ts";
import { findNearestWord, splitFlag, takeFlagValue } from "../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { longOptionName, type OptionSpec, quoteInput } from "./options.ts";
import { findCommand, optionsAt } from "./tree.ts";

/** A command line split into command, options and arguments. The values are not parsed yet. */
export interface ScannedCommandLine {
  readonly kind: "scanned";
  /** The command or group that was named. */
  readonly node: CommandNode;
  /** The raw values of each option, by key. */
  readonly given: ReadonlyMap<string, readonly (string | null)[]>;
  /** The positional arguments. */
  readonly words: readonly string[];
}

/** A command line that requests help or the version, or is invalid. */
export type ScanExit =
  | { readonly kind: "help"; readonly node: CommandNode }
  | { readonly kind: "version" }
  | {
    readonly kind: "wrong";
    readonly node: CommandNode;
    readonly message: string;
  };

/** Flags that are valid at every level and are in no option table. */
const HELP_FLAGS: readonly string[] = ["-h", "--help"];
/** As {@linkcode HELP_FLAGS}. */
const VERSION_FLAGS: readonly string[] = ["-V", "--version"];

interface Scan {
  readonly left: string[];
  readonly words: string[];
  readonly given: Map<string, (string | null)[]>;
  /** Arguments that were given as options, by position. */
  readonly named: Map<number, string>;
  /** Flags that stood before their command. */
  readonly early: string[];
  node: CommandNode;
}

interface FoundOption {
  readonly key: string;
  readonly spec: OptionSpec<unknown>;
}

function findOption(node: CommandNode, name: string): FoundOption | null {
  // A command's own letter hides that of its group.
  for (const [key, spec] of [...optionsAt(node)].reverse()) {
    const isMeant = name === longOptionName(key) ||
      (spec.short !== undefined && name === `-${spec.short}`);
    if (isMeant) return { key, spec };
  }
  const ours = OTHER_OPTIONS.get(name);
  return ours === undefined ? null : findOption(node, ours);
}

function addOptionValue(scan: Scan, key: string, text: string | null): void {
  const texts = scan.given.get(key) ?? [];
  texts.push(text);
  scan.given.set(key, texts);
}

function usageExit(scan: Scan, message: string): ScanExit {
  return { kind: "wrong", node: scan.node, message };
}

function unknownOption(scan: Scan, name: string): ScanExit {
  const known = [
    ...[...optionsAt(scan.node).keys()].map(longOptionName),
    "--help",
    "--version",
  ];
  const meant = name.startsWith("--")
    ? findNearestWord(name, known)
    : name === "-f" && known.includes("--output")
    ? "--output"
    : null;
  const hint = meant === null ? "" : `; did you mean ${meant}`;
  return usageExit(scan, `There is no option ${name} here${hint}`);
}

/** A lone hyphen is an argument that means standard input. */
function isOption(text: string): boolean {
  return text.startsWith("-") && text !== "-";
}

function scanForeignOption(
  scan: Scan,
  name: string,
  inline: string | null,
): ScanExit | null {
  const { row } = scan.node;
  if (row.kind === "group") {
    if (inline !== null || !EARLY_FLAGS.includes(name)) {
      return unknownOption(scan, name);
    }
    scan.early.push(name);
    return null;
  }
  const position = Object.values(row.args).findIndex(({ placeholder }) =>
    ARGUMENT_OPTIONS.get(name)?.includes(placeholder)
  );
  if (position < 0) return unknownOption(scan, name);
  const text = takeFlagValue(inline, scan.left, (next) => !isOption(next));
  if (text === null || scan.named.has(position)) {
    return usageExit(scan, `${name} needs exactly one value`);
  }
  scan.named.set(position, text);
  return null;
}

function scanOption(
  scan: Scan,
  name: string,
  inline: string | null,
): ScanExit | null {
  if (HELP_FLAGS.includes(name)) return { kind: "help", node: scan.node };
  if (VERSION_FLAGS.includes(name)) return { kind: "version" };
  const found = findOption(scan.node, name);
  if (found === null) return scanForeignOption(scan, name, inline);
  const { key, spec } = found;
  if (spec.takes === "nothing") {
    if (inline !== null) {
      return usageExit(
        scan,
        `${name} takes no value, got ${quoteInput(inline)}`,
      );
    }
    addOptionValue(scan, key, null);
    return null;
  }
  const isValue = (next: string): boolean =>
    !isOption(next) && (spec.takes !== "maybe" || spec.read([next]).ok);
  const text = takeFlagValue(inline, scan.left, isValue);
  if (text === null && spec.takes === "value") {
    return usageExit(scan, `${name} needs a value: ${spec.placeholder}`);
  }
  addOptionValue(scan, key, text);
  return null;
}

function scanLong(scan: Scan, text: string): ScanExit | null {
  const { name, inline } = splitFlag(text);
  return scanOption(scan, name, inline);
}

/** `-qw5` is `-q -w 5`: after a letter that can take a value, the rest is that value. */
function scanShort(scan: Scan, text: string): ScanExit | null {
  for (let at = 1; at < text.length; at++) {
    const name = `-${text.charAt(at)}`;
    const behind = text.slice(at + 1);
    const takes = findOption(scan.node, name)?.spec.takes ?? "nothing";
    if (takes !== "nothing" && behind !== "") {
      return scanOption(scan, name, behind.replace(/^=/, ""));
    }
    if (behind.startsWith("=")) return scanOption(scan, name, behind.slice(1));
    const stopped = scanOption(scan, name, null);
    if (stopped !== null) return stopped;
  }
  return null;
}

function suggestCommand(node: CommandNode, word: string): string | null {
  if (findCommand(node, ["ctl", word])) return `pgraft ctl ${word}`;
  const near = findNearestWord(word, [
    ...node.children.keys(),
    ...node.aliases.keys(),
  ]);
  const ours = OTHER_COMMANDS.get(word);
  const isInSubgroup = node.row.path.includes(" ");
  return ours === undefined || isInSubgroup && near ? near : `pgraft ${ours}`;
}

function descend(scan: Scan, word: string): ScanExit | null {
  const { children, aliases } = scan.node;
  const next = children.get(word) ?? aliases.get(word);
  if (next !== undefined) {
    scan.node = next;
    return null;
  }
  const meant = suggestCommand(scan.node, word);
  const hint = meant === null ? "" : `; did you mean ${meant}`;
  return usageExit(scan, `There is no command ${quoteInput(word)} here${hint}`);
}

/** For a command that parses its own flags, passes on everything except its declared options. */
function scanOwnFlags(scan: Scan): ScanExit | null {
  for (;;) {
    const text = scan.left.shift();
    if (text === undefined) return null;
    const { name } = splitFlag(text);
    const takes = findOption(scan.node, name)?.spec.takes;
    const isOwn = takes === "nothing" ? name === text : takes !== undefined;
    if (!isOwn && !HELP_FLAGS.includes(text)) {
      scan.words.push(text);
      continue;
    }
    const stopped = scanLong(scan, text);
    if (stopped !== null) return stopped;
  }
}

function scanText(scan: Scan, text: string): ScanExit | null {
  if (text.startsWith("--")) return scanLong(scan, text);
  if (isOption(text)) return scanShort(scan, text);
  // A command may have subcommands too, as `metrics` has.
  const isSubcommand = scan.words.length === 0 &&
    findCommand(scan.node, [text]) !== null;
  if (isSubcommand || scan.node.row.kind === "group") {
    return descend(scan, text);
  }
  scan.words.push(text);
  return null;
}

/**
 * Splits a command line. An option may appear anywhere after the command or group that declares it. Everything after
 * `--` is an argument.
 *
 * @param root The command tree.
 * @param args The arguments.
 * @returns The parts, or why there is nothing to run.
 */
export function scanCommandLine(
  root: CommandNode,
  args: readonly string[],
): ScannedCommandLine | ScanExit {
  const scan: Scan = {
    left: [...args],
    words: [],
    given: new Map(),
    named: new Map(),
    early: [],
    node: root,
  };
  for (;;) {
    const { row } = scan.node;
    if (row.kind === "command" && row.ownFlags !== undefined) {
      const stopped = scanOwnFlags(scan);
      if (stopped !== null) return stopped;
    }
    const text = scan.left.shift();
    if (text === undefined) break;
    if (text === "--" && row.kind === "command") {
      scan.words.push(...scan.left.splice(0));
      break;
    }
    const stopped = scanText(scan, text);
    if (stopped !== null) return stopped;
  }
  return finishScan(scan);
}

function finishScan(scan: Scan): ScannedCommandLine | ScanExit {
  const { node, given, words, named, early } = scan;
  // An alias can lead to a command that lacks an option given before it. It must not be ignored.
  const lost = [...given.keys()].find((key) => !optionsAt(node).has(key));
  if (lost !== undefined) return unknownOption(scan, longOptionName(lost));
  for (const name of early) {
    const found = findOption(node, name);
    if (found?.spec.takes !== "nothing") return unknownOption(scan, name);
    addOptionValue(scan, found.key, null);
  }
  for (const [position, text] of [...named].sort(([a], [b]) => a - b)) {
    words.splice(position, 0, text);
  }
  return { kind: "scanned", node, given, words };
}

import {
  findNearestWord,
  invariant,
  present,
  splitFlag,
  takeFlagValue,
} from "../base/mod.ts";
import {
  type ArgumentSpec,
  type CliCommand,
  type CommandGroup,
  type CommandNode,
  longOptionName,
  type OptionParseResult,
  type OptionSpec,
  quoteInput,
  type RawCommandInput,
} from "./command.ts";

/** Flags that are valid at every level and are in no option table. */
const HELP_FLAGS: readonly string[] = ["-h", "--help"];
/** As {@linkcode HELP_FLAGS}. */
const VERSION_FLAGS: readonly string[] = ["-V", "--version"];

/** The result of parsing a command line. */
export type ParsedCommandLine =
  | {
    readonly kind: "run";
    readonly command: CliCommand;
    readonly values: RawCommandInput;
  }
  /** A group without a command. */
  | { readonly kind: "bare"; readonly node: CommandNode }
  | ScanExit;

type Environment = Readonly<Record<string, string | undefined>>;

type Values = Record<string, unknown>;

interface ParseInput {
  readonly scanned: ScannedCommandLine;
  readonly env: Environment;
}

/** An empty variable counts as unset, because a Compose file passes unset variables on as empty. */
function readOption(
  { scanned, env }: ParseInput,
  key: string,
  spec: OptionSpec<unknown>,
): OptionParseResult<unknown> {
  const given = scanned.given.get(key) ?? [];
  const text = spec.env === undefined ? "" : env[spec.env] ?? "";
  const fromEnv = given.length === 0 && text !== "";
  const read = spec.read(fromEnv ? [text] : given);
  const name = fromEnv ? spec.env : longOptionName(key);
  return read.ok ? read : { ok: false, message: `${name} ${read.message}` };
}

function readOptions(reading: ParseInput): OptionParseResult<Values> {
  const values: Values = {};
  for (const [key, spec] of optionsAt(reading.scanned.node)) {
    const read = readOption(reading, key, spec);
    if (!read.ok) return read;
    values[key] = read.value;
  }
  return { ok: true, value: values };
}

function takeWords(
  { count }: ArgumentSpec<unknown>,
  words: string[],
): readonly string[] {
  return words.splice(0, count === "many" ? words.length : 1);
}

function readArguments(
  reading: ParseInput,
  command: CliCommand,
): OptionParseResult<Values> {
  const words = [...reading.scanned.words];
  const values: Values = {};
  for (const [key, spec] of Object.entries(command.args)) {
    const read = spec.read(takeWords(spec, words));
    if (!read.ok) {
      const needed = Object.values(command.args).filter(({ count }) =>
        count === "one"
      ).map(({ placeholder }) => placeholder);
      const hint =
        needed.length > 1 && reading.scanned.words.length < needed.length
          ? `; give ${needed.join(" ")}`
          : "";
      return {
        ok: false,
        message: `${spec.placeholder} ${read.message}${hint}`,
      };
    }
    values[key] = read.value;
  }
  const [more] = words;
  return more === undefined ? { ok: true, value: values } : {
    ok: false,
    message: `Nothing more is expected, got ${quoteInput(more)}`,
  };
}

/**
 * Parses a command line.
 *
 * @param root The command tree.
 * @param args The arguments.
 * @param env The environment variables.
 * @returns The command and its values, a request for help or the version, or a usage error.
 */
export function parseCommandLine(
  root: CommandNode,
  args: readonly string[],
  env: Environment,
): ParsedCommandLine {
  const scanned = scanCommandLine(root, args);
  if (scanned.kind !== "scanned") return scanned;
  const { node } = scanned;
  const { row } = node;
  if (row.kind === "group") return { kind: "bare", node };
  const reading = { scanned, env };
  const given = readArguments(reading, row);
  if (!given.ok) return { kind: "wrong", node, message: given.message };
  const options = readOptions(reading);
  if (!options.ok) return { kind: "wrong", node, message: options.message };
  return {
    kind: "run",
    command: row,
    values: { options: options.value, args: given.value },
  };
}

/** A command line split into command, options and arguments. The values are not parsed yet. */
interface ScannedCommandLine {
  readonly kind: "scanned";
  /** The command or group that was named. */
  readonly node: CommandNode;
  /** The raw values of each option, by key. */
  readonly given: ReadonlyMap<string, readonly (string | null)[]>;
  /** The positional arguments. */
  readonly words: readonly string[];
}

/** A command line that requests help or the version, or is invalid. */
type ScanExit =
  | { readonly kind: "help"; readonly node: CommandNode }
  | { readonly kind: "version" }
  | {
    readonly kind: "wrong";
    readonly node: CommandNode;
    readonly message: string;
  };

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

/** Options of patronictl and ramctrl, and ours. They apply where a command has no option of that name. */
const OTHER_OPTIONS: ReadonlyMap<string, string> = new Map([
  ["-f", "--force"],
  ["--force", "--yes"],
  ["-u", "--api"],
  ["--api-url", "--api"],
  ["--format", "--output"],
  ["--scheduled", "--at"],
  ["--primary", "--leader"],
  ["--target-node", "--candidate"],
  ["-v", "--wide"],
  ["--verbose", "--wide"],
  ["-e", "--wide"],
  ["--extended", "--wide"],
  ["-W", "--watch"],
]);

/** Options of ramctrl that stand for an argument here, with the placeholders that they can fill. */
const ARGUMENT_OPTIONS: ReadonlyMap<string, readonly string[]> = new Map(
  [
    ["--node-id", ["ID", "NODE", "TARGET"]],
    ["--node", ["NODE", "TARGET"]],
    ["--address", ["HOST[:PORT]"]],
    ["--host", ["HOST[:PORT]"]],
    ["--port", ["PORT"]],
  ],
);

/** Flags of commands that may stand before the command, as in ramctrl. */
const EARLY_FLAGS: readonly string[] = [
  "-n",
  "--dry-run",
  "-f",
  "--force",
  "-v",
  "--verbose",
];

/** Commands of repmgr, pg_autoctl, etcdctl, kubectl cnpg and others, and our nearest. */
export const OTHER_COMMANDS: ReadonlyMap<string, string> = new Map(
  Object.entries({
    "ctl list": ["ls", "ps", "members", "state"],
    "ctl nodes": ["member"],
    "ctl health": ["endpoint", "ping"],
    "ctl doctor": ["check", "diagnose", "crosscheck", "matrix"],
    "ctl top": ["activity", "sessions", "locks"],
    "ctl dsn": ["uri"],
    "ctl sql": ["shell", "connect"],
    "ctl switchover": ["perform", "stepdown"],
    "ctl transfer": ["move-leader"],
    "ctl reinit": ["clone", "rebuild", "reinitialize", "resync"],
    "ctl resume": ["unpause"],
    "ctl maintenance": ["cordon", "uncordon", "enable", "disable"],
    "ctl stop": ["fencing", "hibernate"],
    "ctl nodes remove": ["drop", "unregister"],
    "ctl join-token": ["register", "join"],
    "ctl config set": ["update-config", "settings"],
    "ctl user create": ["createuser", "role"],
    "ctl database create": ["createdb"],
    "ctl kv": ["get", "put", "del"],
    "wipe": ["destroy"],
  }).flatMap(([ours, words]) => words.map((word) => [word, ours] as const)),
);

interface MutableNode extends CommandNode {
  readonly parent: MutableNode | null;
  readonly children: Map<string, MutableNode>;
  readonly aliases: Map<string, MutableNode>;
}

/**
 * Splits a command path into words.
 *
 * @param path The words, such as `ctl kv put`; empty for the whole program.
 * @returns The words.
 */
export function splitCommandPath(path: string): string[] {
  return path === "" ? [] : path.split(" ");
}

/**
 * Finds a command or group by its path or an alias.
 *
 * @param root The command tree.
 * @param words The words after `pgraft`.
 * @returns The tree node, or null if there is none.
 */
export function findCommand<N extends CommandNode>(
  root: N,
  words: readonly string[],
): N | null;
export function findCommand(
  root: CommandNode,
  words: readonly string[],
): CommandNode | null {
  let node: CommandNode | undefined = root;
  for (const word of words) {
    node = node.children.get(word) ?? node.aliases.get(word);
    if (node === undefined) return null;
  }
  return node;
}

function createTreeNode(
  row: CliCommand | CommandGroup,
  parent: MutableNode | null,
): MutableNode {
  return { row, parent, children: new Map(), aliases: new Map() };
}

function findParent(
  root: MutableNode,
  path: string,
): { parent: MutableNode; word: string } {
  const words = splitCommandPath(path);
  const word = present(words.pop(), `the last word of "${path}"`);
  const parent = present(findCommand(root, words), `the group of "${path}"`);
  const isNew = !parent.children.has(word) && !parent.aliases.has(word);
  invariant(isNew, `"${path}" stands once in the table of commands`);
  return { parent, word };
}

/**
 * Builds the command tree from the table of commands.
 *
 * @param rows The commands and groups. The root is first, and each group precedes its subcommands.
 * @returns The tree.
 */
export function buildCommandTree(
  rows: readonly (CliCommand | CommandGroup)[],
): CommandNode {
  const [first, ...others] = rows;
  const root = createTreeNode(present(first, "the row of the program"), null);
  const nodes = others.map((row) => {
    const { parent, word } = findParent(root, row.path);
    const node = createTreeNode(row, parent);
    parent.children.set(word, node);
    return node;
  });
  for (const node of nodes) {
    for (const alias of node.row.aliases ?? []) {
      const { parent, word } = findParent(root, alias);
      parent.aliases.set(word, node);
    }
  }
  return root;
}

/**
 * Lists a subtree in pre-order.
 *
 * @param node The root of the subtree.
 * @returns The node and all its descendants.
 */
export function listCommands(node: CommandNode): CommandNode[] {
  return [node, ...[...node.children.values()].flatMap(listCommands)];
}

/**
 * Collects the options of a command or group, including the inherited ones.
 *
 * @param node The command or group.
 * @returns The options by key.
 */
export function optionsAt(
  node: CommandNode,
): ReadonlyMap<string, OptionSpec<unknown>> {
  const above = node.parent === null ? [] : [...optionsAt(node.parent)];
  return new Map([...above, ...Object.entries(node.row.options)]);
}

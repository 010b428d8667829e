import { didYouMean, editDistance, findNearestWord, messageOf } from "../../base/mod.ts";
import { formatArgument, splitArguments } from "../../server/platform/config/arguments.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import {
  type ArgumentTable,
  type CommandNode,
  longOptionName,
  type OptionSpec,
  type OptionTable,
  quoteInput,
  type Values,
} from "./command.ts";
import { CommandFailure, usageFailure } from "./io.ts";

/** Maps options of ramctrl to ours. They apply where a command has no option of that name. */
const OTHER_OPTIONS: ReadonlyMap<string, string> = new Map([
  ["-f", "--force"],
  ["--force", "--yes"],
  ["-u", "--api"],
  ["--api-url", "--api"],
  ["--format", "--output"],
  ["-v", "--wide"],
  ["--verbose", "--wide"],
]);

/** Options of ramctrl that are positional arguments here, with the placeholders that they can fill. */
const ARGUMENT_OPTIONS: ReadonlyMap<string, readonly string[]> = new Map([
  ["--node-id", ["ID", "NODE", "TARGET"]],
  ["--node", ["NODE", "TARGET"]],
  ["--target-node", ["TARGET"]],
  ["--address", ["HOST[:PORT]"]],
  ["--host", ["HOST[:PORT]"]],
  ["--port", ["PORT"]],
]);

/** Command flags that may precede the command, as in ramctrl. */
const EARLY_FLAGS: readonly string[] = ["-n", "--dry-run", "-f", "--force", "-v", "--verbose"];

/** Maps commands of repmgr, pg_autoctl, etcdctl, kubectl cnpg and others to our closest equivalent. */
export const OTHER_COMMANDS: ReadonlyMap<string, string> = new Map(
  Object.entries({
    "ctl status": ["ls", "ps", "members", "state"],
    "ctl nodes": [
      "member",
      "register",
      "unregister",
      "clone",
      "rebuild",
      "reinitialize",
      "resync",
      "cordon",
      "uncordon",
      "fencing",
      "hibernate",
    ],
    "ctl health": ["endpoint", "ping"],
    "ctl doctor": ["check", "diagnose", "crosscheck", "matrix"],
    "ctl session list": ["activity", "sessions", "locks", "top"],
    "ctl dsn": ["uri"],
    "ctl sql": ["shell", "connect"],
    "ctl raft": ["move-leader"],
    "ctl job": ["jobs"],
    "ctl resume": ["unpause"],
    "ctl join-token": ["join"],
    "ctl config": ["update-config", "settings"],
    "ctl user create": ["createuser", "role"],
    "ctl database create": ["createdb"],
    "ctl kv": ["get", "put", "del"],
  }).flatMap(([ours, words]) => words.map((word) => [word, ours] as const)),
);

/** Commands that no longer exist, with their replacements. */
const REMOVED_COMMANDS: ReadonlyMap<string, string> = new Map([
  ["ctl drill", "ctl switchover, or kill the primary's postmaster and read pgraft ctl history"],
  ["ctl list", "ctl status"],
  ["ctl topology", "ctl replication status"],
  ["ctl show-config", "ctl config show"],
  ["ctl edit-config", "ctl config edit"],
  ["ctl reload", "ctl config reload"],
  ["ctl reinit", "ctl nodes reinit"],
  ["ctl flush", "ctl job cancel"],
  ["ctl remove", "ctl nodes remove"],
  ["ctl nodes rotate-key", "init --replace"],
]);

/** Options that no longer exist. Each applied to the commands that have the option or argument `key`. */
const REMOVED_OPTIONS = [
  { flags: ["--scheduled"], key: "at", replacement: "--at" },
  { flags: ["--primary"], key: "leader", replacement: "--leader" },
  { flags: ["--candidate"], key: "target", replacement: "the argument TARGET" },
  { flags: ["-e", "--extended"], key: "wide", replacement: "--wide" },
  { flags: ["--keep-secret"], key: "force", replacement: "pgraft ctl secret show after the removal" },
  { flags: ["--any"], key: "pending", replacement: "the argument NODE" },
  { flags: ["-W"], key: "watch", replacement: "--watch" },
  { flags: ["-p", "--pg"], key: "replace", replacement: "pgraft ctl config set" },
];

/** Commands that end or remove something without asking first. */
const DESTRUCTIVE_VERBS =
  /\b(cancel|compact|delete|drain|drop|election|password|pause|recover|rejoin|reset|restore|revoke|rollback|rotate|stop|transfer)\b/;

/** What a command line asks for. `bare` is a group without a command. */
export type ParsedCommandLine =
  & { readonly node: CommandNode }
  & (
    | { readonly kind: "help" | "version" | "bare" }
    | { readonly kind: "wrong"; readonly message: string }
    | { readonly kind: "run"; readonly options: Values<OptionTable>; readonly args: Values<ArgumentTable> }
  );

/** Finds the command of a line, and sorts the rest into its options and arguments. Its methods throw usage failures. */
export class CommandScan {
  /** The arguments. */
  readonly words: string[] = [];
  /** The texts of each option, by key. */
  readonly #given = new Map<string, (string | null)[]>();
  /** Arguments that were given as options, by position. */
  readonly #named = new Map<number, string>();
  /** Flags that preceded their command. */
  readonly #early: string[] = [];

  /** @param node The root. It moves down to the command or group that the line names. */
  constructor(public node: CommandNode) {}

  /** An option may appear anywhere after the command or group that declares it. Words after `--` are arguments. */
  read(args: readonly string[]): "help" | "version" | null {
    const { run, settingFlags } = this.node.row;
    for (const one of splitArguments(args, (flag, next) => this.#takes(flag, next))) {
      if (one.flag === "-h" || one.flag === "--help") return "help";
      if (settingFlags && !(one.flag && this.#find(one.flag))) {
        this.words.push(formatArgument(one));
      } else if (one.flag === "-V" || one.flag === "--version") {
        return "version";
      } else if (one.flag !== null) this.#addFlag(one.flag, one.value);
      else if (one.word === "--") {
        if (!run) throw this.#unknown(one.word);
        this.words.push(...one.rest);
        break;
      } else if (!run || this.words.length === 0 && this.node.find(one.word)) {
        // A command may have subcommands too, as `metrics` has.
        this.#descend(one.word);
        return this.read(one.rest);
      } else this.words.push(one.word);
    }
    // An alias can lead to a command that lacks an option given before it. It must not be ignored.
    const lost = this.#given.keys().find((key) => !this.node.options[key]);
    if (lost) throw this.#unknown(longOptionName(lost));
    for (const flag of this.#early) {
      const found = this.#find(flag);
      if (!found || found[1].type) throw this.#unknown(flag);
      this.#given.set(found[0], [null]);
    }
    for (const [position, text] of [...this.#named].sort(([a], [b]) => a - b)) this.words.splice(position, 0, text);
    return null;
  }

  parseArguments(): Values<ArgumentTable> {
    const { words, node } = this;
    const needed = node.args.filter(({ count }) => count === "one").map(({ type }) => type.placeholder);
    const hint = needed.length > 1 && words.length < needed.length ? `; give ${needed.join(" ")}` : "";
    const values = Object.entries(node.row.args ?? {}).map(([key, { read }]) => {
      try {
        return [key, read(words)];
      } catch (error) {
        throw usageFailure(messageOf(error) + hint);
      }
    });
    if (words[0] === undefined) return Object.fromEntries(values);
    throw usageFailure(`Nothing more is expected, got ${quoteInput(words[0])}`);
  }

  /** An empty variable counts as unset, because a Compose file passes unset variables on as empty. */
  parseOptions(variables: Environment): Values<OptionTable> {
    return Object.fromEntries(
      Object.entries(this.node.options).map(([key, { env, read }]) => {
        const given = this.#given.get(key);
        const text = env && variables[env];
        return [key, !given && text ? read([text], env) : read(given ?? [], longOptionName(key))];
      }),
    );
  }

  #find(flag: string): [key: string, OptionSpec<unknown>] | undefined {
    const ours = OTHER_OPTIONS.get(flag);
    // A command's short option shadows that of its group.
    return Object.entries(this.node.options).findLast(([key, { short }]) =>
      flag === longOptionName(key) || short && flag === `-${short}`
    ) ?? (ours ? this.#find(ours) : undefined);
  }

  #takes(flag: string, next?: string): boolean {
    const [, spec] = this.#find(flag) ?? [];
    // Pass a setting's flag on unparsed. Its value follows as an ordinary argument.
    if (!spec) return this.node.row.settingFlags ? next === undefined : ARGUMENT_OPTIONS.has(flag);
    return spec.type !== null && (next === undefined || !spec.isValueOptional || spec.type.parse(next).ok);
  }

  #addFlag(flag: string, value: string | null): void {
    const found = this.#find(flag);
    if (!found) return this.#addForeignFlag(flag, value);
    const [key, { type, isValueOptional }] = found;
    if (!type && value !== null) throw usageFailure(`${flag} takes no value, got ${quoteInput(value)}`);
    if (type && value === null && !isValueOptional) throw usageFailure(`${flag} needs a value: ${type.placeholder}`);
    this.#given.set(key, [...this.#given.get(key) ?? [], value]);
  }

  #addForeignFlag(flag: string, value: string | null): void {
    if (!this.node.row.run && value === null && EARLY_FLAGS.includes(flag)) {
      this.#early.push(flag);
      return;
    }
    const position = this.node.args.findIndex(({ type }) => ARGUMENT_OPTIONS.get(flag)?.includes(type.placeholder));
    if (position < 0) throw this.#unknown(flag);
    if (value === null || this.#named.has(position)) throw usageFailure(`${flag} needs exactly one value`);
    this.#named.set(position, value);
  }

  #unknown(flag: string): CommandFailure {
    const { options, row } = this.node;
    const removed = REMOVED_OPTIONS.find(({ flags, key }) => flags.includes(flag) && (options[key] ?? row.args?.[key]));
    if (removed) return usageFailure(`${flag} was removed; use ${removed.replacement} instead`);
    const known = [...Object.keys(options).map(longOptionName), "--help", "--version"];
    const meant = flag.startsWith("--")
      ? findNearestWord(flag, known)
      : flag === "-f" && known.includes("--output")
      ? "--output"
      : null;
    return usageFailure(`There is no option ${flag} here${didYouMean(meant)}`);
  }

  #descend(word: string): void {
    const next = this.node.find(word);
    if (!next) {
      const path = `${this.node.row.path} ${word}`;
      const replacement = REMOVED_COMMANDS.get(path);
      if (replacement) throw usageFailure(`${path} was removed; use pgraft ${replacement} instead`);
      throw usageFailure(`There is no command ${quoteInput(word)} here${didYouMean(suggestCommand(this.node, word))}`);
    }
    this.node = next;
  }
}

/** People paste a suggestion unread, so a guess never names a command that interrupts service or destroys data. */
function suggestCommand(node: CommandNode, word: string): string | null {
  if (node.find("ctl", word)) return `pgraft ctl ${word}`;
  const ours = !node.row.path.includes(" ") && OTHER_COMMANDS.get(word);
  if (ours) return `pgraft ${ours}`;
  const harmless = [...node.offered(), ...node.aliases].filter(([name, { row, options }]) =>
    !options["yes"] && !DESTRUCTIVE_VERBS.test(row.path) || isMisspelling(word, name)
  );
  const near = findNearestWord(word, harmless.map(([name]) => name));
  const alias = node.aliases.get(near ?? "");
  return alias ? `pgraft ${alias.row.path}` : near;
}

/** One slip in a long name makes no other word, unless it adds an ending. */
function isMisspelling(word: string, name: string): boolean {
  return name.length >= 8 && editDistance(word, name) === 1 && !word.startsWith(name);
}

export function parseCommandLine(root: CommandNode, line: readonly string[], env: Environment): ParsedCommandLine {
  const scan = new CommandScan(root);
  try {
    const kind = scan.read(line);
    const { node } = scan;
    if (kind || !node.row.run) return { kind: kind ?? "bare", node };
    return { kind: "run", node, args: scan.parseArguments(), options: scan.parseOptions(env) };
  } catch (error) {
    if (!(error instanceof CommandFailure)) throw error;
    return { kind: "wrong", node: scan.node, message: error.message };
  }
}

/**
 * The first pass over a command line. It finds the command, and collects the text of its options and arguments without
 * interpreting their values. It also accepts the options of ramctrl, a tool that pgraft can emulate.
 *
 * For example, `ctl --json kv get greeting` yields the node `ctl kv get`, one occurrence of the option `json`, and the
 * word `greeting`.
 *
 * @module
 */
import { formatArgument, splitArguments } from "../../server/platform/config/arguments.ts";
import type { CommandNode } from "./command.ts";
import { usageFailure } from "./failure.ts";
import { longOptionName, type OptionSpec } from "./options.ts";
import { unknownCommand, unknownOption } from "./suggestions.ts";
import { quoteInput } from "./text.ts";

/** Maps options of ramctrl to ours. They apply where a command has no option of that name. */
const RAMCTRL_OPTIONS: ReadonlyMap<string, string> = new Map([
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

/** Finds the command of a line, and sorts the rest into its options and arguments. Its methods throw usage failures. */
export class CommandScan {
  /** The positional arguments. */
  readonly words: string[] = [];
  /** The value of each occurrence of an option, by the option's key. An occurrence without a value is null. */
  readonly occurrences = new Map<string, (string | null)[]>();
  /** Arguments that were given as options, by position. */
  readonly #namedArguments = new Map<number, string>();
  /** Flags that preceded their command. */
  readonly #earlyFlags: string[] = [];

  /** @param node The root. It moves down to the command or group that the line names. */
  constructor(public node: CommandNode) {}

  /**
   * Scans a command line, and stops early at `--help` or `--version`. An option may appear anywhere after the command
   * or group that declares it. Words after `--` are arguments.
   */
  read(args: readonly string[]): "help" | "version" | "complete" {
    const { run, settingFlags } = this.node.definition;
    for (const token of splitArguments(args, (flag, next) => this.#takesValue(flag, next))) {
      if (token.flag === "-h" || token.flag === "--help") return "help";

      // A command that accepts settings passes everything except its own options on to the configuration loader. This
      // must precede the cases below, which would reject a setting's flag as unknown.
      const isKnownOption = token.flag !== null && this.#findOption(token.flag) !== null;
      if (settingFlags && !isKnownOption) {
        this.words.push(formatArgument(token));
        continue;
      }

      if (token.flag === "-V" || token.flag === "--version") return "version";
      if (token.flag !== null) {
        this.#addFlag(token.flag, token.value);
        continue;
      }

      if (token.word === "--") {
        if (!run) throw unknownOption(this.node, token.word);
        this.words.push(...token.rest);
        break;
      }

      if (!run || this.#isSubcommand(token.word)) {
        this.#descend(token.word);
        // Split the rest again, because which flags take a value depends on the command.
        return this.read(token.rest);
      }
      this.words.push(token.word);
    }

    this.#finish();
    return "complete";
  }

  /** Whether a word after a runnable command selects a subcommand, as in `failover pause`, or is an argument. */
  #isSubcommand(word: string): boolean {
    // An argument must never pass to a subcommand: `restart --node 2 cancel` would cancel job 2.
    if (this.words.length > 0 || this.#namedArguments.size > 0) return false;
    const takesOnlySubcommands = this.node.args.length === 0 && this.node.children.size > 0;
    return takesOnlySubcommands || this.node.find(word) !== undefined;
  }

  /** Resolves what had to wait until the command was known. */
  #finish(): void {
    // A subcommand may lack an option given before it. That option must not be ignored.
    const unsupported = this.occurrences.keys().find((key) => !this.node.options[key]);
    if (unsupported) throw unknownOption(this.node, longOptionName(unsupported));

    for (const flag of this.#earlyFlags) {
      const option = this.#findOption(flag);
      // An early flag was read without a value, so it cannot stand for an option that needs one.
      if (option === null || option.spec.type !== null) throw unknownOption(this.node, flag);
      this.occurrences.set(option.key, [null]);
    }

    // Insert in ascending order, so that no insertion shifts an earlier one.
    const byPosition = [...this.#namedArguments].sort(([a], [b]) => a - b);
    for (const [position, text] of byPosition) this.words.splice(position, 0, text);
  }

  /** Finds the current command's option by its long name, its short name or, failing those, an alias. */
  #findOption(flag: string): { key: string; spec: OptionSpec<unknown> } | null {
    // Search backwards, so that a command's short option shadows that of its group.
    for (const [key, spec] of Object.entries(this.node.options).reverse()) {
      const isShortName = spec.short !== undefined && flag === `-${spec.short}`;
      if (isShortName || flag === longOptionName(key)) return { key, spec };
    }
    const equivalent = RAMCTRL_OPTIONS.get(flag);
    return equivalent ? this.#findOption(equivalent) : null;
  }

  /** Whether `flag` consumes the word `next`. Without `next`, whether a value may be attached to the flag. */
  #takesValue(flag: string, next?: string): boolean {
    const spec = this.#findOption(flag)?.spec;
    if (!spec) {
      // Pass a setting's flag on unparsed. Its value follows as an ordinary argument.
      if (this.node.definition.settingFlags) return next === undefined;
      return ARGUMENT_OPTIONS.has(flag);
    }

    if (spec.type === null) return false;
    if (spec.isValueOptional && next !== undefined) return spec.type.parse(next).ok;
    return true;
  }

  #addFlag(flag: string, value: string | null): void {
    const option = this.#findOption(flag);
    if (!option) return this.#addRamctrlFlag(flag, value);

    const { key, spec } = option;
    const { type, isValueOptional } = spec;
    if (!type && value !== null) throw usageFailure(`${flag} does not accept a value, got ${quoteInput(value)}`);
    if (type && value === null && !isValueOptional) throw usageFailure(`${flag} requires a value: ${type.placeholder}`);
    this.occurrences.set(key, [...this.occurrences.get(key) ?? [], value]);
  }

  /** Handles a flag that the current command does not declare, but that ramctrl accepts in this position. */
  #addRamctrlFlag(flag: string, value: string | null): void {
    const precedesCommand = !this.node.definition.run;
    if (precedesCommand && value === null && EARLY_FLAGS.includes(flag)) {
      this.#earlyFlags.push(flag);
      return;
    }
    // Otherwise it must stand for a positional argument, as `--node 2` does for NODE.
    const position = this.node.args.findIndex(({ type }) => ARGUMENT_OPTIONS.get(flag)?.includes(type.placeholder));
    if (position < 0) throw unknownOption(this.node, flag);
    if (value === null || this.#namedArguments.has(position)) throw usageFailure(`${flag} requires exactly one value`);
    this.#namedArguments.set(position, value);
  }

  #descend(word: string): void {
    const next = this.node.find(word);
    if (!next) throw unknownCommand(this.node, word);
    this.node = next;
  }
}

/**
 * Splits a command line into flags and positional words, in their order and without interpreting them. The
 * configuration loader and the CLI share it.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";

/** A flag such as `--name` or `-n` with its value, or a positional word with the unparsed arguments after it. */
type Argument =
  | { readonly flag: string; readonly value: string | null }
  | { readonly flag: null; readonly word: string; readonly rest: readonly string[] };

/** Decides whether a flag consumes `next` as its value. `next` is absent for an attached value, as in `-t5`. */
type TakesValue = (flag: string, next?: string) => boolean;

function isFlag(text: string): boolean {
  return text.startsWith("-") && text !== "-" && text !== "--";
}

/**
 * Expands grouped short flags as getopt does: `-qt5` becomes `-q` and `-t==5`. The doubled `=` lets an inline value be
 * empty, and distinguishes it from the index of a following word.
 */
function expandFlags(text: string, takesValue: TakesValue): string[] {
  const [, flag, rest] = /^(-[^-])(.+)$/s.exec(text) ?? [];
  if (!flag || !rest || rest.startsWith("=")) return [text.replace("=", "==")];
  // A hyphen must not be expanded like a letter: `--` would end the flags.
  if (takesValue(flag) || rest.startsWith("-")) return [`${flag}==${rest}`];
  return [flag, ...expandFlags(`-${rest}`, takesValue)];
}

/**
 * Splits a command line. `parseArgs` would convert or drop words such as `true`, `007`, `-` and the empty string, so
 * each word is replaced by its index before parsing. `--` is always a word, never a value.
 *
 * For example, `status --name=a -t 007` reaches `parseArgs` as `0 --name==a -t 3`.
 */
export function splitArguments(args: readonly string[], takesValue: TakesValue): Argument[] {
  const parsed: Argument[] = [];
  const wordAt = (index: unknown): string => args[Number(index)] ?? "";
  const addWord = (index: unknown): void => {
    parsed.push({ flag: null, word: wordAt(index), rest: args.slice(Number(index) + 1) });
  };

  const tokens = args.flatMap((text, index) => isFlag(text) ? expandFlags(text, takesValue) : String(index));
  parseArgs(tokens, {
    // No flag is declared, because the names of settings are open-ended and only this callback keeps the order.
    unknown: (text, key, value) => {
      const flag = text.replace(/=.*/s, "");
      if (key === undefined) {
        // A positional word. `text` is its index.
        addWord(text);
      } else if (typeof value !== "string") {
        // A flag that is last, or is followed by another flag.
        parsed.push({ flag, value: null });
      } else if (value.startsWith("=")) {
        // An inline value, which `expandFlags()` has marked with a second `=`.
        parsed.push({ flag, value: value.slice(1) });
      } else if (wordAt(value) !== "--" && takesValue(flag, wordAt(value))) {
        // The flag consumes the next word. `value` is the index of that word.
        parsed.push({ flag, value: wordAt(value) });
      } else {
        // `parseArgs` paired the flag with the next word, but that word is positional.
        parsed.push({ flag, value: null });
        addWord(value);
      }
      // Keep the argument out of the result of `parseArgs`, which is not used.
      return false;
    },
  });
  return parsed;
}

/** Formats an argument, so that a second parser can read it. */
export function formatArgument(argument: Argument): string {
  if (argument.flag === null) return argument.word;
  return argument.value === null ? argument.flag : `${argument.flag}=${argument.value}`;
}

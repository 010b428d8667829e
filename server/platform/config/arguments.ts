import { parseArgs } from "@std/cli/parse-args";

/** A flag such as `--name` or `-n` with its value, or a word that belongs to no flag. */
type Argument =
  | { readonly flag: string; readonly value: string | null }
  | { readonly flag: null; readonly word: string; readonly rest: readonly string[] };

/** Whether a flag takes the word after it as its value. Without `next`: whether a letter takes the rest of its word. */
type TakesValue = (flag: string, next?: string) => boolean;

/** As in getopt, `-qt5` is `-q -t=5`. A second `=` marks the value, so that it may be empty. */
function spellFlags(text: string, takes: TakesValue): string[] {
  const [, flag, rest] = /^(-[^-])(.+)$/s.exec(text) ?? [];
  if (!flag || !rest || rest.startsWith("=")) return [text.replace("=", "==")];
  // A hyphen is no letter: as `--`, it would end the flags.
  return takes(flag) || rest.startsWith("-") ? [`${flag}==${rest}`] : [flag, ...spellFlags(`-${rest}`, takes)];
}

/**
 * Splits a command line, in its order. `parseArgs` would convert or drop the words `true`, `007`, `-` and the empty
 * one, so it sees only their positions. `--` is a word, and never a value.
 */
export function splitArguments(args: readonly string[], takes: TakesValue): Argument[] {
  const found: Argument[] = [];
  const wordAt = (at: unknown): string => args[Number(at)] ?? "";
  const addWord = (at: unknown): number =>
    found.push({ flag: null, word: wordAt(at), rest: args.slice(Number(at) + 1) });
  const spelled = args.flatMap((text, at) => /^-(?!-?$)/.test(text) ? spellFlags(text, takes) : String(at));
  parseArgs(spelled, {
    // No flag is declared, because the names of settings are open-ended and only this callback keeps the order.
    unknown: (text, key, value) => {
      const flag = text.replace(/=.*/s, "");
      if (key === undefined) addWord(text);
      else if (typeof value !== "string") found.push({ flag, value: null });
      else if (value.startsWith("=")) {
        found.push({ flag, value: value.slice(1) });
      } else if (wordAt(value) !== "--" && takes(flag, wordAt(value))) {
        found.push({ flag, value: wordAt(value) });
      } else {
        found.push({ flag, value: null });
        addWord(value);
      }
      return false;
    },
  });
  return found;
}

/** Formats an argument, so that a second parser can read it. */
export function formatArgument(one: Argument): string {
  if (one.flag === null) return one.word;
  return one.value === null ? one.flag : `${one.flag}=${one.value}`;
}

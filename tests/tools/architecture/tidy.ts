import { isForTests, isPure, type RuleViolation } from "./arrows.ts";
import {
  FILE_WORDS,
  IMPURE_WORDS,
  MAX_FILE_LINES,
  MAX_FUNCTION_LINES,
  ROOTS_FOLDER,
  ROOTS_WORDS,
  RUNS_AS_ROOT,
  SHIPPED,
} from "./rules.ts";
import type { Source } from "./source.ts";

/**
 * Checks file and function length, privileged calls, and forbidden code in pure folders. Test code is exempt from the
 * length and privilege rules.
 *
 * @param path The file's path inside the repository.
 * @param source The file.
 * @returns The violations.
 */
export function checkTidy(path: string, source: Source): RuleViolation[] {
  const lines = source.code.trimEnd().split("\n");
  return [
    ...isForTests(path) ? [] : tooLong(path, lines),
    ...isRoots(path)
      ? []
      : wordsIn(lines, ROOTS_WORDS, path, `Only ${ROOTS_FOLDER} may say`),
    ...RUNS_AS_ROOT.test(path) && !isForTests(path)
      ? wordsIn(lines, FILE_WORDS, path, "Code that root runs may not")
      : [],
    ...isPure(path)
      ? wordsIn(lines, IMPURE_WORDS, path, "A pure folder may not say")
      : [],
  ];
}

function isRoots(path: string): boolean {
  return path.startsWith(`${ROOTS_FOLDER}/`) || isForTests(path) ||
    !SHIPPED.test(path);
}

function tooLong(path: string, lines: readonly string[]): RuleViolation[] {
  const found = longFunctions(path, lines);
  const length = countLines(lines);
  if (length <= MAX_FILE_LINES) return found;
  const message = `${length} lines, more than ${MAX_FILE_LINES}`;
  return [...found, { path, line: MAX_FILE_LINES + 1, message }];
}

/** The first line of a switch, of a list, or of a constant object. */
const TABLE =
  /^\s*switch \(.*\{$|(?:= |return |\()\[$|\bconst [A-Z_]+\b.*= \{$/;

/** Counts lines, without those inside tables and switches. */
function countLines(lines: readonly string[]): number {
  let count = 0;
  let table: string | undefined;
  for (const line of lines) {
    if (table !== undefined && !sameLevel(line, table)) continue;
    table = TABLE.test(line) ? line : undefined;
    count += 1;
  }
  return count;
}

function wordsIn(
  lines: readonly string[],
  words: ReadonlyMap<string, RegExp>,
  path: string,
  rule: string,
): RuleViolation[] {
  return lines.flatMap((text, i) =>
    [...words].filter(([, pattern]) => pattern.test(`${text} `))
      .map(([word]) => ({ path, line: i + 1, message: `${rule} ${word}` }))
  );
}

// The sources are formatted, so a function ends at the first closing brace with the same indentation.
const NAMED = /^(?:export )?(?:async )?function\b/;
const ARROW = /=> \{$/;
const METHOD = /^(?:[a-z]+ )*\*?#?[\w$]+(?:<.*>)?\(/;
const NO_METHOD = /^(?:if|for|while|switch|return|throw|await|new|else)\b/;
const SIGNATURE_END = /\)(?:: [^=]*)? \{$/;

function longFunctions(
  path: string,
  lines: readonly string[],
): RuleViolation[] {
  const found: RuleViolation[] = [];
  for (const [i, line] of lines.entries()) {
    if (!beginsFunction(lines, i)) continue;
    const length = countLines(lines.slice(i, endOf(lines, i) + 1));
    if (length <= MAX_FUNCTION_LINES) continue;
    const name = line.trim().slice(0, 40);
    const message = `${length} lines, more than ${MAX_FUNCTION_LINES}: ${name}`;
    found.push({ path, line: i + 1, message });
  }
  return found;
}

function beginsFunction(lines: readonly string[], at: number): boolean {
  const text = (lines[at] ?? "").trim();
  if (NAMED.test(text) || ARROW.test(text)) return true;
  if (!METHOD.test(text) || NO_METHOD.test(text)) return false;
  if (SIGNATURE_END.test(text)) return true;
  const next = lines.findIndex((line, i) =>
    i > at && sameLevel(line, lines[at])
  );
  const end = (lines[next] ?? "").trim();
  return /[({]$/.test(text) && /^[)}]/.test(end) && SIGNATURE_END.test(end);
}

function endOf(lines: readonly string[], at: number): number {
  const end = lines.findIndex((line, i) =>
    i > at && sameLevel(line, lines[at]) &&
    line.trimStart().startsWith("}") && !line.endsWith("{")
  );
  return end === -1 ? at : end;
}

function sameLevel(line: string, other: string | undefined): boolean {
  return line.trim() !== "" && indent(line) === indent(other ?? "");
}

function indent(line: string): number {
  return line.length - line.trimStart().length;
}

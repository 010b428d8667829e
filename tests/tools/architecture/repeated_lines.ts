import { isForTests, type RuleViolation } from "./arrows.ts";
import { ALLOWED_REPEATS, MIN_REPEATED_LINES, SHIPPED } from "./rules.ts";
import type { Source } from "./source.ts";

const IMPORT = /^(?:import\b|export (?:type )?[{*])[^;]*;/gm;

/** Returns the lines that have a letter or a digit, outside of comments, imports and re-exports. */
function significantLines(
  { uncommented }: Source,
): { line: number; text: string }[] {
  return uncommented.replace(IMPORT, (found) => found.replace(/[^\n]/g, ""))
    .split("\n").map((text, at) => ({ line: at + 1, text: text.trim() }))
    .filter(({ text }) => /\w/.test(text));
}

function isAllowed(first: string, second: string, run: string): boolean {
  return ALLOWED_REPEATS.some(({ paths, containing }) =>
    paths.includes(first) && paths.includes(second) && run.includes(containing)
  );
}

/**
 * Finds runs of identical significant lines that occur twice in shipped code. Indentation does not count.
 *
 * @param sources Every file with its path inside the repository.
 * @returns A violation at the start of each copy.
 */
export function findRepeatedLines(
  sources: Iterable<readonly [string, Source]>,
): RuleViolation[] {
  const seen = new Map<string, { path: string; line: number; end: number }>();
  const found: RuleViolation[] = [];
  for (const [path, source] of sources) {
    if (!SHIPPED.test(path) || isForTests(path)) continue;
    const lines = significantLines(source);
    let copyEnd = 0;
    for (const [at, { line }] of lines.entries()) {
      const end = at + MIN_REPEATED_LINES;
      if (end > lines.length) break;
      const run = lines.slice(at, end).map(({ text }) => text).join("\n");
      const first = seen.get(run) ?? { path, line, end };
      seen.set(run, first);
      // A run is not a copy of one that it overlaps.
      if (first.path === path && at < first.end) continue;
      if (at >= copyEnd && !isAllowed(first.path, path, run)) {
        const message =
          `${MIN_REPEATED_LINES} or more lines repeat ${first.path}:${first.line}`;
        found.push({ path, line, message });
      }
      copyEnd = end;
    }
  }
  return found;
}

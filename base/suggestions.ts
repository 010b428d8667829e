/**
 * "Did you mean" suggestions for mistyped commands, options and settings.
 *
 * @module
 */
import { present } from "./errors.ts";

/**
 * Suggests a known word for a mistyped one; null if none is near enough. In a tie the first wins.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { findNearestWord } from "./suggestions.ts";
 *
 * const meant = findNearestWord("swithcover", ["failover", "switchover"]);
 * assertEquals(meant, "switchover");
 * ```
 */
export function findNearestWord(word: string, known: Iterable<string>): string | null {
  let best: string | null = null;
  let bestDistance = maxSuggestionDistance(word) + 1;
  for (const candidate of known) {
    const distance = editDistance(word, candidate);
    if (distance >= bestDistance) continue;
    best = candidate;
    bestDistance = distance;
  }
  return best;
}

/** Returns the "did you mean" suffix of a message; empty without a suggestion. */
export function didYouMean(suggestion: string | null): string {
  return suggestion === null ? "" : `; did you mean ${suggestion}`;
}

/** Returns how much a known word may differ from a mistyped word and still be suggested. */
export function maxSuggestionDistance(word: string): number {
  return Math.max(2, Math.floor(word.length / 3));
}

/** Counts the insertions, deletions, replacements and swaps of neighbours between two words. */
export function editDistance(a: string, b: string): number {
  // Dynamic programming: cell (row, column) is the distance between those prefixes of a and b. Three rows are kept.
  let beforeLast: number[] = [];
  let last = Array.from({ length: b.length + 1 }, (_, column) => column);
  for (let row = 1; row <= a.length; row++) {
    const current = [row];
    for (let column = 1; column <= b.length; column++) {
      const same = a[row - 1] === b[column - 1];
      const deletion = cell(last, column) + 1;
      const insertion = cell(current, column - 1) + 1;
      const replacement = cell(last, column - 1) + (same ? 0 : 1);
      let cost = Math.min(deletion, insertion, replacement);
      const swapped = row > 1 && column > 1 && a[row - 1] === b[column - 2] && a[row - 2] === b[column - 1];
      if (swapped) cost = Math.min(cost, cell(beforeLast, column - 2) + 1);
      current.push(cost);
    }
    beforeLast = last;
    last = current;
  }
  return cell(last, b.length);
}

function cell(row: readonly number[], column: number): number {
  return present(row[column], "a computed distance");
}

/**
 * `deno task docs words` counts the words of each page in `docs` that is written by hand.
 *
 * @module
 */
import { globSync } from "node:fs";
import { join } from "node:path";
import { printText } from "../../kits/base/print.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const GENERATED = /^docs\/reference\/(?:api|ctl|metrics|rights|settings|sql)\.md$/;
const TABLE_BORDER = /^(?:\||:?-{3,}:?)$/;

/** Counts as `wc -w` does, code included, and once more without the borders of tables. */
export function countWords(markdown: string): { all: number; withoutBorders: number } {
  const words = markdown.match(/\S+/g) ?? [];
  return { all: words.length, withoutBorders: words.filter((word) => !TABLE_BORDER.test(word)).length };
}

if (import.meta.main) {
  const paths = globSync("docs/**/*.md", { cwd: REPOSITORY_ROOT }).filter((path) => !GENERATED.test(path)).sort();
  const pages = paths.map((path) => [path, Deno.readTextFileSync(join(REPOSITORY_ROOT, path))] as const);
  const lines = [...pages, ["total", pages.map(([, text]) => text).join("\n")] as const].map(([name, text]) => {
    const { all, withoutBorders } = countWords(text);
    return `${String(all).padStart(6)} ${String(withoutBorders).padStart(15)}  ${name}\n`;
  });
  printText(` wc -w without borders\n${lines.join("")}`);
}

import { assertEquals, assertGreater } from "@std/assert";
import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const SKIPPED = /^(?:\..*|node_modules|dist|coverage)$/;
const CODE_BLOCK = /^ *```[^]*?^ *```/gm;
/** The target of an inline link or of a link definition. */
const TARGET = /(?<=\]\(|^\[[^\]\n]+\]: )[^\s)]+/gm;

function* readPages(folder: string): Generator<[string, string]> {
  for (const { name, isDirectory } of Deno.readDirSync(join(REPOSITORY_ROOT, folder))) {
    if (SKIPPED.test(name)) continue;
    const path = join(folder, name);
    if (isDirectory) yield* readPages(path);
    else if (name.endsWith(".md")) {
      yield [path, Deno.readTextFileSync(join(REPOSITORY_ROOT, path))];
    }
  }
}

/** The anchors that GitHub gives to a page's headings. A repeated heading gets a number. */
function anchorsOf(page: string): Set<string> {
  const anchors = new Set<string>();
  for (const [heading] of page.replace(CODE_BLOCK, "").matchAll(/(?<=^#+ ).+/gm)) {
    const slug = heading.toLowerCase().replace(/[^\p{L}\p{N}_ -]/gu, "").replaceAll(" ", "-");
    let anchor = slug;
    for (let n = 1; anchors.has(anchor); n++) anchor = `${slug}-${n}`;
    anchors.add(anchor);
  }
  return anchors;
}

function brokenLinks(pages: ReadonlyMap<string, string>): string[] {
  const resolves = (from: string, target: string): boolean => {
    if (URL.canParse(target)) return true;
    const [file, anchor] = target.split("#");
    const path = file ? join(dirname(from), file) : from;
    return anchor ? anchorsOf(pages.get(path) ?? "").has(anchor) : existsSync(join(REPOSITORY_ROOT, path));
  };
  return [...pages].flatMap(([path, page]) =>
    [...page.replace(CODE_BLOCK, "").matchAll(TARGET)].filter(([target]) => !resolves(path, target)).map(([target]) =>
      `${path}: ${target}`
    )
  );
}

Deno.test("every relative link and anchor in the Markdown files resolves", () => {
  const pages = new Map(readPages("."));

  assertGreater(pages.size, 10);
  assertEquals(brokenLinks(pages), []);
});

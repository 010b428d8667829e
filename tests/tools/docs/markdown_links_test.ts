import { assertEquals, assertGreater } from "@std/assert";
import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import { packagedDocuments } from "../../../deploy/packaging/deb.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const SKIPPED = /^(?:\..*|node_modules|dist|coverage)$/;
const SOURCE_CODE = /^(?:\.github|base|cli|pg|raft|server|std_stand_ins|tests)\//;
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

function linkedFiles(path: string): string[] {
  const page = Deno.readTextFileSync(join(REPOSITORY_ROOT, path)).replace(CODE_BLOCK, "");
  const files = [...page.matchAll(TARGET)].map(([target]) => target.replace(/#.*/, ""));
  return files.filter((file) => file !== "" && !URL.canParse(file)).map((file) => join(dirname(path), file));
}

Deno.test("docs/README.md leads to every page", () => {
  const listed = ["docs/README.md", ...linkedFiles("docs/README.md")];
  assertEquals([...readPages("docs")].map(([path]) => path).filter((path) => !listed.includes(path)), []);
});

Deno.test("the Debian package has what its guides link to, except source code", () => {
  const shipped = packagedDocuments();
  const missing = shipped.filter((path) => path.endsWith(".md")).flatMap(linkedFiles).filter((file) =>
    !SOURCE_CODE.test(file) && !shipped.some((path) => path === file || path.startsWith(`${file}/`))
  );
  assertEquals(missing, []);
});

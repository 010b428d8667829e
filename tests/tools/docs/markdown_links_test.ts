import { assertEquals, assertGreater } from "@std/assert";
import { existsSync, globSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { packagedDocuments } from "../../../deploy/packaging/content.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const SKIPPED = /^(?:\..*|node_modules|dist|coverage)$/;
const SOURCE_CODE = /^(?:\.github|base|cli|pg|raft|server|deploy\/std_stand_ins|tests)\//;
const CODE_BLOCK = /^ *```[^]*?^ *```/gm;
/** The target of an inline link or of a link definition. */
const TARGET = /(?<=\]\(|^\[[^\]\n]+\]: )[^\s)]+/gm;
/** A link whose text is a file's name, perhaps with folders before it or as code. */
const FILE_LINK = /\[`?([\w./-]+\.[a-z]+)`?\]\(([^\s)#]*)[^\s)]*\)/g;
/** A page's path from the root of the repository, with an optional anchor. */
const PAGE_REFERENCE = /\b(docs\/[\w/-]+\.md)(?:#([\w-]+))?/g;
/** A section that a message names by its title. The quotes may be escaped. */
const SECTION_REFERENCE = /"([^"\\\n]+)\\?" in (docs\/[\w/-]+\.md)/g;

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

function slugOf(heading: string): string {
  return heading.toLowerCase().replace(/[^\p{L}\p{N}_ -]/gu, "").replaceAll(" ", "-");
}

/** The anchors that GitHub gives to a page's headings. A repeated heading gets a number. */
function anchorsOf(page: string): Set<string> {
  const anchors = new Set<string>();
  for (const [heading] of page.replace(CODE_BLOCK, "").matchAll(/(?<=^#+ ).+/gm)) {
    const slug = slugOf(heading);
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

Deno.test("every page and section named in shipped code, deployment files and alerts exists", () => {
  const anchors = new Map([...readPages("docs")].map(([path, page]) => [path, anchorsOf(page)]));
  const patterns = ["{base,cli,deploy,pg,raft,server}/**", "{main.ts,Dockerfile,*.yaml}"];
  // In a test, the part after "#" names a code block.
  const files = globSync(patterns, { cwd: REPOSITORY_ROOT }).filter((path) =>
    !path.endsWith("_test.ts") && statSync(join(REPOSITORY_ROOT, path)).isFile()
  );
  const references = files.flatMap((path) => {
    const text = Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
    return [
      ...text.matchAll(PAGE_REFERENCE).map(([, page = "", anchor]) => ({ path, page, anchor })),
      ...text.matchAll(SECTION_REFERENCE).map(([, title = "", page = ""]) => ({ path, page, anchor: slugOf(title) })),
    ];
  });

  assertGreater(references.length, 10);
  assertEquals(
    references.filter(({ page, anchor }) => anchor ? !anchors.get(page)?.has(anchor) : !anchors.has(page)),
    [],
  );
});

/** Finds the links that show the name of one file, and lead to another. */
function misnamedLinks(path: string, page: string): string[] {
  return [...page.replace(CODE_BLOCK, "").matchAll(FILE_LINK)].filter(([, name = "", target = ""]) => {
    const file = target === "" ? path : join(dirname(path), target);
    return !URL.canParse(target) && name !== target && !`/${file}`.endsWith(`/${name}`);
  }).map(([link]) => `${path}: ${link}`);
}

Deno.test("a link that shows another file's name is found", () => {
  const right = ["[a.ts](../pg/a.ts)", "[`pg/a.ts`](../pg/a.ts#L1)", "[b.md](b.md)", "[the code](../pg/a.ts)"];
  const wrong = ["[b.ts](../pg/a.ts)", "[`a.ts`](../pg/data.ts)", "[raft/a.ts](../pg/a.ts)", "[a.yaml](b.md#c)"];
  assertEquals(
    misnamedLinks("docs/a.md", [...right, ...wrong].join(" ")),
    wrong.map((link) => `docs/a.md: ${link}`),
  );
});

Deno.test("a link whose text is a file's name leads to that file", () => {
  assertEquals([...readPages(".")].flatMap(([path, page]) => misnamedLinks(path, page)), []);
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

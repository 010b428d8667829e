/**
 * Checks the links in the repository's Markdown files, and the references to them in shipped files.
 *
 * @module
 */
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

function read(path: string): string {
  return Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
}

/** The path and text of each Markdown file below a folder. */
function* readPages(folder: string): Generator<[string, string]> {
  for (const { name, isDirectory } of Deno.readDirSync(join(REPOSITORY_ROOT, folder))) {
    if (SKIPPED.test(name)) continue;
    const path = join(folder, name);
    if (isDirectory) yield* readPages(path);
    else if (name.endsWith(".md")) yield [path, read(path)];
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

/** The targets of a page's links, except for URLs and for what only looks like a link in a code block. */
function relativeTargetsOf(page: string): string[] {
  const targets = page.replace(CODE_BLOCK, "").match(TARGET) ?? [];
  return targets.filter((target) => !URL.canParse(target));
}

function brokenLinks(pages: ReadonlyMap<string, string>): string[] {
  const resolves = (from: string, target: string): boolean => {
    const [file, anchor] = target.split("#");
    const path = file ? join(dirname(from), file) : from;
    return anchor ? anchorsOf(pages.get(path) ?? "").has(anchor) : existsSync(join(REPOSITORY_ROOT, path));
  };
  return [...pages].flatMap(([path, page]) =>
    relativeTargetsOf(page).filter((target) => !resolves(path, target)).map((target) => `${path}: ${target}`)
  );
}

Deno.test("every relative link and anchor in the Markdown files resolves", () => {
  const pages = new Map(readPages("."));

  // An empty list would pass trivially.
  assertGreater(pages.size, 10);
  assertEquals(brokenLinks(pages), []);
});

/** The shipped code, deployment files and alerts. Tests are left out: there, the part after "#" names a code block. */
function shippedFiles(): string[] {
  const patterns = ["{base,cli,deploy,pg,raft,server}/**", "{main.ts,Dockerfile,*.yaml}"];
  return globSync(patterns, { cwd: REPOSITORY_ROOT }).filter((path) =>
    !path.endsWith("_test.ts") && statSync(join(REPOSITORY_ROOT, path)).isFile()
  );
}

/** The pages and sections of the documentation that a file names. */
function referencesIn(path: string): { path: string; page: string; anchor: string | undefined }[] {
  const text = read(path);
  return [
    ...text.matchAll(PAGE_REFERENCE).map(([, page = "", anchor]) => ({ path, page, anchor })),
    ...text.matchAll(SECTION_REFERENCE).map(([, title = "", page = ""]) => ({ path, page, anchor: slugOf(title) })),
  ];
}

Deno.test("every page and section that a shipped file names exists", () => {
  const anchors = new Map(readPages("docs").map(([path, page]) => [path, anchorsOf(page)]));
  const references = shippedFiles().flatMap(referencesIn);

  const broken = references.filter(({ page, anchor }) => anchor ? !anchors.get(page)?.has(anchor) : !anchors.has(page));

  // An empty list would pass trivially.
  assertGreater(references.length, 10);
  assertEquals(broken, []);
});

/** Finds the links that show the name of one file, and lead to another. */
function misnamedLinks(path: string, page: string): string[] {
  return [...page.replace(CODE_BLOCK, "").matchAll(FILE_LINK)].filter(([, name = "", target = ""]) => {
    const file = target === "" ? path : join(dirname(path), target);
    return !URL.canParse(target) && name !== target && !`/${file}`.endsWith(`/${name}`);
  }).map(([link]) => `${path}: ${link}`);
}

Deno.test("misnamedLinks() accepts a link whose text is the end of its target, or no file name", () => {
  const links = ["[a.ts](../pg/a.ts)", "[`pg/a.ts`](../pg/a.ts#L1)", "[b.md](b.md)", "[the code](../pg/a.ts)"];

  assertEquals(misnamedLinks("docs/a.md", links.join(" ")), []);
});

Deno.test("misnamedLinks() finds a link whose text names another file or folder", () => {
  const links = ["[b.ts](../pg/a.ts)", "[`a.ts`](../pg/data.ts)", "[raft/a.ts](../pg/a.ts)", "[a.yaml](b.md#c)"];

  const found = misnamedLinks("docs/a.md", links.join(" "));

  assertEquals(found, links.map((link) => `docs/a.md: ${link}`));
});

Deno.test("a link whose text is a file's name leads to that file", () => {
  const misnamed = [...readPages(".")].flatMap(([path, page]) => misnamedLinks(path, page));

  assertEquals(misnamed, []);
});

/** The other files that a page links to, as paths from the root of the repository. */
function linkedFiles(path: string): string[] {
  const files = relativeTargetsOf(read(path)).map((target) => target.replace(/#.*/, ""));
  return files.filter((file) => file !== "").map((file) => join(dirname(path), file));
}

Deno.test("docs/README.md leads to every page", () => {
  const pages = [...readPages("docs")].map(([path]) => path);
  const listed = ["docs/README.md", ...linkedFiles("docs/README.md")];

  assertEquals(pages.filter((path) => !listed.includes(path)), []);
});

Deno.test("the Debian package has what its guides link to, except source code", () => {
  const packaged = packagedDocuments();
  const isPackaged = (target: string) => packaged.some((path) => path === target || path.startsWith(`${target}/`));
  const targets = packaged.filter((path) => path.endsWith(".md")).flatMap(linkedFiles);

  const missing = targets.filter((target) => !SOURCE_CODE.test(target) && !isPackaged(target));

  assertEquals(missing, []);
});

/**
 * Builds the documentation's site with VitePress. That runs in a temporary folder, with the packages of
 * `generator.json` and `lock.json`, so nothing else in the repository depends on it.
 *
 * @module
 */
import { existsSync, globSync } from "node:fs";
import { cp } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pathToFileURL } from "node:url";
import { stageText, stagingFolder } from "../../../deploy/packaging/tools.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { brokenSiteLinks, isOnSite, sidebarOf, sitePage, sitePath } from "./pages.ts";

const GENERATOR_FILES = {
  "generator.json": "deno.json",
  "lock.json": "lock.json",
  "config.ts": ".vitepress/config.mts",
};

export interface SiteOptions {
  /** The path below which the site is served, with a slash at both ends. */
  readonly base: string;
  /** The repository's URL. Without it, links to source files lead into this clone. */
  readonly repository: string | null;
  /** The commit that those links show. */
  readonly commit: string;
}

function sourceUrl(path: string, { repository, commit }: SiteOptions): string {
  const file = join(REPOSITORY_ROOT, path);
  if (!existsSync(file)) throw new Error(`A page links to ${path}, which does not exist`);
  return repository === null ? pathToFileURL(file).href : `${repository}/blob/${commit}/${path}`;
}

async function stagePages(folder: string, options: SiteOptions): Promise<void> {
  for (const path of globSync("docs/**/*.*", { cwd: REPOSITORY_ROOT }).filter(isOnSite)) {
    const [from, to] = [join(REPOSITORY_ROOT, path), join(folder, sitePath(path))];
    await Deno.mkdir(dirname(to), { recursive: true });
    if (!path.endsWith(".md")) await Deno.copyFile(from, to);
    else await stageText(to, sitePage(path, await Deno.readTextFile(from), (file) => sourceUrl(file, options)));
  }
}

async function runDeno(cwd: string, ...args: string[]): Promise<void> {
  const { success } = await new Deno.Command(Deno.execPath(), { args, cwd, stdin: "null" }).spawn().status;
  if (!success) throw new Error(`deno ${args.join(" ")} has failed`);
}

/** Writes the site into `out`, and throws if a link or an anchor is broken. */
export async function buildSite(out: string, options: SiteOptions): Promise<void> {
  await using root = await stagingFolder();
  for (const [from, to] of Object.entries(GENERATOR_FILES)) {
    await stageText(join(root.path, to), await Deno.readTextFile(new URL(from, import.meta.url)));
  }
  const sidebar = sidebarOf(await Deno.readTextFile(join(REPOSITORY_ROOT, "docs/README.md")));
  await stageText(join(root.path, ".vitepress/site.json"), JSON.stringify({ ...options, sidebar }));
  await stagePages(join(root.path, "pages"), options);
  await runDeno(root.path, "install", "--quiet", "--frozen");
  await runDeno(root.path, "run", "-A", "vitepress", "build");

  const built = join(root.path, ".vitepress/dist");
  const pages = new Map<string, string>();
  for (const path of globSync("**/*.html", { cwd: built })) {
    pages.set(options.base + path, await Deno.readTextFile(join(built, path)));
  }
  const broken = brokenSiteLinks(pages);
  if (broken.length > 0) throw new Error(`These links lead nowhere:\n${broken.join("\n")}`);
  await cp(built, out, { recursive: true });
}

/**
 * Turns the Markdown of `docs`, which is written for GitHub, into what the site's generator takes, and checks the result.
 *
 * @module
 */
import { dirname, join, relative } from "node:path";

/** A code block, which stays as it is, or the target of an inline link or of a link definition. */
const BLOCK_OR_TARGET = /^ *```[^]*?^ *```|(?<=\]\(|^\[[^\]\n]+\]: )([^\s)]+)/gm;
/** These pages are only in the repository. */
const CONTRIBUTOR_PAGES = /^docs\/(?:internals\/|releasing\.md$)/;

export interface SidebarGroup {
  readonly text: string;
  readonly collapsed: boolean;
  readonly items: readonly { readonly text: string; readonly link: string }[];
}

/** Whether the site has this file of the repository. */
export function isOnSite(path: string): boolean {
  return /^docs\/.*\.(?:md|png|svg)$/.test(path) && !CONTRIBUTOR_PAGES.test(path);
}

/** Where a file of `docs` is among the generator's pages. */
export function sitePath(path: string): string {
  return relative("docs", path).replace(/^README\.md$/, "index.md");
}

/** Adapts one page. A link to a file that the site lacks leads to `sourceUrl` of its path in the repository. */
export function sitePage(path: string, markdown: string, sourceUrl: (path: string) => string): string {
  const linked = markdown.replace(BLOCK_OR_TARGET, (match, target?: string) => {
    if (target === undefined || target.startsWith("#") || URL.canParse(target)) return match;
    const [name = "", anchor] = target.split("#");
    const file = join(dirname(path), name);
    const url = isOnSite(file) ? `./${relative(dirname(sitePath(path)), sitePath(file))}` : sourceUrl(file);
    return anchor === undefined ? url : `${url}#${anchor}`;
  });
  // The generator would show comments and the boxes of a checklist as text.
  return linked.replaceAll(/^<!--.*-->$/gm, "").replaceAll(/^- \[ \] /gm, "- ");
}

/** Makes the sidebar from the front page: a group for each section, with the pages that its lists link to. */
export function sidebarOf(frontPage: string): SidebarGroup[] {
  return frontPage.split(/^## /m).slice(1).map((section) => ({
    text: section.slice(0, section.indexOf("\n")),
    collapsed: true,
    items: [...section.matchAll(/^- \[([^\]]+)\]\((\w[\w/-]*)\.md\)/gm)].map(([, text = "", page]) => ({
      text: text.replaceAll("`", ""),
      link: `/${page}`,
    })).filter(({ link }) => isOnSite(`docs${link}.md`)),
  })).filter(({ items }) => items.length > 0);
}

/** Lists the links between built pages that lead to no page, or to no anchor. The keys are the paths of the URLs. */
export function brokenSiteLinks(pages: ReadonlyMap<string, string>): string[] {
  return [...pages].flatMap(([path, html]) => {
    const targets = [...html.matchAll(/<a [^>]*?href="([^"]*)"/g)].map(([, target = ""]) => target);
    return targets.filter((target) => !URL.canParse(target)).filter((target) => {
      const { pathname, hash } = new URL(target, `http://site${path}`);
      const page = pages.get(pathname.replace(/\/$/, "/index.html"));
      return page === undefined || hash !== "" && !page.includes(` id="${decodeURIComponent(hash.slice(1))}"`);
    }).map((target) => `${path}: ${target}`);
  });
}

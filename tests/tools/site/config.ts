// VitePress's configuration. build.ts copies it beside the pages, and writes site.json.
import { readFileSync } from "node:fs";

const { base, sidebar, repository } = JSON.parse(readFileSync(".vitepress/site.json", "utf8"));

/** The anchor that GitHub gives to a heading, so that one link works there and here. */
function slugify(heading: string): string {
  return heading.toLowerCase().replace(/[^\p{L}\p{N}_ -]/gu, "").replaceAll(" ", "-");
}

/** Ranks the runbooks first, and the long references last. It runs in the browser. */
function boostDocument(id: string): number {
  if (id.includes("/runbooks/")) return 3;
  return id.includes("/reference/") ? 0.5 : 1;
}

export default {
  title: "pgraft",
  description: "High availability for PostgreSQL in one program: automatic failover, connection routing and backups",
  base,
  srcDir: "pages",
  head: [["link", { rel: "icon", href: "data:," }]],
  markdown: { anchor: { slugify }, attrs: { disable: true }, html: false },
  themeConfig: {
    sidebar,
    nav: [{ text: "Troubleshooting", link: "/runbooks/troubleshooting" }],
    socialLinks: repository ? [{ icon: "github", link: repository }] : [],
    outline: [2, 3],
    search: { provider: "local", options: { miniSearch: { searchOptions: { boostDocument } } } },
  },
};

import axe from "axe-core";
import type { BrowserTab } from "./tab.ts";

/** Runs all of axe's default rules, contrast and names among them. Returns one line for each element at fault. */
export async function accessibilityFaults(tab: BrowserTab): Promise<string[]> {
  if (await tab.run<boolean>("!globalThis.axe")) {
    await tab.run(`${axe.source};0`);
  }
  // A colour that is still changing would be measured halfway. Preloading would be a request of axe's own.
  return await tab.run(`(async () => {
    const sheet = new CSSStyleSheet();
    sheet.replaceSync("* { transition: none !important }");
    document.adoptedStyleSheets = [sheet];
    const { violations } = await axe.run({ preload: false, resultTypes: ["violations"] });
    return violations.flatMap(({ id, nodes }) => nodes.map((node) => id + ": " + node.html + " " + node.failureSummary));
  })()`);
}

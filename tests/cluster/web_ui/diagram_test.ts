/**
 * Tests the layout of the web UI's cluster diagram, which draws a card for each node. The cluster only serves the page
 * with its styles and fonts. The nodes that are drawn are made up.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import { LAPTOP, openWebUi } from "../../kits/browser/page_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { needing } from "../../kits/programs.ts";

/** Returns a module of the web UI without imports and exports, because the loaded bundle exposes no functions. */
function readAsScript(name: string): string {
  const url = new URL(`../../../server/web_ui/browser/${name}`, import.meta.url);
  return Deno.readTextFileSync(url).replaceAll(/^(?:import .*|export )/gm, "");
}

/** A node whose texts are long, but ordinary. */
const NODE_WITH_LONG_TEXTS = {
  address: "192.168.100.200:5432",
  role: "Standby",
  state: "replication stopped",
  note: "120 sessions · Read replica",
  tone: "ok",
  router: null,
  stream: null,
};

/** From a phone to a laptop. */
const MIN_WIDTH_REM = 26;
const MAX_WIDTH_REM = 80;

/** Draws a diagram of `nodeCount` nodes at each width, and returns the widths at which a card's text does not fit. */
function findOverflowingWidths(tab: BrowserTab, nodeCount: number): Promise<number[]> {
  const nodes = Array.from(
    { length: nodeCount },
    (_, index) => ({ id: index + 1, name: `db-east-${index}`, ...NODE_WITH_LONG_TEXTS }),
  );
  return tab.run(`(() => {
    ${["core/format.js", "core/dom.js", "diagram.js"].map(readAsScript).join("")}
    const frame = document.body.appendChild(document.createElement("div"));
    const overflowingWidths = [];
    for (let width = ${MIN_WIDTH_REM}; width <= ${MAX_WIDTH_REM}; width++) {
      drawInto(frame, clusterDiagram(${JSON.stringify(nodes)}, width));
      const card = frame.querySelector(".node");
      const isTooWide = [card, ...card.children].some((part) => part.scrollWidth > part.clientWidth);
      const isTooTall = card.scrollHeight > card.clientHeight;
      if (isTooWide || isTooTall) overflowingWidths.push(width);
    }
    frame.remove();
    return overflowingWidths;
  })()`);
}

Deno.test(needing("the diagram fits each node's text into its card", "chromium"), async (t) => {
  await withPgCluster({ size: 1 }, async (cluster) => {
    await using browser = await startBrowser();
    const tab = await openWebUi(browser, cluster.node(1));
    await tab.setScreen(LAPTOP);

    for (const nodeCount of [3, 4, 5, 6, 7]) {
      await t.step(`with ${nodeCount} nodes`, async () => {
        const overflowingWidths = await findOverflowingWidths(tab, nodeCount);

        assertEquals(overflowingWidths, []);
      });
    }
  });
});

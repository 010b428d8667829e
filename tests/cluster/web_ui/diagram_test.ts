import { assertEquals } from "@std/assert";
import { startBrowser } from "../../kits/browser/browser.ts";
import { LAPTOP, openWebUi } from "../../kits/browser/page_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { needing } from "../../kits/programs.ts";

/** Returns a module of the web UI without imports and exports, because the loaded bundle exposes no functions. */
function readAsScript(name: string): string {
  const url = new URL(`../../../server/web_ui/browser/${name}`, import.meta.url);
  return Deno.readTextFileSync(url).replaceAll(/^(?:import .*|export )/gm, "");
}

/** Draws 3 to 7 nodes with long but ordinary texts at each width, and lists those whose text does not fit. */
const FIND_OVERFLOWS = `(() => {
  ${["core/format.js", "core/dom.js", "diagram.js"].map(readAsScript).join("")}
  const frame = document.body.appendChild(document.createElement("div"));
  const overflows = [];
  for (let count = 3; count <= 7; count++) {
    const scene = Array.from({ length: count }, (_, at) => ({
      id: at + 1, name: "db-east-" + at, address: "192.168.100.200:5432", role: "Standby", state: "replication stopped",
      note: "120 sessions · Read replica", tone: "ok", router: null, stream: null,
    }));
    for (let width = 26; width <= 80; width++) {
      drawInto(frame, clusterDiagram(scene, width));
      const card = frame.querySelector(".node");
      const isCut = [card, ...card.children].some((part) => part.scrollWidth > part.clientWidth);
      if (isCut || card.scrollHeight > card.clientHeight) overflows.push(count + " in " + width + " rem");
    }
  }
  return overflows.join(", ");
})()`;

Deno.test(
  needing("the diagram fits each node's text into its card, for up to seven nodes", "chromium"),
  () =>
    withPgCluster({ size: 1 }, async (cluster) => {
      await using browser = await startBrowser();
      const tab = await openWebUi(browser, cluster.node(1));
      await tab.setScreen(LAPTOP);

      assertEquals(await tab.run(FIND_OVERFLOWS), "");
    }),
);

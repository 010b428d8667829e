import { assertEquals } from "@std/assert";
import { startBrowser } from "../../kits/browser/browser.ts";
import { openPageOf, scriptComplaints } from "../../kits/browser/page_kit.ts";
import { startFakeRouters } from "../../kits/postgres/fake_routers.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { needing } from "../../kits/programs.ts";
import { selfTestIn } from "../../kits/server/router_poll_kit.ts";

const FAILING = { selfTest: { ...selfTestIn("failing"), error: '"><img id="injected" src="x">' } };

Deno.test(
  needing("the diagram shows the standalone routers' clients, and of many routers the failing one first", "chromium"),
  () =>
    withSessionCluster({ size: 1 }, async (cluster) => {
      await using browser = await startBrowser();
      const tab = await openPageOf(browser, cluster.node(1));
      const routers = Array.from({ length: 12 }, (_, at) => ({
        address: `127.0.1.${at + 1}`,
        poll: at === 11 ? FAILING : { sessions: 2 },
      }));

      await using _routers = await startFakeRouters(cluster, "web", routers);

      await tab.untilText(".standalone", /\b12\b.*\b23\b/);
      assertEquals(await tab.textOf(".standalone .router.warning:first-child strong"), "127.0.1.12");
      assertEquals(await tab.run("document.querySelectorAll('.standalone li').length"), 6);
      assertEquals(await tab.run("document.getElementById('injected')"), null);
      assertEquals(scriptComplaints(tab), []);
    }),
);

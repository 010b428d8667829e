import { assertEquals } from "@std/assert";
import { startBrowser } from "../../kits/browser/browser.ts";
import { openWebUi, scriptErrors } from "../../kits/browser/page_kit.ts";
import { startFakeRouters } from "../../kits/postgres/fake_routers.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { needing } from "../../kits/programs.ts";
import { selfTestIn } from "../../kits/server/router_poll_kit.ts";

const ROUTER_COUNT = 12;
/** The report of a router whose self-test fails with an error that tries to inject markup. */
const FAILING = { selfTest: { ...selfTestIn("failing"), error: '"><img id="injected" src="x">' } };

Deno.test(
  needing("the diagram counts the standalone routers and their clients, and lists a failing one first", "chromium"),
  () =>
    withSessionCluster({ size: 1 }, async (cluster) => {
      await using browser = await startBrowser();
      const tab = await openWebUi(browser, cluster.node(1));
      const isLast = (index: number): boolean => index === ROUTER_COUNT - 1;
      const routers = Array.from({ length: ROUTER_COUNT }, (_, index) => ({
        address: `127.0.1.${index + 1}`,
        poll: isLast(index) ? FAILING : { sessions: 2 },
      }));

      await using _routers = await startFakeRouters(cluster, "web", routers);

      // The heading counts the routers and the clients.
      await tab.untilText(".standalone", /\b12\b.*\b23\b/);
      assertEquals(await tab.textOf(".standalone .router.warning:first-child strong"), "127.0.1.12");
      assertEquals(await tab.run("document.querySelectorAll('.standalone li').length"), 6, "the list is truncated");
      assertEquals(await tab.run("document.getElementById('injected')"), null, "the error's markup is escaped");
      assertEquals(scriptErrors(tab), []);
    }),
);

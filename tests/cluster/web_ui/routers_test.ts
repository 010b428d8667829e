/**
 * Tests how the web UI lists standalone routers, which run on application hosts and report to the cluster whenever they
 * poll it. A router's "self-test" checks that it can reach the primary. The steps only read one page.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { startBrowser } from "../../kits/browser/browser.ts";
import { openWebUi, scriptErrors } from "../../kits/browser/page_kit.ts";
import { startFakeRouters } from "../../kits/postgres/fake_routers.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { needing } from "../../kits/programs.ts";
import { selfTestIn } from "../../kits/server/router_poll_kit.ts";

/** Eleven routers with two clients each, at 127.0.1.1 to 127.0.1.11. */
const WORKING_ROUTERS = Array.from({ length: 11 }, (_, index) => ({
  address: `127.0.1.${index + 1}`,
  poll: { sessions: 2 },
}));

/** A router with one client. The error of its self-test tries to inject markup. */
const FAILING_ROUTER = {
  address: "127.0.1.12",
  poll: { sessions: 1, selfTest: { ...selfTestIn("failing"), error: '"><img id="injected" src="x">' } },
};

Deno.test(needing("the web UI's list of standalone routers", "chromium"), async (t) => {
  await withSessionCluster({ size: 1 }, async (cluster) => {
    await using browser = await startBrowser();
    const tab = await openWebUi(browser, cluster.node(1));
    // They share a token called "web".
    await using _routers = await startFakeRouters(cluster, "web", [...WORKING_ROUTERS, FAILING_ROUTER]);

    await t.step("counts all 12 routers and their 23 clients", async () => {
      // 11 × 2 + 1 clients.
      await tab.untilText(".standalone", /\b12\b.*\b23\b/);
    });

    await t.step("begins with the failing router", async () => {
      const firstAddress = await tab.textOf(".standalone .router.warning:first-child strong");

      assertEquals(firstAddress, FAILING_ROUTER.address);
    });

    await t.step("is cut off after six entries", async () => {
      // Five routers, and one entry that counts the rest.
      assertEquals(await tab.run("document.querySelectorAll('.standalone li').length"), 6);
    });

    await t.step("escapes the markup in a router's error", async () => {
      assertEquals(await tab.run("document.getElementById('injected')"), null);
    });

    await t.step("raises no script error", () => {
      assertEquals(scriptErrors(tab), []);
    });
  });
});

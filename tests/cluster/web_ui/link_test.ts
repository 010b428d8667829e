// Tests the single-use sign-in link that `pgraft ctl ui` prints, through a load balancer that serves the web UI at
// /db/.

import { assertEquals, assertMatch } from "@std/assert";
import { AUDIT_FILE } from "../../../server/platform/http/audit.ts";
import { freePort } from "../../kits/base/ports.ts";
import { accessibilityFaults, type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import { closeDialog, planAction, scriptErrors, showView } from "../../kits/browser/page_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

/** Forwards /db/* to the running nodes in turn, and appends each request's URL and referrer to `requestLog`. */
function startLoadBalancer(cluster: PgCluster, requestLog: string[]): Deno.HttpServer<Deno.NetAddr> {
  let turn = 0;
  return Deno.serve({ hostname: "127.0.0.1", port: freePort(), onListen: () => {} }, async (request) => {
    const { pathname, search } = new URL(request.url);
    requestLog.push(`${request.url} ${request.headers.get("referer")}`);
    if (!pathname.startsWith("/db/")) return new Response(null, { status: 404 });
    const { method, headers } = request;
    const body = await request.text() || null;
    for (const _ of cluster.nodes) {
      const { client } = cluster.node(turn++ % cluster.nodes.length + 1).agent;
      const response = await client.fetchUnauthenticated(pathname.slice("/db".length) + search, {
        method,
        headers,
        body,
      }).catch(
        () => null,
      );
      if (response) return response;
    }
    return new Response(null, { status: 502 });
  });
}

Deno.test({
  ...needing("a sign-in link to the web UI, behind a load balancer", "chromium"),
  async fn(t): Promise<void> {
    await using browser = await startBrowser();
    await withPgCluster(
      { flags: LONG_TIMEOUT_FLAGS, parameters: { shared_preload_libraries: "pg_stat_statements" } },
      async (cluster) => {
        const { primary, epoch } = await cluster.settled();
        const requestLog: string[] = [];
        const balancer = startLoadBalancer(cluster, requestLog);
        const home = `http://127.0.0.1:${balancer.addr.port}/db/`;
        const linkFor = async (permission: string): Promise<string> =>
          (await runCtl(cluster, `ui --name ann --permission ${permission} --url ${home}`)).trim();
        const open = async (url: string): Promise<BrowserTab> => {
          const tab = await browser.openTab();
          await tab.goTo(url);
          return tab;
        };

        // This statement is slow enough to appear in the activity view.
        await primary.query("create extension if not exists pg_stat_statements");
        await primary.query("select pg_sleep(0.3)");
        const link = await linkFor("administer");
        const tab = await open(link);

        await t.step("signs the user in, and the session survives a reload", async () => {
          await tab.untilText(".node", WEB_UI.primaryRole);
          assertEquals(await tab.run("location.href"), `${home}ui`);

          await tab.run("sessionStorage.clear()");
          await tab.tools.send("Page.reload");
          await tab.untilText("main", /postgresql:[^,]+,[^,]+,[^,]+connect_timeout[^]*database size: [\d.]+ MB/);
          assertEquals(await accessibilityFaults(tab), []);

          await showView(tab, "activity");
          await tab.untilText("table", "pg_sleep");

          await runCtl(cluster, "config set api.ui_url=https://lb.example/db");
          assertMatch(await runCtl(cluster, "ui"), /^https:\/\/lb.example\/db\/ui#link=/);
        });

        await t.step("is rejected by every node once it has been used", async () => {
          const headers = { authorization: `Bearer ${link.split("#link=")[1]}` };
          for (const { agent } of cluster.nodes) {
            const response = await agent.client.fetchUnauthenticated("/v1/ui/session", { method: "POST", headers });
            assertMatch((await response.json()).detail, WEB_UI.linkUsed);
          }
        });

        await t.step("with the read permission hides statements, and can be revoked", async () => {
          const second = await open(link);
          await second.untilText("[role=alert]", WEB_UI.linkUsed);

          const readLink = await linkFor("read");
          await second.goTo(readLink);
          await second.untilText(".source", "read-only");
          await showView(second, "activity");
          assertEquals((await second.untilText("table", "the administer permission")).includes("pg_sleep"), false);

          // A link begins with the name of its token, up to the tilde.
          await runCtl(cluster, `token revoke ${/link=([^~]+)/.exec(readLink)?.[1]}`);
          await second.tools.send("Page.reload");
          await second.untilText("[role=alert]", "expired or was revoked");
          await second.goTo("about:blank");
        });

        await t.step("opens a session that survives a failover and lasts until the user signs out", async () => {
          // Leave an entry in the primary's audit log, which must survive the kill.
          await (await primary.agent.client.fetch("/v1/ui/links", {
            method: "POST",
            body: '{"name":"bob","permission":"read"}',
          })).body?.cancel();
          await until(
            async () => (await Deno.readTextFile(`${primary.agent.directory}/${AUDIT_FILE}`)).includes("bob") || null,
            { what: "the request is in the audit log" },
          );

          await showView(tab, "");
          await primary.kill();
          await cluster.untilWritable(epoch);
          await tab.untilText("[data-code=node_unreachable]", "pgraft serve");
          assertMatch(await planAction(tab, "Replace"), /replaces node\d under the same name/);
          await closeDialog(tab);

          primary.restart();
          await cluster.settled();
          await showView(tab, "history");
          await tab.untilText("main", /POST \/v1\/ui\/links\s+name=bob permission=read/);

          await tab.click("button", "Sign out");
          await tab.untilText("h1", "Sign in");
          assertEquals([await tab.run("localStorage.length"), await tab.textOf("[role=alert]")], [0, ""]);
        });

        // Neither a link (which contains a tilde) nor a token has leaked into a URL or a referrer.
        assertEquals([scriptErrors(tab), requestLog.filter((request) => /~|pgraft_/.test(request))], [[], []]);
        await tab.goTo("about:blank");
        await balancer.shutdown();
      },
    );
  },
});

/**
 * Tests the sign-in link that `pgraft ctl ui` prints. Its form is `URL/ui#link=NAME~SECRET`, and the web UI exchanges
 * it once for a session token called NAME. The browser reaches the nodes through a load balancer, under the path /db/.
 *
 * The steps share a three-node cluster, and run in order. The first signs an administrator in, whose tab stays signed
 * in until the step that signs out.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { AUDIT_FILE } from "../../../server/platform/http/audit.ts";
import { freePort } from "../../kits/base/ports.ts";
import { accessibilityFaults, type Browser, type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import { closeDialog, planAction, scriptErrors, showView } from "../../kits/browser/page_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

/** The route of the web UI's first view. */
const OVERVIEW = "";
/** The overview's connection URL, which lists three hosts, followed by the size of the database. */
const OVERVIEW_DETAILS = /postgresql:[^,]+,[^,]+,[^,]+connect_timeout[^]*database size: [\d.]+ MB/;
/** Every link contains a tilde, and every token begins with `pgraft_`. */
const LINK_OR_TOKEN = /~|pgraft_/;

interface LoadBalancer {
  /** The URL under which it serves the nodes. */
  readonly url: string;
  /** The URL and the referrer of each request so far. */
  readonly accessLog: readonly string[];
  shutdown(): Promise<void>;
}

interface Fixture {
  readonly cluster: PgCluster;
  readonly browser: Browser;
  readonly balancer: LoadBalancer;
  readonly adminLink: string;
  readonly adminTab: BrowserTab;
}

async function testSignIn(t: Deno.TestContext, { cluster, balancer, adminLink, adminTab }: Fixture): Promise<void> {
  await t.step("a link signs the user in", async () => {
    await adminTab.goTo(adminLink);

    await adminTab.untilText(".node", WEB_UI.primaryRole);
  });

  await t.step("the link's secret is removed from the address bar", async () => {
    assertEquals(await adminTab.run("location.href"), `${balancer.url}ui`);
  });

  await t.step("the session survives a reload without the tab's own storage", async () => {
    await adminTab.run("sessionStorage.clear()");
    await adminTab.tools.send("Page.reload");

    await adminTab.untilText("main", OVERVIEW_DETAILS);
  });

  await t.step("the overview passes the accessibility checks", async () => {
    assertEquals(await accessibilityFaults(adminTab), []);
  });

  await t.step("a link with the administer permission shows the text of statements", async () => {
    await showView(adminTab, "activity");

    // `runSlowStatement()` ran this before the first step.
    await adminTab.untilText("table", "pg_sleep");
  });

  await t.step("without --url, a link points to the setting api.ui_url", async () => {
    await runCtl(cluster, "config set api.ui_url=https://lb.example/db");

    const link = await runCtl(cluster, "ui");

    assertMatch(link, /^https:\/\/lb.example\/db\/ui#link=/);
  });
}

async function testOtherVisitor(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, browser, balancer, adminLink } = fixture;

  await t.step("every node rejects a link that has been used", async () => {
    const [_url, credential] = adminLink.split("#link=");
    const headers = { authorization: `Bearer ${credential}` };

    for (const { agent } of cluster.nodes) {
      const response = await agent.client.fetchUnauthenticated("/v1/ui/session", { method: "POST", headers });
      const { detail } = await response.json();
      assertMatch(detail, WEB_UI.linkUsed);
    }
  });

  const visitorTab = await browser.openTab();

  await t.step("the web UI says that a link has been used", async () => {
    await visitorTab.goTo(adminLink);

    await visitorTab.untilText("[role=alert]", WEB_UI.linkUsed);
  });

  const readLink = await createLink(cluster, balancer, "read");

  await t.step("a link with the read permission opens a read-only session", async () => {
    await visitorTab.goTo(readLink);

    await visitorTab.untilText(".source", "read-only");
  });

  await t.step("a read-only session hides the text of statements", async () => {
    await showView(visitorTab, "activity");

    const statements = await visitorTab.untilText("table", "the administer permission");
    assertNotMatch(statements, /pg_sleep/);
  });

  await t.step("revoking a link's token ends its session", async () => {
    const tokenName = /link=([^~]+)/.exec(readLink)?.[1];

    await runCtl(cluster, `token revoke ${tokenName}`);
    await visitorTab.tools.send("Page.reload");

    await visitorTab.untilText("[role=alert]", "expired or was revoked");
  });

  await visitorTab.goTo("about:blank");
}

/** Kills the primary's node, and restarts it in the last step. */
async function testFailover(t: Deno.TestContext, { cluster, adminTab }: Fixture): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  await leaveAuditEntry(primary);

  await t.step("the session survives a failover", async () => {
    await showView(adminTab, OVERVIEW);

    await primary.kill();
    await cluster.untilWritable(epoch);

    // Only a tab that is still signed in learns that the node is down, and how to start it.
    await adminTab.untilText("[data-code=node_unreachable]", "pgraft serve");
  });

  await t.step("the web UI offers to replace the killed node", async () => {
    const plan = await planAction(adminTab, "Replace");

    assertMatch(plan, /replaces node\d under the same name/);
    await closeDialog(adminTab);
  });

  await t.step("the history shows a link that a node issued before it was killed", async () => {
    primary.restart();
    await cluster.settled();

    await showView(adminTab, "history");

    // `leaveAuditEntry()` asked the old primary for this link.
    await adminTab.untilText("main", /POST \/v1\/ui\/links\s+name=bob permission=read/);
  });
}

async function testSignOut(t: Deno.TestContext, { balancer, adminTab }: Fixture): Promise<void> {
  await t.step("signing out returns to the sign-in form without an error", async () => {
    await adminTab.click("button", "Sign out");

    await adminTab.untilText("h1", "Sign in");
    assertEquals(await adminTab.textOf("[role=alert]"), "");
  });

  await t.step("signing out leaves no token in the browser", async () => {
    assertEquals(await adminTab.run("localStorage.length"), 0);
  });

  await t.step("no script has failed in the whole session", () => {
    assertEquals(scriptErrors(adminTab), []);
  });

  await t.step("no link or token has reached the load balancer's access log", () => {
    const leaks = balancer.accessLog.filter((line) => LINK_OR_TOKEN.test(line));

    assertEquals(leaks, []);
  });
}

Deno.test(needing("a sign-in link to the web UI, behind a load balancer", "chromium"), async (t) => {
  await using browser = await startBrowser();
  const options = { flags: LONG_TIMEOUT_FLAGS, parameters: { shared_preload_libraries: "pg_stat_statements" } };
  await withPgCluster(options, async (cluster) => {
    const { primary } = await cluster.settled();
    const balancer = startLoadBalancer(cluster);
    await runSlowStatement(primary);
    const adminLink = await createLink(cluster, balancer, "administer");
    const adminTab = await browser.openTab();
    const fixture = { cluster, browser, balancer, adminLink, adminTab };

    await testSignIn(t, fixture);
    await testOtherVisitor(t, fixture);
    await testFailover(t, fixture);
    await testSignOut(t, fixture);

    // The shutdown waits for open requests, so the tab must stop making them.
    await adminTab.goTo("about:blank");
    await balancer.shutdown();
  });
});

/** Forwards /db/* to the nodes in turn, and skips those that are down. */
function startLoadBalancer({ nodes }: PgCluster): LoadBalancer {
  const accessLog: string[] = [];
  let turn = 0;
  const nextNode = (): PgNode => present(nodes[turn++ % nodes.length], "a node");

  const server = Deno.serve({ hostname: "127.0.0.1", port: freePort(), onListen: () => {} }, async (request) => {
    accessLog.push(`${request.url} ${request.headers.get("referer")}`);
    const { pathname, search } = new URL(request.url);
    if (!pathname.startsWith("/db/")) return new Response(null, { status: 404 });

    const path = pathname.slice("/db".length) + search;
    const forwarded = { method: request.method, headers: request.headers, body: await request.text() || null };
    for (let attempt = 0; attempt < nodes.length; attempt++) {
      const response = await nextNode().agent.client.fetchUnauthenticated(path, forwarded).catch(() => null);
      if (response) return response;
    }
    return new Response(null, { status: 502 });
  });
  return { url: `http://127.0.0.1:${server.addr.port}/db/`, accessLog, shutdown: () => server.shutdown() };
}

async function createLink(cluster: PgCluster, { url }: LoadBalancer, permission: string): Promise<string> {
  const printed = await runCtl(cluster, `ui --name ann --permission ${permission} --url ${url}`);
  return printed.trim();
}

/** Runs `pg_sleep()` for long enough to be listed among the slowest statements in the activity view. */
async function runSlowStatement(primary: PgNode): Promise<void> {
  await primary.query("create extension if not exists pg_stat_statements");
  await primary.query("select pg_sleep(0.3)");
}

/** Asks a node for a link for the user bob, and waits until that request is in the node's audit log. */
async function leaveAuditEntry({ agent }: PgNode): Promise<void> {
  const body = JSON.stringify({ name: "bob", permission: "read" });
  const response = await agent.client.fetch("/v1/ui/links", { method: "POST", body });
  await response.body?.cancel();
  await until(async () => {
    const auditLog = await Deno.readTextFile(`${agent.directory}/${AUDIT_FILE}`);
    return auditLog.includes("bob") || null;
  }, { what: "the request is in the audit log" });
}

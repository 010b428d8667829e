// Drives the web UI of a three-node cluster in Chromium. The steps share one cluster and one tab, and run in order.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present, quoteIdentifier, quoteLiteral, sendSignal } from "../../../base/mod.ts";
import { accessibilityFaults, type Browser, type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import {
  closeDialog,
  confirmPlan,
  LAPTOP,
  openWebUi,
  PHONE,
  planAction,
  scriptErrors,
  showView,
} from "../../kits/browser/page_kit.ts";
import { findUnknownUsage } from "../../kits/cli/usage_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { createTestRepository, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import {
  connectPostgres,
  LEDGER_TABLE,
  type PgCluster,
  TEST_PASSWORD,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

const maintenanceEndedMessage = (node: string): string => `${node} is back in service.`;
const maintenanceStartedMessage = (node: string): string => `${node} is in maintenance.`;
const PAUSE_BUTTON = "Pause…";
const RELOAD_BUTTON = "Reload";
const reloadedMessage = (node: string): string => `Reloaded: ${node}.`;
const restartedMessage = (node: string): string => `${node} was restarted.`;
const sessionDatabaseMessage = (database: string): string => `in database ${database}. Session`;
const sessionOwnerMessage = (owner: string): string => `The session belongs to ${owner}`;
const SET_PARAMETER_BUTTON = "Set a parameter";
const switchoverDoneMessage = (nodeId: number): string => `node${nodeId} is the primary.`;
const TOKEN_REFUSED = "The token was rejected";

const XSS_PAYLOAD = "<script>hit()</script><img src=//a.invalid onerror=hit()>";
const VIEWS = ["", "activity", "history", "settings", "backups", "upgrade", "node/1", "node/1/postgresql", "change/2"];
const LONG_WAIT_MS = 600_000;
const QUERY_CANCELED = "57014";

interface Fixture {
  readonly cluster: PgCluster;
  readonly browser: Browser;
  readonly tab: BrowserTab;
}

/** Opens an action's dialog and returns its dry run. Also checks that the command it offers is valid for ctl. */
async function openPlan(tab: BrowserTab, label: string, fields = {}): Promise<string> {
  const text = await planAction(tab, label, fields);
  const line = await tab.textOf("dialog .command code");
  const [program, ...args] = line.replaceAll(/'[^']*'/g, "TEXT").split(" ");
  assertEquals([program, findUnknownUsage(args)], ["pgraft", null], line);
  return text;
}

async function signsIn({ cluster, browser }: Fixture): Promise<void> {
  const { client } = cluster.node(2).agent;
  const tab = await browser.openTab();
  await tab.goTo(`${client.url}/`);

  await tab.type("[name=token]", "no-such-token");
  await tab.press("Enter");
  await tab.untilText("[role=alert]", TOKEN_REFUSED);
  assertEquals(await accessibilityFaults(tab), []);
  assertEquals(await tab.textOf(".node"), "");

  const token = (await runCtl(cluster, "token create wall --permission read")).trim();
  // Node 2 applies a change a moment after the node that ctl has called.
  const untilStatus = (wanted: number): Promise<true> =>
    until(async () => {
      const headers = { authorization: `Bearer ${token}` };
      const { status } = await client.fetchUnauthenticated("/v1/status", { method: "HEAD", headers });
      return status === wanted || null;
    }, { what: `node 2 answers the token with ${wanted}` });
  await untilStatus(200);

  await tab.type("[name=token]", token);
  await tab.press("Enter");
  await tab.untilText(".node", WEB_UI.primaryRole);
  assertEquals(await tab.textOf("main button:enabled:not(.plain)"), "");
  await showView(tab, "node/1");
  assertStringIncludes(await tab.textOf("main"), "Viewing logs requires the administer permission");

  await runCtl(cluster, "token revoke wall");
  await untilStatus(401);
  await tab.tools.send("Page.reload");
  await tab.untilText("[role=alert]", TOKEN_REFUSED);
  assertEquals(await tab.run("sessionStorage.getItem('token')"), null);
  assertEquals(scriptErrors(tab), []);
}

async function switchesOver({ cluster, tab }: Fixture): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  using _session = await connectPostgres({ address: present(cluster.routers()[0], "a router"), user: "postgres" });
  await tab.untilText(".router", "1 client");

  const text = await openPlan(tab, WEB_UI.switchoverButton);
  assertMatch(
    text,
    /takes over from node\d[^]*(1 would move and 0|0 would move and 1) would be terminated[^]*pgraft ctl switchover/,
  );
  assertEquals(await accessibilityFaults(tab), []);
  assertEquals((await cluster.untilWritable()).epoch, epoch, "a dry run changes nothing");

  const outcome = await confirmPlan(tab);
  const next = (await cluster.settled()).primary;
  assertEquals([outcome, next === primary], [switchoverDoneMessage(next.id), false]);
  await tab.untilText(".node.primary", `node${next.id}`);

  // The replay shows the cluster as it was at each step of the switchover.
  await tab.click(".change a", WEB_UI.replayLink);
  await tab.untilText(".steps", WEB_UI.failoverSteps);
  await tab.click(".steps button", "Before");
  await tab.untilText(".node.primary", `node${primary.id}`);
  await tab.click(".steps button", WEB_UI.openStep);
  await tab.untilText(".node.primary", `node${next.id}`);
}

async function worksByKeyboard({ cluster, tab }: Fixture): Promise<void> {
  const focused = (): Promise<string> => tab.run("document.activeElement.textContent");
  const tabTo = (label: string): Promise<true> =>
    until(async () => {
      await tab.press("Tab");
      return await focused() === label || null;
    }, { what: `Tab leads to ${label}` });

  // Closing the dialog returns the focus to the button that opened it.
  await tabTo(PAUSE_BUTTON);
  await tab.press("Enter");
  await tab.untilText("dialog", "is not replaced until you resume");
  await closeDialog(tab);
  assertEquals(await focused(), PAUSE_BUTTON, "the focus has returned");

  await tab.press("Enter");
  await tabTo("Pause");
  await tab.press("Enter");
  await tab.untilText(".summary", "Writable, but failover is paused.");
  await closeDialog(tab);

  await openPlan(tab, "Resume");

  await confirmPlan(tab);
  await until(async () => !(await cluster.view()).paused || null, { what: "failover is resumed" });
}

async function changesSettings({ cluster, tab }: Fixture): Promise<void> {
  await showView(tab, "settings");
  await tab.click("main button", SET_PARAMETER_BUTTON);
  await tab.type("dialog [name=name]", "work_mem");
  await tab.type("dialog [name=value]", "much");
  await tab.press("Enter");
  await tab.untilText("dialog", /Preflight check failed. PostgreSQL rejected the configuration/);
  assertEquals(await tab.textOf("dialog .primary:enabled"), "");
  await closeDialog(tab);

  const fields = { name: "shared_buffers", value: "48MB", comment: XSS_PAYLOAD };
  assertMatch(await openPlan(tab, SET_PARAMETER_BUTTON, fields), /shared_buffers = 48MB[^]*after a restart/);
  assertEquals((await runCtl(cluster, "config show")).includes("48MB"), false);
  await confirmPlan(tab);
  await showView(tab, "");
  await tab.untilText("[data-code=restart]", "shared_buffers");

  await showView(tab, "history");
  await tab.untilText("main", /shared_buffers = 48MB[^]*Audit log[^]*token_file[^]*POST \/v1\/config/);
  assertStringIncludes(await tab.textOf("main"), XSS_PAYLOAD);
  assertEquals((await tab.textOf("main")).includes("dry_run"), false);

  assertStringIncludes(await openPlan(tab, "Roll back to"), "shared_buffers");
  await confirmPlan(tab);
  assertEquals((await runCtl(cluster, "config show")).includes("48MB"), false);
}

async function actsOnNode({ cluster, tab }: Fixture): Promise<void> {
  await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  const name = `node${standby.id}`;
  await tab.click(".node", name);
  await tab.untilText("main", /Standby, streaming[^]*free[^]*Replication slots/);

  const pid = standby.postmaster();
  for (
    const [label, outcome] of [
      ["Maintenance", maintenanceStartedMessage(name)],
      ["End maintenance", maintenanceEndedMessage(name)],
      [RELOAD_BUTTON, reloadedMessage(name)],
      ["Restart", restartedMessage(name)],
    ] as const
  ) {
    await openPlan(tab, label);
    assertEquals(await confirmPlan(tab), outcome);
  }
  await cluster.settled();
  assert(standby.postmaster() !== pid);

  await showView(tab, "");
  assertStringIncludes(await openPlan(tab, "Add a node"), "With 4 voting nodes, the quorum tolerates 1 failure");
  await closeDialog(tab);
}

async function backsUp({ cluster, tab }: Fixture): Promise<void> {
  await untilRestorable(cluster);
  await tab.untilText(".summary", /Restorable to \d+ s ago/);

  await showView(tab, "backups");
  await openPlan(tab, "Back up", { name: "by-button" });
  await confirmPlan(tab);
  await tab.untilText("table", "by-button");

  assertMatch(
    await openPlan(tab, "Restore"),
    /restores backup \S+, and replays[^]*pgraft ctl backup restore --time \d{4}-/,
  );
  await closeDialog(tab);
}

async function showsBlockers({ cluster, tab }: Fixture): Promise<void> {
  const { primary } = await cluster.settled();

  // Put the payload into every string that the web UI displays: role, database, parameter, log and statement.
  const [name, text] = [quoteIdentifier(XSS_PAYLOAD), quoteLiteral(XSS_PAYLOAD)];
  await primary.query(`create role ${name} login superuser password '${TEST_PASSWORD}'`);
  await primary.query(`create database ${name}`);
  await runCtl(cluster, `config set 'app.note=${XSS_PAYLOAD}' --comment '${XSS_PAYLOAD}'`);
  const login = { address: { host: "127.0.0.1", port: primary.port }, user: XSS_PAYLOAD, database: XSS_PAYLOAD };
  using holder = await connectPostgres(login);
  using waiter = await connectPostgres(login);
  await holder.query(`set application_name = ${text}; create table orders ()`);
  await holder.query(`select ${text}::int`).catch(() => {});
  await holder.query(`begin; lock orders; select ${text}`);
  const waiting = waiter.query("table orders", LONG_WAIT_MS).then(() => "done", (error) => error.code);

  await tab.untilText("[data-code=locks]", sessionDatabaseMessage(XSS_PAYLOAD));
  for (const route of ["settings", "history", `node/${primary.id}/postgresql`, "activity"]) {
    await showView(tab, route);
    await tab.untilText("main", XSS_PAYLOAD);
  }
  const row = await tab.untilText(".session[aria-level='1']", "blocking others");
  assertEquals(row.split(XSS_PAYLOAD).length - 1, 4, "user, database, application and statement");
  await tab.untilText(".session[aria-level='2']", /blocked by \d+[^]*table orders/);
  await assertAllViewsAccessible(tab);

  // In the tree of sessions, level 1 is the lock holder and level 2 is the session that it blocks.
  await showView(tab, "activity");
  await tab.click(".session[aria-level='2'] button", "Cancel");
  await confirmPlan(tab);
  assertEquals(await waiting, QUERY_CANCELED);

  await tab.click(".session[aria-level='1'] button", "Terminate");
  await tab.untilText("dialog", sessionOwnerMessage(XSS_PAYLOAD));
  await confirmPlan(tab);
  await waiter.query("table orders");

  // Only the web UI's own script and image exist, so the payload has created no element.
  assertEquals(await tab.run("[document.scripts.length, document.images.length]"), [1, 1]);
}

async function assertAllViewsAccessible(tab: BrowserTab): Promise<void> {
  for (const screen of [PHONE, LAPTOP]) {
    await tab.setScreen(screen);
    for (const route of VIEWS) {
      await showView(tab, route);
      const where = `#/${route} at ${screen.width} px`;
      assertEquals(await accessibilityFaults(tab), [], where);
      assert(await tab.run("document.documentElement.scrollWidth <= innerWidth"), where);
    }
  }
}

async function hidesCancelForWaitingCommit({ cluster, tab }: Fixture): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  const receivers = await Promise.all(
    standbys.map(async (standby) => Number((await standby.query("select pid from pg_stat_wal_receiver")).rows[0]?.[0])),
  );
  await showView(tab, "activity");
  await runCtl(cluster, "failover pause");

  // With all WAL receivers stopped, no standby can acknowledge the commit.
  for (const pid of receivers) sendSignal(pid, "SIGSTOP");
  const commit = primary.query(`insert into ${LEDGER_TABLE} values (1, 1)`, LONG_WAIT_MS).catch(() => {});
  try {
    const row = await tab.untilText(".session", "waiting for standbys");
    assertMatch(row, /cannot be canceled[^]*Terminate…/);
    assertEquals(row.includes("Cancel…"), false);
  } finally {
    for (const pid of receivers) sendSignal(pid, "SIGCONT");
    await commit;
    await runCtl(cluster, "failover resume");
  }
}

async function survivesNodeFailures({ cluster, browser }: Fixture): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const tab = await openWebUi(browser, primary);
  await tab.untilText("[data-chart=commit_ms]", /\d m?s\s+(\d\d:\d\d\s+){3}peak/);
  await openPlan(tab, RELOAD_BUTTON);

  // Record the highest number of primaries that the diagram ever shows at once.
  await tab.run(`globalThis.mostPrimaries = 0; new MutationObserver(() => {
    const roles = [...document.querySelectorAll(".role")].filter((one) => one.textContent.startsWith("Primary"));
    mostPrimaries = Math.max(mostPrimaries, roles.length);
  }).observe(document.body, { subtree: true, characterData: true, childList: true })`);

  await primary.kill();
  const next = (await cluster.untilWritable(epoch)).primary;
  await tab.untilText(".node.primary", `node${next.id}`);
  await tab.untilText("[data-code=node_unreachable]", `pgraft on node${primary.id} is unreachable`);
  await tab.untilText("dialog", "The primary has changed");
  assertEquals(await tab.textOf("dialog .primary:enabled"), "");
  await closeDialog(tab);
  await tab.untilText("[data-code=failover]", "No acknowledged commit was lost");
  assertEquals(await tab.run("mostPrimaries"), 1);
  assertEquals(await accessibilityFaults(tab), []);

  // With a second node down, there is no quorum.
  await next.kill();
  await tab.untilText(".summary", /The cluster state is unknown: 1 of 3 nodes[^]*may be out of date/);
  assertEquals(await accessibilityFaults(tab), []);

  await present(cluster.nodes.find((node) => node !== primary && node !== next), "a third node").kill();
  await tab.untilText(".summary", /All nodes are unreachable. This data is out of date[^]*\d+ s ago/);
  assertEquals(await accessibilityFaults(tab), []);

  for (const node of cluster.nodes) node.restart();
  await tab.untilText("h1", /^Writable/);
  assertEquals(scriptErrors(tab), []);
  assertEquals(externalRequests(cluster, tab), []);
}

/** Returns the URLs that the tab has requested from anything but the cluster's nodes. */
function externalRequests({ nodes }: PgCluster, { requests }: BrowserTab): string[] {
  const members = nodes.map(({ agent }) => `${agent.client.url}/`);
  // Chromium draws the icon of a date field from a data: address.
  return requests.filter((url) => !["data:", ...members].some((prefix) => url.startsWith(prefix)));
}

async function rehearsesUpgrade({ tab }: Fixture): Promise<void> {
  await showView(tab, "upgrade");
  assertMatch(await openPlan(tab, "Upgrade…", { to: "/nowhere" }), /copy of the schema[^]*--dry-run/);
  await confirmPlan(tab);
  await tab.untilText(".view", /failed[^]*\d m?s\s+On .*No postgres.*nowhere/);
}

const STEPS: readonly (readonly [string, (fixture: Fixture) => Promise<void>])[] = [
  ["rejects an invalid or revoked token, and disables all actions for a read-only token", signsIn],
  ["performs a switchover after a dry run, and replays its steps", switchesOver],
  ["lets the user pause failover with only the keyboard", worksByKeyboard],
  ["validates a parameter change, lists it in the audit log, and rolls it back", changesSettings],
  ["puts a standby into maintenance, reloads it and restarts it", actsOnNode],
  ["creates a backup, and shows the plan for a restore", backsUp],
  ["shows why the dry run of an upgrade failed", rehearsesUpgrade],
  ["shows blocking sessions with their markup escaped, and passes the accessibility checks", showsBlockers],
  ["does not offer to cancel a commit that waits for synchronous standbys", hidesCancelForWaitingCommit],
];

Deno.test({
  ...needing("the web UI", "chromium"),
  async fn(t): Promise<void> {
    await using target = await createTestRepository();
    await using browser = await startBrowser();
    await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...target.flags } }, async (cluster) => {
      const tab = await openWebUi(browser, cluster.node(1));
      const fixture = { cluster, browser, tab };

      await t.step("loads without console errors, and removes the token from the URL", async () => {
        assertEquals([await tab.run("location.hash"), tab.complaints], ["", []]);
      });

      for (const [name, run] of STEPS) {
        await showView(tab, "");
        assert(await t.step(name, () => run(fixture)), "The later steps were not tried");
      }

      await t.step("raises no script error, and sends requests only to the cluster's nodes", () => {
        assertEquals([scriptErrors(tab), externalRequests(cluster, tab)], [[], []]);
      });

      await tab.goTo("about:blank");
      await t.step(
        "reconnects when its node is killed, and marks the view as stale without a quorum",
        () => survivesNodeFailures(fixture),
      );
    });
  },
});

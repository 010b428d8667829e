/**
 * Drives the web UI of a three-node cluster in Chromium. Each action's button opens a dialog with a "plan", which is
 * the result of a dry run, and the action runs only when that plan is confirmed. `tab.untilText()` fails unless an
 * element comes to have the text, `tab.textOf()` is empty without such an element, and `WEB_UI` holds labels.
 *
 * The steps share the cluster, and run in order. They are grouped by subject. Each group begins on the overview of a
 * tab that is signed in as an administrator, and leaves the cluster working.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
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
  type PgNode,
  TEST_PASSWORD,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

const PAUSE_BUTTON = "Pause…";
const RELOAD_BUTTON = "Reload";
const SET_PARAMETER_BUTTON = "Set a parameter";
const TOKEN_REJECTED = "The token was rejected";

const ENABLED_CONFIRM_BUTTON = "dialog .primary:enabled";
/** The activity view shows sessions as a tree, in which each is below the one that blocks it. */
const BLOCKING_SESSION = ".session[aria-level='1']";
const BLOCKED_SESSION = ".session[aria-level='2']";

const OVERVIEW = "";
const ALL_VIEWS = [
  OVERVIEW,
  "activity",
  "history",
  "settings",
  "backups",
  "upgrade",
  "node/1",
  "node/1/postgresql",
  // The replay of the second change of primary. The first is the cluster's bootstrap.
  "change/2",
];

const XSS_PAYLOAD = "<script>hit()</script><img src=//a.invalid onerror=hit()>";
/** The timeout of a statement that is meant to stay blocked. */
const LONG_WAIT_MS = 600_000;
/** PostgreSQL's SQLSTATE. */
const QUERY_CANCELED = "57014";

interface Fixture {
  readonly cluster: PgCluster;
  readonly browser: Browser;
  readonly tab: BrowserTab;
}

/** Uses a tab of its own, which is not signed in. */
async function testTokens(t: Deno.TestContext, { cluster, browser }: Fixture): Promise<void> {
  const node = cluster.node(2);
  const tab = await browser.openTab();
  await tab.goTo(`${node.agent.client.url}/`);

  await step(t, "an invalid token is rejected, and reveals no node", async () => {
    await signIn(tab, "no-such-token");

    await tab.untilText("[role=alert]", TOKEN_REJECTED);
    assertEquals(await tab.textOf(".node"), "");
  });
  await testAccessibility(t, tab, "the sign-in form");

  const readToken = (await runCtl(cluster, "token create wall --permission read")).trim();
  await untilTokenGets(200, node, readToken);

  await step(t, "a read-only token shows the cluster with all actions disabled", async () => {
    await signIn(tab, readToken);

    await tab.untilText(".node", WEB_UI.primaryRole);
    // A plain button, such as Copy, changes nothing in the cluster.
    assertEquals(await tab.textOf("main button:enabled:not(.plain)"), "");
  });

  await step(t, "a read-only token does not show a node's logs", async () => {
    await showView(tab, "node/1");

    assertStringIncludes(await tab.textOf("main"), "Viewing logs requires the administer permission");
  });

  await step(t, "a revoked token is discarded at the next reload", async () => {
    await runCtl(cluster, "token revoke wall");
    await untilTokenGets(401, node, readToken);

    await tab.tools.send("Page.reload");

    await tab.untilText("[role=alert]", TOKEN_REJECTED);
    assertEquals(await tab.run("sessionStorage.getItem('token')"), null);
  });

  await step(t, "no script has failed on a rejected token", () => {
    assertEquals(scriptErrors(tab), []);
  });
}

async function testSwitchover(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  const { primary: oldPrimary, epoch } = await cluster.settled();
  using _session = await connectPostgres({ address: present(cluster.routers()[0], "a router"), user: "postgres" });
  await tab.untilText(".router", "1 client");

  await step(t, "the plan says what happens to the one client session", async () => {
    const plan = await openPlan(tab, WEB_UI.switchoverButton);

    // Whether the session can move to the new primary does not matter here, only that it is counted once.
    assertMatch(
      plan,
      /takes over from node\d[^]*(1 would move and 0|0 would move and 1) would be terminated[^]*pgraft ctl switchover/,
    );
  });
  await testAccessibility(t, tab, "the dialog");

  await step(t, "the plan alone does not change the primary", async () => {
    const writable = await cluster.untilWritable();

    // Each change of primary begins a new epoch.
    assertEquals(writable.epoch, epoch);
  });

  await step(t, "confirming the plan makes another node the primary", async () => {
    const outcome = await confirmPlan(tab);

    const { primary: newPrimary } = await cluster.settled();
    assertNotEquals(newPrimary.id, oldPrimary.id);
    assertEquals(outcome, `node${newPrimary.id} is the primary.`);
    await tab.untilText(".node.primary", `node${newPrimary.id}`);
  });

  await step(t, "the replay shows the primary before and after the switchover", async () => {
    const { primary: newPrimary } = await cluster.settled();
    await tab.click(".change a", WEB_UI.replayLink);
    await tab.untilText(".steps", WEB_UI.failoverSteps);

    await tab.click(".steps button", "Before");
    await tab.untilText(".node.primary", `node${oldPrimary.id}`);

    await tab.click(".steps button", WEB_UI.openStep);
    await tab.untilText(".node.primary", `node${newPrimary.id}`);
  });
}

async function testPausingFailover(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await step(t, "closing a dialog returns the focus to the button that opened it", async () => {
    await pressTabUntilFocused(tab, PAUSE_BUTTON);
    await tab.press("Enter");
    await tab.untilText("dialog", "is not replaced until you resume");

    await closeDialog(tab);

    assertEquals(await focusedText(tab), PAUSE_BUTTON);
  });

  await step(t, "failover can be paused with only the keyboard", async () => {
    await tab.press("Enter");
    // The first Enter has opened the dialog again. This is its confirm button.
    await pressTabUntilFocused(tab, "Pause");
    await tab.press("Enter");

    await tab.untilText(".summary", "Writable, but failover is paused.");
    await closeDialog(tab);
  });

  await step(t, "failover can be resumed", async () => {
    await performAction(tab, "Resume");

    await until(async () => !(await cluster.view()).paused || null, { what: "failover is resumed" });
  });
}

async function testSettings(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await showView(tab, "settings");

  await step(t, "a value that PostgreSQL rejects cannot be confirmed", async () => {
    await tab.click("main button", SET_PARAMETER_BUTTON);
    await tab.type("dialog [name=name]", "work_mem");
    await tab.type("dialog [name=value]", "much");
    await tab.press("Enter");

    await tab.untilText("dialog", /Preflight check failed. PostgreSQL rejected the configuration/);
    assertEquals(await tab.textOf(ENABLED_CONFIRM_BUTTON), "");
    await closeDialog(tab);
  });

  await step(t, "the plan says that a parameter needs a restart", async () => {
    const fields = { name: "shared_buffers", value: "48MB", comment: XSS_PAYLOAD };

    const plan = await openPlan(tab, SET_PARAMETER_BUTTON, fields);

    assertMatch(plan, /shared_buffers = 48MB[^]*after a restart/);
  });

  await step(t, "the plan alone does not change the parameter", async () => {
    assertNotMatch(await runCtl(cluster, "config show"), /48MB/);
  });

  await step(t, "the overview reports the pending restart once the plan is confirmed", async () => {
    await confirmPlan(tab);
    await showView(tab, OVERVIEW);

    // `data-code` is the kind of problem that a card on the overview reports.
    await tab.untilText("[data-code=restart]", "shared_buffers");
  });

  await step(t, "the history lists the change with its comment as text, but not its dry run", async () => {
    await showView(tab, "history");

    // The audit log names the caller, which is the token in the node's token_file, and then the request.
    await tab.untilText("main", /shared_buffers = 48MB[^]*Audit log[^]*token_file[^]*POST \/v1\/config/);
    const history = await tab.textOf("main");
    assertStringIncludes(history, XSS_PAYLOAD);
    assertNotMatch(history, /dry_run/);
  });

  await step(t, "the change can be rolled back from the history", async () => {
    const plan = await openPlan(tab, "Roll back to");
    await confirmPlan(tab);

    assertStringIncludes(plan, "shared_buffers");
    assertNotMatch(await runCtl(cluster, "config show"), /48MB/);
  });
}

async function testNodeActions(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await cluster.settled();
  const standby = present((await cluster.standbys())[0], "a standby");
  const name = `node${standby.id}`;

  await step(t, "clicking a standby shows its details", async () => {
    await tab.click(".node", name);

    await tab.untilText("main", /Standby, streaming[^]*free[^]*Replication slots/);
  });

  await step(t, "the standby can enter and leave maintenance", async () => {
    assertEquals(await performAction(tab, "Maintenance"), `${name} is in maintenance.`);
    assertEquals(await performAction(tab, "End maintenance"), `${name} is back in service.`);
  });

  await step(t, "the standby can be reloaded", async () => {
    assertEquals(await performAction(tab, RELOAD_BUTTON), `Reloaded: ${name}.`);
  });

  await step(t, "the standby can be restarted", async () => {
    const pidBefore = standby.postmaster();

    const outcome = await performAction(tab, "Restart");

    assertEquals(outcome, `${name} was restarted.`);
    await cluster.settled();
    assertNotEquals(standby.postmaster(), pidBefore);
  });

  await step(t, "the plan for a fourth node says how many failures the quorum would tolerate", async () => {
    await showView(tab, OVERVIEW);

    const plan = await openPlan(tab, "Add a node");

    // A majority of four is three.
    assertStringIncludes(plan, "With 4 voting nodes, the quorum tolerates 1 failure");
    await closeDialog(tab);
  });
}

async function testBackups(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await step(t, "the overview shows the latest time that can be restored", async () => {
    await untilRestorable(cluster);

    await tab.untilText(".summary", /Restorable to \d+ s ago/);
  });

  await step(t, "a new backup appears in the list", async () => {
    await showView(tab, "backups");

    await performAction(tab, "Back up", { name: "by-button" });

    await tab.untilText("table", "by-button");
  });

  await step(t, "the plan for a restore names the backup that it would start from", async () => {
    const plan = await openPlan(tab, "Restore");

    assertMatch(plan, /restores backup \S+, and replays[^]*pgraft ctl backup restore --time \d{4}-/);
    await closeDialog(tab);
  });
}

async function testUpgrade(t: Deno.TestContext, { tab }: Fixture): Promise<void> {
  await showView(tab, "upgrade");

  await step(t, "the plan is to try the upgrade on a copy of the schema", async () => {
    const plan = await openPlan(tab, "Upgrade…", { to: "/nowhere" });

    assertMatch(plan, /copy of the schema[^]*--dry-run/);
  });

  await step(t, "the view shows why that trial failed", async () => {
    await confirmPlan(tab);

    // The plan asked for the programs in /nowhere.
    await tab.untilText(".view", /failed[^]*\d m?s\s+On .*No postgres.*nowhere/);
  });
}

/** Creates a role, a database and a parameter that carry the payload, and returns the login of that role. */
async function plantPayload(cluster: PgCluster, primary: PgNode): Promise<Parameters<typeof connectPostgres>[0]> {
  const name = quoteIdentifier(XSS_PAYLOAD);
  await primary.query(`create role ${name} login superuser password '${TEST_PASSWORD}'`);
  await primary.query(`create database ${name}`);
  await runCtl(cluster, `config set 'app.note=${XSS_PAYLOAD}' --comment '${XSS_PAYLOAD}'`);
  return { address: { host: "127.0.0.1", port: primary.port }, user: XSS_PAYLOAD, database: XSS_PAYLOAD };
}

/** One session holds a lock that another waits for, and every text that a user controls is the XSS payload. */
async function testBlockedSessions(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  const { primary } = await cluster.settled();
  const login = await plantPayload(cluster, primary);
  using blocking = await connectPostgres(login);
  using blocked = await connectPostgres(login);
  const payload = quoteLiteral(XSS_PAYLOAD);
  await blocking.query(`set application_name = ${payload}; create table orders ()`);
  // The failing cast puts the payload into PostgreSQL's log.
  await blocking.query(`select ${payload}::int`).catch(() => {});
  await blocking.query(`begin; lock orders; select ${payload}`);
  const blockedOutcome = blocked.query("table orders", LONG_WAIT_MS).then(() => "done", (error) => error.code);

  await step(t, "the overview reports the lock", async () => {
    await tab.untilText("[data-code=locks]", `in database ${XSS_PAYLOAD}. Session`);
  });

  await step(t, "each view shows the payload as text", async () => {
    for (const view of ["settings", "history", `node/${primary.id}/postgresql`, "activity"]) {
      await showView(tab, view);
      await tab.untilText("main", XSS_PAYLOAD);
    }
  });

  await step(t, "the activity view shows who blocks whom", async () => {
    const blockingRow = await tab.untilText(BLOCKING_SESSION, "blocking others");

    const payloadCount = blockingRow.split(XSS_PAYLOAD).length - 1;
    assertEquals(payloadCount, 4, "user, database, application and statement");
    await tab.untilText(BLOCKED_SESSION, /blocked by \d+[^]*table orders/);
  });

  for (const screen of [PHONE, LAPTOP]) {
    await step(t, `every view is accessible without sideways scrolling at ${screen.width} px`, async () => {
      await tab.setScreen(screen);

      for (const view of ALL_VIEWS) {
        await showView(tab, view);
        assertEquals(await accessibilityFaults(tab), [], `#/${view}`);
        assert(await tab.run("document.documentElement.scrollWidth <= innerWidth"), `#/${view}`);
      }
    });
  }

  await step(t, "the blocked statement can be canceled", async () => {
    await showView(tab, "activity");

    await tab.click(`${BLOCKED_SESSION} button`, "Cancel");
    await confirmPlan(tab);

    assertEquals(await blockedOutcome, QUERY_CANCELED);
  });

  await step(t, "terminating the blocking session releases its lock", async () => {
    await tab.click(`${BLOCKING_SESSION} button`, "Terminate");
    await tab.untilText("dialog", `The session belongs to ${XSS_PAYLOAD}`);
    await confirmPlan(tab);

    // This would time out if the lock were still held.
    await blocked.query("table orders");
  });

  await step(t, "the payload has created no element", async () => {
    // The web UI has one script and one image of its own.
    assertEquals(await tab.run("document.scripts.length"), 1);
    assertEquals(await tab.run("document.images.length"), 1);
  });
}

async function testWaitingCommit(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await step(t, "a commit that waits for standbys can be terminated, but not canceled", async () => {
    const { primary } = await cluster.settled();
    const receiverPids = await Promise.all((await cluster.standbys()).map(walReceiverPid));
    await showView(tab, "activity");
    await runCtl(cluster, "failover pause");

    // With all WAL receivers stopped, no standby can acknowledge the commit.
    for (const pid of receiverPids) sendSignal(pid, "SIGSTOP");
    const commit = primary.query(`insert into ${LEDGER_TABLE} values (1, 1)`, LONG_WAIT_MS).catch(() => {});

    try {
      const row = await tab.untilText(".session", "waiting for standbys");
      assertMatch(row, /cannot be canceled[^]*Terminate…/);
      assertNotMatch(row, /Cancel…/);
    } finally {
      for (const pid of receiverPids) sendSignal(pid, "SIGCONT");
      await commit;
      await runCtl(cluster, "failover resume");
    }
  });
}

/** Kills the nodes one by one, beginning with the primary, which serves this group's own tab. */
async function testNodeFailures(t: Deno.TestContext, { cluster, browser }: Fixture): Promise<void> {
  const { primary: oldPrimary, epoch } = await cluster.settled();
  const tab = await openWebUi(browser, oldPrimary);

  await step(t, "a new tab shows the chart of commit times", async () => {
    // The current value, three times of day on the axis, and the peak.
    await tab.untilText("[data-chart=commit_ms]", /\d m?s\s+(\d\d:\d\d\s+){3}peak/);
  });

  // This dialog stays open during the failover.
  await openPlan(tab, RELOAD_BUTTON);
  await countPrimariesFromNowOn(tab);
  await oldPrimary.kill();
  const { primary: newPrimary } = await cluster.untilWritable(epoch);

  await step(t, "the tab reconnects to another node when its own is killed", async () => {
    await tab.untilText(".node.primary", `node${newPrimary.id}`);
    await tab.untilText("[data-code=node_unreachable]", `pgraft on node${oldPrimary.id} is unreachable`);
  });

  await step(t, "a plan from before the failover cannot be confirmed", async () => {
    await tab.untilText("dialog", "The primary has changed");

    assertEquals(await tab.textOf(ENABLED_CONFIRM_BUTTON), "");
    await closeDialog(tab);
  });

  await step(t, "the overview reports the failover", async () => {
    await tab.untilText("[data-code=failover]", "No acknowledged commit was lost");
  });
  await testAccessibility(t, tab, "the report of a failover");

  await step(t, "the diagram has never shown two primaries at once", async () => {
    assertEquals(await tab.run("mostPrimaries"), 1);
  });

  await step(t, "the view is marked as stale without a quorum", async () => {
    await newPrimary.kill();

    await tab.untilText(".summary", /The cluster state is unknown: 1 of 3 nodes[^]*may be out of date/);
  });
  await testAccessibility(t, tab, "the view without a quorum");

  await step(t, "the view shows its age when no node responds", async () => {
    const lastNode = present(cluster.nodes.find((node) => node !== oldPrimary && node !== newPrimary), "a third node");

    await lastNode.kill();

    await tab.untilText(".summary", /All nodes are unreachable. This data is out of date[^]*\d+ s ago/);
  });
  await testAccessibility(t, tab, "the view without any node");

  await step(t, "the view recovers when the nodes are back", async () => {
    for (const node of cluster.nodes) node.restart();

    await tab.untilText("h1", /^Writable/);
  });

  await testTabHistory(t, cluster, tab);
}

/** Checks all that a tab has done since it was opened. */
async function testTabHistory(t: Deno.TestContext, cluster: PgCluster, tab: BrowserTab): Promise<void> {
  await t.step("no script has failed", () => {
    assertEquals(scriptErrors(tab), []);
  });

  await t.step("requests have gone only to the cluster's nodes", () => {
    assertEquals(externalRequests(cluster, tab), []);
  });
}

const GROUPS = {
  "tokens": testTokens,
  "a switchover": testSwitchover,
  "pausing failover": testPausingFailover,
  "settings": testSettings,
  "actions on nodes": testNodeActions,
  "backups": testBackups,
  "an upgrade": testUpgrade,
  "blocked sessions": testBlockedSessions,
  "synchronous commits": testWaitingCommit,
};

Deno.test(needing("the web UI", "chromium"), async (t) => {
  await using repository = await createTestRepository();
  await using browser = await startBrowser();
  await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags } }, async (cluster) => {
    // This opens the URL `/#token=…`.
    const tab = await openWebUi(browser, cluster.node(1));
    const fixture = { cluster, browser, tab };

    await t.step("removes the token from the URL", async () => {
      assertEquals(await tab.run("location.hash"), "");
    });

    await t.step("loads without console errors", () => {
      assertEquals(tab.complaints, []);
    });

    for (const [subject, testGroup] of Object.entries(GROUPS)) {
      await showView(tab, OVERVIEW);
      assert(await t.step(subject, (t) => testGroup(t, fixture)), "The later steps were not tried");
    }
    await testTabHistory(t, cluster, tab);

    await tab.goTo("about:blank");
    await t.step("node failures", (t) => testNodeFailures(t, fixture));
  });
});

/** Runs a step, and aborts the test if it fails, because each step builds on the one before. */
async function step(t: Deno.TestContext, name: string, run: () => void | Promise<void>): Promise<void> {
  assert(await t.step(name, run), "The later steps were not tried");
}

/** Adds a step that checks what the tab shows at this moment. */
async function testAccessibility(t: Deno.TestContext, tab: BrowserTab, what: string): Promise<void> {
  await step(t, `${what} passes the accessibility checks`, async () => {
    assertEquals(await accessibilityFaults(tab), []);
  });
}

/** Opens an action's dialog and returns its text. Fails unless the equivalent command that it shows is valid. */
async function openPlan(tab: BrowserTab, button: string, fields = {}): Promise<string> {
  const plan = await planAction(tab, button, fields);

  const command = await tab.textOf("dialog .command code");
  // A quoted argument may contain spaces.
  const [program, ...args] = command.replaceAll(/'[^']*'/g, "TEXT").split(" ");
  assertEquals(program, "pgraft", command);
  assertEquals(findUnknownUsage(args), null, command);
  return plan;
}

/** Plans and confirms an action, and returns the message that reports its outcome. */
async function performAction(tab: BrowserTab, button: string, fields = {}): Promise<string> {
  await openPlan(tab, button, fields);
  return await confirmPlan(tab);
}

async function signIn(tab: BrowserTab, token: string): Promise<void> {
  await tab.type("[name=token]", token);
  await tab.press("Enter");
}

/** A node learns of a new or revoked token a moment after the node that ctl has called. */
async function untilTokenGets(expectedStatus: number, { agent }: PgNode, token: string): Promise<void> {
  const headers = { authorization: `Bearer ${token}` };
  await until(async () => {
    const { status } = await agent.client.fetchUnauthenticated("/v1/status", { method: "HEAD", headers });
    return status === expectedStatus || null;
  }, { what: `the node answers the token with ${expectedStatus}` });
}

function focusedText(tab: BrowserTab): Promise<string> {
  return tab.run("document.activeElement.textContent");
}

async function pressTabUntilFocused(tab: BrowserTab, label: string): Promise<void> {
  await until(async () => {
    await tab.press("Tab");
    return await focusedText(tab) === label || null;
  }, { what: `Tab leads to ${label}` });
}

/** Returns the URLs that the tab has requested from anything but the cluster's nodes. */
function externalRequests({ nodes }: PgCluster, { requests }: BrowserTab): string[] {
  // Chromium draws the icon of a date field from a data: address.
  const ownPrefixes = ["data:", ...nodes.map(({ agent }) => `${agent.client.url}/`)];
  return requests.filter((url) => !ownPrefixes.some((prefix) => url.startsWith(prefix)));
}

async function walReceiverPid(standby: PgNode): Promise<number> {
  const { rows } = await standby.query("select pid from pg_stat_wal_receiver");
  return Number(rows[0]?.[0]);
}

/** Keeps the highest number of primaries that the diagram shows at once in the page's variable `mostPrimaries`. */
async function countPrimariesFromNowOn(tab: BrowserTab): Promise<void> {
  await tab.run(`globalThis.mostPrimaries = 0; new MutationObserver(() => {
    const roles = [...document.querySelectorAll(".role")].filter((one) => one.textContent.startsWith("Primary"));
    mostPrimaries = Math.max(mostPrimaries, roles.length);
  }).observe(document.body, { subtree: true, characterData: true, childList: true })`);
}

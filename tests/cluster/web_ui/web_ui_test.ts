/**
 * Injects faults into a three-node cluster, and checks that the web UI reports each without scrolling: in its headline,
 * and on a card that gives the remedy. It also checks the accessibility of every state, and saves a screenshot of it in
 * `dist/page`. Such a card has the class `finding`. The test needs root, for a disk that can be filled.
 *
 * The steps share the cluster and one tab, and run in order. Each fault is repaired before the next is injected.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { accessibilityFaults, type BrowserTab, startBrowser } from "../../kits/browser/browser.ts";
import {
  closeDialog,
  LAPTOP,
  openWebUi,
  PHONE,
  planAction,
  scriptErrors,
  showView,
} from "../../kits/browser/page_kit.ts";
import { type Authority, type CertificateFiles, makeAuthority, replaceFiles } from "../../kits/certificates/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { createTestRepository, type TestRepository, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { hasProgram, runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

const HEALTHY_HEADLINE = /^Writable\. Survives the loss of one node\. Restorable to \d+ s ago\.$/;

const SCREENSHOT_DIR = join(REPOSITORY_ROOT, "dist", "page");
const DAY_MS = 86_400_000;
/** The timeout of what is meant to stay blocked, or takes long. */
const LONG_WAIT_MS = 600_000;
/** This many samples fill four fifths of a chart's shortest time axis. */
const SAMPLES_TO_FILL_CHARTS = 48;
/** A 4K display, as on the wall of an operations room. */
const WALL_DISPLAY = { width: 3840, height: 2160, scheme: "dark" } as const;
/** The route of the web UI's first view. */
const OVERVIEW = "";

interface Fixture {
  readonly cluster: PgCluster;
  readonly tab: BrowserTab;
  readonly repository: TestRepository;
  readonly authority: Authority;
  readonly node3Certificate: CertificateFiles;
}

interface Fault {
  readonly name: string;
  /** Causes the fault, and defers its repair to `cleanup`. */
  readonly inject: (fixture: Fixture, cleanup: AsyncDisposableStack) => Promise<void>;
  /** Further steps, which run while the fault lasts. */
  readonly whileReported?: (t: Deno.TestContext, fixture: Fixture) => Promise<unknown>;
  readonly headline: RegExp;
  /** The text of the first card: when the fault began, and its remedy. */
  readonly card: RegExp;
}

/** `testFault()` injects each of these into the healthy cluster, and waits for its headline and its card. */
const FAULTS: readonly Fault[] = [{
  name: "a lagging standby",
  async inject({ cluster }, cleanup): Promise<void> {
    const standby = present((await cluster.standbys())[0], "a standby");
    await standby.query("select pg_wal_replay_pause()");
    cleanup.defer(async () => void await standby.query("select pg_wal_replay_resume()"));
  },
  headline: /^Writable, but the standby node\d is lagging\.$/,
  card: /since [^]* s behind[^]*paused replay[^]*pgraft ctl database session list node\d/,
}, {
  name: "a blocked table",
  async inject({ cluster }, cleanup): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("create table orders (id int, paid bool)");
    const holder = await primary.connect();
    await holder.query("set application_name = migration; begin; alter table orders add column note text");
    const blockedQueries = ["select count(*) from orders", "update orders set paid = true where id = 7"].map((sql) =>
      primary.query(sql, LONG_WAIT_MS)
    );
    cleanup.defer(async () => {
      holder[Symbol.dispose]();
      await Promise.all(blockedQueries);
    });
  },
  whileReported: (t, { tab }) =>
    t.step("the activity view with the blocked sessions is accessible", async () => {
      await showView(tab, "activity");
      await screenshotAndAudit(tab, "activity");
      await showView(tab, OVERVIEW);
    }),
  headline: /^Writable, but statements on node\d are blocked by a lock\.$/,
  card: /since [^]*2 sessions are waiting[^]*idle in transaction[^]*pgraft ctl database session terminate node\d \d+/,
}, {
  name: "a slot that retains WAL",
  async inject({ cluster }, cleanup): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("select pg_create_physical_replication_slot('reporting', true)");
    // This writes tens of megabytes of WAL.
    await primary.query("create table filler as select generate_series(1, 500000)", LONG_WAIT_MS);
    cleanup.defer(async () => void await primary.query("select pg_drop_replication_slot('reporting')"));
  },
  headline: /^Writable, but a replication slot on node\d/,
  card: /Slot reporting is inactive and retains \d\d+ MB[^]*pg_drop_replication_slot/,
}, {
  name: "an expiring certificate",
  async inject({ authority, node3Certificate }, cleanup): Promise<void> {
    await replaceFiles(await authority.issue("short", { lifeMs: 3 * DAY_MS }), node3Certificate);
    cleanup.defer(async () => {
      await replaceFiles(await authority.issue("renewed", { lifeMs: 90 * DAY_MS }), node3Certificate);
    });
  },
  // Slightly less than three days remain, which is rounded down.
  headline: /^Writable, but a certificate of node3 expires in 2 days\.$/,
  card: /expires at \d{4}-[^]*cp NEW_CERTIFICATE/,
}, {
  name: "failing WAL archiving",
  async inject({ repository }, cleanup): Promise<void> {
    await repository.setBlocked(true);
    cleanup.defer(() => repository.setBlocked(false));
  },
  headline: /^Writable, but WAL archiving is failing\.$/,
  card: /since [^]*WAL archiving is failing\. .+[^]*pgraft ctl backup list/,
}, {
  name: "a full disk",
  async inject({ cluster }, cleanup): Promise<void> {
    const file = join(cluster.node(3).agent.directory, "filler");
    await new Deno.Command("dd", { args: ["if=/dev/zero", `of=${file}`, "bs=1M"] }).output();
    cleanup.defer(() => Deno.remove(file));
  },
  headline: /^Writable, but a disk on node3 is full\.$/,
  card: /has 0 MB of \d+ MB free\. Enlarge the disk[^]*pgraft ctl node reinit node3 --discard/,
}, {
  name: "a lost quorum",
  async inject({ cluster }, cleanup): Promise<void> {
    for (const node of await cluster.standbys()) {
      await node.kill();
      cleanup.defer(() => node.restart());
    }
  },
  headline:
    /^The cluster state is unknown: 1 of 3 nodes are reachable and a quorum requires 2; node\d, node\d are unreachable\.$/,
  card: /since [^]*Start node\d, node\d[^]*Run on each unreachable node[^]*pgraft serve/,
}];

/** Adds the steps that check how the overview reports an event. */
async function testReport(t: Deno.TestContext, tab: BrowserTab, expected: Omit<Fault, "inject">): Promise<void> {
  await t.step("the first card describes it", async () => {
    await tab.untilText(".finding:first-child", expected.card);
  });

  await t.step("the headline gives the cluster's state", async () => {
    await tab.untilText("h1", expected.headline);
  });

  await t.step("the card is visible without scrolling", async () => {
    const bottom = await tab.run<number>("document.querySelector('.finding').getBoundingClientRect().bottom + scrollY");

    // The tab has a laptop's screen.
    assert(bottom <= LAPTOP.height, `The card ends at ${bottom} px`);
  });

  await t.step("the overview is accessible", async () => {
    await screenshotAndAudit(tab, expected.name.replaceAll(" ", "-"), "screen");
  });
}

async function testFault(t: Deno.TestContext, fixture: Fixture, fault: Fault): Promise<void> {
  await untilHealthy(fixture);
  await using cleanup = new AsyncDisposableStack();

  await fault.inject(fixture, cleanup);

  await testReport(t, fixture.tab, fault);
  await fault.whileReported?.(t, fixture);
}

async function testHealthyCluster(t: Deno.TestContext, { cluster, tab }: Fixture): Promise<void> {
  await untilRestorable(cluster);
  // This gives the history and the settings something to show.
  await runCtl(cluster, "config set work_mem=16MB --comment 'Reports sort on disk'");
  await untilChartsAreFilled(cluster);

  await t.step("the headline reports no fault", async () => {
    await tab.untilText("h1", HEALTHY_HEADLINE);
  });

  await t.step("a chart shows the clients' writes", async () => {
    assertMatch(await tab.textOf("[data-chart=writes_per_second]"), /peak [1-9]/);
  });

  await t.step("the overview is accessible", () => screenshotAndAudit(tab, "healthy", "screen"));

  await t.step("the dialog for a switchover is accessible", async () => {
    await planAction(tab, WEB_UI.switchoverButton);
    await screenshotAndAudit(tab, "switchover", "screen");
    await closeDialog(tab);
  });

  await t.step("the overview is accessible on a wall display", async () => {
    await tab.run("document.activeElement.blur()");
    await tab.setScreen(WALL_DISPLAY);
    await screenshotAndAudit(tab, "wall", "screen");
    await tab.setScreen(LAPTOP);
  });
}

async function testFailover(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, tab } = fixture;
  await untilHealthy(fixture);
  const { primary: oldPrimary, epoch } = await cluster.settled();

  await oldPrimary.kill();
  await cluster.untilWritable(epoch);

  await t.step("the overview shows the clients, the unreachable node and the failover", async () => {
    await tab.untilText(".view", /[1-9] clients?[^]*lag[^]*is unreachable[^]*there was a failover/);
  });

  await t.step("that overview is accessible on a laptop and a phone", async () => {
    await screenshotAndAudit(tab, "failover", "screen");
    await tab.setScreen(PHONE);
    await screenshotAndAudit(tab, "phone");
    await tab.setScreen(LAPTOP);
  });

  // The failover is still reported when the cluster is healthy again.
  oldPrimary.restart();
  await cluster.settled();
  await testReport(t, tab, {
    name: "a completed failover",
    headline: HEALTHY_HEADLINE,
    card: /failover from node\d to node\d\s+At \d\d:[^]*No acknowledged commit was lost[^]*Show details/,
  });

  await t.step("the replay of the failover is accessible in dark mode", async () => {
    await tab.setScreen({ ...LAPTOP, scheme: "dark" });
    await tab.click(".finding a", "Show details");
    await tab.click(".steps button", "Verify");
    await screenshotAndAudit(tab, "replay", "screen");
    await tab.setScreen(LAPTOP);
  });
}

async function runAllSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, tab } = fixture;
  await using _clients = await startClients(cluster);

  await t.step("a healthy cluster", (t) => testHealthyCluster(t, fixture));
  for (const fault of FAULTS) {
    await t.step(fault.name, (t) => testFault(t, fixture, fault));
  }
  await t.step("a failover", (t) => testFailover(t, fixture));

  await t.step("the other views are accessible", async () => {
    const routeByScreenshot = { history: "history", settings: "settings", backups: "backups", node: "node/1" };
    for (const [screenshot, route] of Object.entries(routeByScreenshot)) {
      await showView(tab, route);
      await screenshotAndAudit(tab, screenshot);
    }
  });

  await t.step("no script has failed", () => {
    assertEquals(scriptErrors(tab), []);
  });
}

Deno.test({
  name: "the web UI shows the cluster's state and the remedy for each fault:",
  ignore: !hasProgram("chromium") || Deno.uid() !== 0,
  async fn(t): Promise<void> {
    await Deno.mkdir(SCREENSHOT_DIR, { recursive: true });
    await using repository = await createTestRepository();
    await using browser = await startBrowser();

    // Node 3 gets its own certificate, which one fault replaces.
    const authorityDays = 365;
    const authority = await makeAuthority(repository.root, "authority", authorityDays);
    const commonCertificate = await authority.issue("common", { lifeMs: 90 * DAY_MS });
    const node3Certificate = await authority.issue("node3", { lifeMs: 90 * DAY_MS });

    await withPgCluster({
      flags: repository.flags,
      // The others learn the name when they join.
      flagsOf: (id) => id === 1 ? { "cluster-name": "shop" } : {},
      certificateOf: (id) => ({ ...id === 3 ? node3Certificate : commonCertificate, ca: authority.ca }),
      parameters: { max_wal_size: "128MB" },
      prepare: mountSmallDiskForNode3,
    }, async (cluster) => {
      try {
        const tab = await openWebUi(browser, cluster.node(1));
        await runAllSteps(t, { cluster, tab, repository, authority, node3Certificate });
      } finally {
        await runTool(["umount", "--lazy", cluster.node(3).agent.directory]);
      }
    });
  },
});

/** Saves a screenshot of the visible screen or the whole page, and asserts that it passes the accessibility checks. */
async function screenshotAndAudit(tab: BrowserTab, name: string, part: "screen" | "page" = "page"): Promise<void> {
  await Deno.writeFile(join(SCREENSHOT_DIR, `${name}.png`), await tab.picture(part));
  assertEquals(await accessibilityFaults(tab), [], name);
}

async function untilHealthy({ cluster, tab }: Fixture): Promise<void> {
  await cluster.settled();
  await tab.untilText("h1", HEALTHY_HEADLINE);
}

async function untilChartsAreFilled(cluster: PgCluster): Promise<void> {
  await until(async () => {
    const response = await cluster.node(1).agent.client.fetch("/v1/charts");
    const { samples } = await response.json();
    return samples.length >= SAMPLES_TO_FILL_CHARTS || null;
  }, { what: "the charts are filled", timeoutMs: LONG_WAIT_MS, longestPauseMs: 1000 });
}

/** Connects a reader and three writers to the routers of nodes 1 and 2, so that the diagram and charts show traffic. */
async function startClients(cluster: PgCluster): Promise<AsyncDisposable> {
  await using clients = new AsyncDisposableStack();
  for (const { router } of [cluster.node(1), cluster.node(2)]) {
    clients.use(await connectPostgres({ address: { host: "127.0.0.1", port: router.readOnly }, user: "postgres" }));
    clients.use(startLedger({ hosts: [{ host: "127.0.0.1", port: router.readWrite }], writers: 3, everyMs: 40 }));
  }
  return clients.move();
}

/** Gives node 3 a disk of its own, which a fault can fill. */
async function mountSmallDiskForNode3(root: string): Promise<void> {
  const disk = join(root, "node3", "data");
  await Deno.mkdir(disk, { recursive: true });
  await runTool(["mount", "-t", "tmpfs", "-o", "size=3g,mode=700,uid=postgres", "pgraft", disk]);
}

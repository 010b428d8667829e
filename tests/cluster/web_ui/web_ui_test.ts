/**
 * Injects eight faults into a real cluster, and checks that the web UI reports each with its remedy, without scrolling.
 * It saves a screenshot of every state in `dist/page`. It needs root, for a disk that can be filled.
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
const LONG_WAIT_MS = 600_000;
/** Four fifths of the shortest axis, so that the charts show something. */
const WARM_SAMPLES = 48;

interface Fixture {
  readonly cluster: PgCluster;
  readonly tab: BrowserTab;
  readonly target: TestRepository;
  readonly authority: Authority;
  readonly certificate: CertificateFiles;
}

interface Fault {
  readonly name: string;
  /** Causes the fault, and defers its repair to `cleanup`. */
  readonly inject: (fixture: Fixture, cleanup: AsyncDisposableStack) => Promise<void>;
  readonly headline: RegExp;
  /** The text of the finding's card: when the fault began, and its remedy. */
  readonly card: RegExp;
}

/** Saves a screenshot, and asserts that the view passes the accessibility checks. */
async function screenshotAndAudit(tab: BrowserTab, name: string, part: "screen" | "page" = "page"): Promise<void> {
  await Deno.writeFile(join(SCREENSHOT_DIR, `${name}.png`), await tab.picture(part));
  assertEquals(await accessibilityFaults(tab), [], name);
}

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
  async inject({ cluster, tab }, cleanup): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("create table orders (id int, paid bool)");
    const holder = await primary.connect();
    await holder.query("set application_name = migration; begin; alter table orders add column note text");
    const blockedQueries = ["select count(*) from orders", "update orders set paid = true where id = 7"].map((sql) =>
      primary.query(sql, LONG_WAIT_MS)
    );
    cleanup.defer(async () => {
      await showView(tab, "activity");
      await screenshotAndAudit(tab, "activity");
      await showView(tab, "");
      holder[Symbol.dispose]();
      await Promise.all(blockedQueries);
    });
  },
  headline: /^Writable, but statements on node\d are blocked by a lock\.$/,
  card: /since [^]*2 sessions are waiting[^]*idle in transaction[^]*pgraft ctl database session terminate node\d \d+/,
}, {
  name: "a slot that retains WAL",
  async inject({ cluster }, cleanup): Promise<void> {
    const { primary } = await cluster.settled();
    await primary.query("select pg_create_physical_replication_slot('reporting', true)");
    await primary.query("create table filler as select generate_series(1, 500000)", LONG_WAIT_MS);
    cleanup.defer(async () => void await primary.query("select pg_drop_replication_slot('reporting')"));
  },
  headline: /^Writable, but a replication slot on node\d/,
  card: /Slot reporting is inactive and retains \d\d+ MB[^]*pg_drop_replication_slot/,
}, {
  name: "an expiring certificate",
  async inject({ authority, certificate }, cleanup): Promise<void> {
    const renew = async (name: string, days: number): Promise<void> =>
      await replaceFiles(await authority.issue(name, { lifeMs: days * DAY_MS }), certificate);
    await renew("short", 3);
    cleanup.defer(() => renew("renewed", 90));
  },
  headline: /^Writable, but a certificate of node3 expires in 2 days\.$/,
  card: /expires at \d{4}-[^]*cp NEW_CERTIFICATE/,
}, {
  name: "failing WAL archiving",
  async inject({ target }, cleanup): Promise<void> {
    await target.setBlocked(true);
    cleanup.defer(() => target.setBlocked(false));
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
}, {
  name: "a completed failover",
  async inject({ cluster, tab }): Promise<void> {
    const { primary, epoch } = await cluster.settled();
    await primary.kill();
    await cluster.untilWritable(epoch);

    await tab.untilText(".view", /[1-9] clients?[^]*lag[^]*is unreachable[^]*there was a failover/);
    await screenshotAndAudit(tab, "failover", "screen");
    await tab.setScreen(PHONE);
    await screenshotAndAudit(tab, "phone");
    await tab.setScreen(LAPTOP);

    primary.restart();
    await cluster.settled();
  },
  headline: HEALTHY_HEADLINE,
  card: /failover from node\d to node\d\s+At \d\d:[^]*No acknowledged commit was lost[^]*Show details/,
}];

async function assertFaultIsReported(fixture: Fixture, { name, inject, headline, card }: Fault): Promise<void> {
  const { tab, cluster } = fixture;
  await cluster.settled();
  await tab.untilText("h1", HEALTHY_HEADLINE);

  await using cleanup = new AsyncDisposableStack();
  await inject(fixture, cleanup);

  await tab.untilText(".finding:first-child", card);
  await tab.untilText("h1", headline);
  const bottom = await tab.run<number>("document.querySelector('.finding').getBoundingClientRect().bottom + scrollY");
  assert(bottom <= LAPTOP.height, "the finding is visible without scrolling");
  await screenshotAndAudit(tab, name.replaceAll(" ", "-"), "screen");
}

async function captureHealthyCluster({ cluster, tab }: Fixture): Promise<void> {
  await untilRestorable(cluster);
  await runCtl(cluster, "config set work_mem=16MB --comment 'Reports sort on disk'");
  await until(async () => {
    const response = await cluster.node(1).agent.client.fetch("/v1/charts");
    return (await response.json()).samples.length >= WARM_SAMPLES || null;
  }, { what: "the charts are filled", timeoutMs: LONG_WAIT_MS, longestPauseMs: 1000 });

  await tab.untilText("h1", HEALTHY_HEADLINE);
  assertMatch(await tab.textOf("[data-chart=writes_per_second]"), /peak [1-9]/);
  await screenshotAndAudit(tab, "healthy", "screen");

  await planAction(tab, WEB_UI.switchoverButton);
  await screenshotAndAudit(tab, "switchover", "screen");
  await closeDialog(tab);

  // A 4K display, as on the wall of an operations room.
  await tab.run("document.activeElement.blur()");
  await tab.setScreen({ width: 3840, height: 2160, scheme: "dark" });
  await screenshotAndAudit(tab, "wall", "screen");
  await tab.setScreen(LAPTOP);
}

async function captureOtherViews({ tab }: Fixture): Promise<void> {
  await tab.setScreen({ ...LAPTOP, scheme: "dark" });
  await tab.click(".finding a", "Show details");
  await tab.click(".steps button", "Verify");
  await screenshotAndAudit(tab, "replay", "screen");
  await tab.setScreen(LAPTOP);
  for (const route of ["history", "settings", "backups", "node/1"]) {
    await showView(tab, route);
    await screenshotAndAudit(tab, route.replace("/1", ""));
  }
}

async function runAllSteps(t: Deno.TestContext, fixture: Fixture): Promise<void> {
  const { cluster, tab } = fixture;

  // Clients give the diagram and the charts something to show.
  await using clients = new AsyncDisposableStack();
  for (const { router } of cluster.nodes.slice(0, 2)) {
    clients.use(await connectPostgres({ address: { host: "127.0.0.1", port: router.readOnly }, user: "postgres" }));
    const ledger = startLedger({ hosts: [{ host: "127.0.0.1", port: router.readWrite }], writers: 3, everyMs: 40 });
    clients.use(ledger);
  }

  await t.step("a healthy cluster", () => captureHealthyCluster(fixture));
  for (const fault of FAULTS) {
    await t.step(fault.name, () => assertFaultIsReported(fixture, fault));
  }
  await t.step("the other views", () => captureOtherViews(fixture));
  assertEquals(scriptErrors(tab), []);
}

Deno.test({
  name: "the web UI shows the cluster's state and the remedy for each fault:",
  ignore: !hasProgram("chromium") || Deno.uid() !== 0,
  async fn(t): Promise<void> {
    await Deno.mkdir(SCREENSHOT_DIR, { recursive: true });
    await using target = await createTestRepository();
    await using browser = await startBrowser();

    // Node 3 gets its own certificate, which one fault replaces, and a tmpfs, which another fault fills.
    const authority = await makeAuthority(target.root, "authority", 365);
    const [common, certificate] = [
      await authority.issue("common", { lifeMs: 90 * DAY_MS }),
      await authority.issue("node3", { lifeMs: 90 * DAY_MS }),
    ];

    await withPgCluster({
      flags: target.flags,
      // The others learn the name when they join.
      flagsOf: (id) => id === 1 ? { "cluster-name": "shop" } : {},
      certificateOf: (id) => ({ ...id === 3 ? certificate : common, ca: authority.ca }),
      parameters: { max_wal_size: "128MB" },
      async prepare(root): Promise<void> {
        const disk = join(root, "node3", "data");
        await Deno.mkdir(disk, { recursive: true });
        await runTool(["mount", "-t", "tmpfs", "-o", "size=3g,mode=700,uid=postgres", "pgraft", disk]);
      },
    }, async (cluster) => {
      try {
        const tab = await openWebUi(browser, cluster.node(1));
        await runAllSteps(t, { cluster, tab, target, authority, certificate });
      } finally {
        await runTool(["umount", "--lazy", cluster.node(3).agent.directory]);
      }
    });
  },
});

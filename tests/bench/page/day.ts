import { present } from "../../../base/mod.ts";
import type { OverviewJson } from "../../../server/health/schemas.ts";
import { pageDocument, pageFile } from "../../../server/web_ui/routes.ts";
import { freePort } from "../../kits/base/ports.ts";
import type { Browser, BrowserTab } from "../../kits/browser/browser.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { formatFigure } from "../measure/figures.ts";

const LINE_MS = 2000;
/** A stream ends after a minute, as a node's does. */
const LINES_PER_STREAM = 30;
const LINES_PER_HOUR = 3_600_000 / LINE_MS;
const HOURS = [2, 6, 12, 18, 24];
const HOUR_TIMEOUT_MS = 600_000;

/** Records the overviews that a real node sends while its primary is killed and comes back. */
async function recordFailover(cluster: PgCluster): Promise<OverviewJson[]> {
  const { primary, epoch } = await cluster.settled();
  const { agent }: PgNode = present((await cluster.standbys())[0], "a standby");
  const ending = new AbortController();
  const { body } = await agent.client.fetch("/v1/overview?follow=true", { signal: ending.signal });
  let text = "";
  const reading = body?.pipeThrough(new TextDecoderStream()).pipeTo(
    new WritableStream({ write: (chunk) => void (text += chunk) }),
  ).catch(() => {});
  await primary.kill();
  await cluster.opened(epoch);
  primary.restart();
  await cluster.settled();
  ending.abort();
  await reading;
  return text.split("\n").slice(0, -1).map((line) => JSON.parse(line));
}

/** The recorded failover happens again and again, with times, epochs and samples that go on. */
function lineAt(recorded: readonly OverviewJson[], number: number): string {
  const one = present(recorded[number % recorded.length], "an overview");
  const atMs = present(recorded[0], "an overview").at_ms + number * LINE_MS;
  const value = number % 97;
  const overview: OverviewJson = {
    ...one,
    at_ms: atMs,
    origins: [],
    change: one.change && { ...one.change, epoch: number, lost_at_ms: atMs },
    cluster: {
      ...one.cluster,
      findings: one.cluster.findings.map((finding) => ({ ...finding, text: `${finding.text} ${number}` })),
    },
    sample: { at_ms: atMs - atMs % 5000, writes: value, commit_ms: value, lag_bytes: value, sessions: value },
  };
  return `${JSON.stringify(overview)}\n`;
}

async function memoryOf({ tools }: BrowserTab): Promise<string> {
  // Objects of the DOM and of JavaScript hold each other, and go in separate collections.
  for (let times = 0; times < 3; times++) {
    await tools.send("HeapProfiler.collectGarbage");
  }
  const heap = await tools.send("Runtime.getHeapUsage");
  const dom = await tools.send("Memory.getDOMCounters");
  return `JavaScript ${formatFigure(heap.usedSize / 1e6, 2)} MB, browser objects ${
    formatFigure(heap.embedderHeapUsedSize / 1e6, 2)
  } MB, ${dom.nodes} DOM nodes, ${dom.jsEventListeners} listeners`;
}

/** Sends the real page a day of overviews, as fast as it draws them, and reports its memory every few hours. */
export async function measureDay(browser: Browser, cluster: PgCluster): Promise<string> {
  const recorded = await recordFailover(cluster);
  let [sent, limit] = [0, 0];
  await using server = Deno.serve({ hostname: "127.0.0.1", port: freePort(), onListen: () => {} }, async ({ url }) => {
    const { pathname, search } = new URL(url);
    if (pathname === "/v1/charts") return Response.json({ samples: [] });
    if (pathname === "/v1/overview") {
      await until(() => sent < limit || null, { what: "the next hour begins" });
      return new Response(
        Array.from({ length: search ? LINES_PER_STREAM : 1 }, () => lineAt(recorded, sent++)).join(""),
      );
    }
    const { text, contentType, headers } = pageFile(pathname.replace("/page/", "")) ?? pageDocument([]);
    return new Response(text, { headers: { ...headers, "content-type": contentType } });
  });
  const tab = await browser.openTab();

  await tab.goTo(`http://127.0.0.1:${server.addr.port}/#token=any`);
  const lines = [`a day with a failover every ${recorded.length * LINE_MS / 1000} s:`];
  for (const hour of HOURS) {
    limit = hour * LINES_PER_HOUR;
    await until(() => sent >= limit || null, { what: `hour ${hour} is over`, timeoutMs: HOUR_TIMEOUT_MS });
    lines.push(`  hour ${hour}: ${await memoryOf(tab)}`);
  }
  await tab.goTo("about:blank");
  limit = Infinity;
  return lines.join("\n");
}

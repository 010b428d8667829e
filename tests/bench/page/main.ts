/**
 * Measures the page: its first picture, how soon it shows a failover, what a hundred pages cost, and its memory over
 * a day of events.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { pause, present, systemClock } from "../../../base/mod.ts";
import { type Browser, startBrowser } from "../../kits/browser/browser.ts";
import { openPageOf } from "../../kits/browser/page_kit.ts";
import { type PgCluster, type PgNode, startPgCluster } from "../../kits/postgres/mod.ts";
import { formatFigure, median } from "../measure/figures.ts";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";
import { readUsage, sumCpuSeconds } from "../measure/usage.ts";
import { measureDay } from "./day.ts";

const USAGE = `Usage: deno task bench page [options]

  --parts LIST   some of load, failover, pages, day (all)
  --rounds N     loads, and failovers of each kind (7)
  --seconds N    how long the leader is watched each time (60)
`;
const PAGES = 100;
/** As the page's own script does. */
const SESSIONS_EVERY_MS = 2000;

interface PageBench {
  readonly cluster: PgCluster;
  readonly browser: Browser;
  readonly rounds: number;
  readonly seconds: number;
}

/** JavaScript for the moment, by `clock`, of the first frame in which a condition holds. */
function whenDrawn(condition: string, clock: string): string {
  return `new Promise((resolve) => new MutationObserver((_, observer) => {
    if (!(${condition})) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => resolve(${clock}.now())));
  }).observe(document, { subtree: true, childList: true, characterData: true, attributes: true }))`;
}

function spread(values: readonly number[]): string {
  return `median ${formatFigure(median(values))} ms, worst ${formatFigure(Math.max(...values))} ms`;
}

async function measureLoad({ cluster, browser, rounds }: PageBench): Promise<string> {
  const tab = await openPageOf(browser, cluster.node(1));
  const source = `globalThis.drawn = ${whenDrawn("document.querySelector('.node')", "performance")}`;
  await tab.tools.send("Page.addScriptToEvaluateOnNewDocument", { source });
  // The browser and the nodes have just started, and keep both processors busy for a while.
  await pause(systemClock(), 10_000);
  const timesMs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    await tab.tools.send("Page.reload", { ignoreCache: true });
    // Asking the page would take the processor from it.
    await pause(systemClock(), 2000);
    timesMs.push(await tab.run("drawn"));
  }
  const bytes = await tab.run<number>(
    "performance.getEntries().filter((one) => !one.name.includes('/v1/')).reduce((sum, one) => sum + (one.transferSize ?? 0), 0)",
  );
  await tab.goTo("about:blank");
  return `first picture, nothing cached: ${spread(timesMs)} (bar 200); ${bytes} bytes with headers (bar 150000)`;
}

async function measureFailover({ cluster, browser, rounds }: PageBench): Promise<string> {
  const lines: string[] = [];
  for (const served of ["a standby", "the primary that is killed"]) {
    const [firstMs, newMs]: [number[], number[]] = [[], []];
    for (let round = 0; round < rounds; round++) {
      const { primary } = await cluster.settled();
      const standby = present((await cluster.standbys())[0], "a standby");
      const tab = await openPageOf(browser, served === "a standby" ? standby : primary);
      await tab.untilText("h1", "Survives the loss of one node");
      await tab.run(`void (globalThis.seen = Promise.all([
        ${whenDrawn("!document.querySelector('.summary.ok')", "Date")},
        ${whenDrawn(`document.querySelector('li:not([data-node="${primary.id}"]) .node.primary')`, "Date")}]))`);
      await pause(systemClock(), 1000);
      const killedMs = Date.now();
      await primary.kill();
      const [first = NaN, drawn = NaN] = await tab.run<number[]>("seen");
      firstMs.push(first - killedMs);
      newMs.push(drawn - killedMs);
      await tab.goTo("about:blank");
      primary.restart();
    }
    lines.push(`failover, served by ${served}: first sign ${spread(firstMs)}; new primary ${spread(newMs)} (bar 1000)`);
  }
  return lines.join("\n");
}

/** Makes the requests of one open page. A hundred browsers would not fit beside the cluster. */
async function actAsPage({ agent: { client } }: PgNode, view: string, signal: AbortSignal): Promise<void> {
  const repeat = async (path: string, everyMs: number): Promise<void> => {
    await pause(systemClock(), Math.random() * everyMs, signal);
    while (!signal.aborted) {
      const response = await client.fetch(path, { signal });
      if (!response.ok) throw new Error(await response.text());
      await response.body?.pipeTo(new WritableStream());
      await pause(systemClock(), everyMs, signal);
    }
  };
  await Promise.all([
    repeat("/v1/overview?follow=true", 0),
    view === "activity" && repeat("/v1/sessions?shared=true", SESSIONS_EVERY_MS),
  ]).catch((error) => {
    if (!signal.aborted) throw error;
  });
}

async function measurePages({ cluster, seconds }: PageBench): Promise<string> {
  await cluster.settled();
  const leader = cluster.node((await cluster.view()).leader_id);
  const used = async (): Promise<number> => sumCpuSeconds(await readUsage([leader.agent.process().pid]));
  const percent = async (count: number, view: string): Promise<number> => {
    const ending = new AbortController();
    const pages = Promise.all(Array.from({ length: count }, () => actAsPage(leader, view, ending.signal)));
    await pause(systemClock(), 5000);
    const before = await used();
    await pause(systemClock(), seconds * 1000);
    const after = await used();
    ending.abort();
    await pages;
    return 100 * (after - before) / seconds;
  };
  // A node that has just started still compiles its code.
  await percent(PAGES, "activity");
  const idle = await percent(0, "");
  const lines = [`the leader without pages: ${formatFigure(idle, 2)} % of a core`];
  for (const view of ["overview", "activity"]) {
    lines.push(`${PAGES} pages on the ${view}: ${formatFigure(await percent(PAGES, view) - idle, 2)} % more (bar 3)`);
  }
  return lines.join("\n");
}

const PARTS: Readonly<Record<string, (bench: PageBench) => Promise<string>>> = {
  load: measureLoad,
  pages: measurePages,
  failover: measureFailover,
  day: ({ cluster, browser }) => measureDay(browser, cluster),
};

if (import.meta.main) {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["parts", "rounds", "seconds"],
    default: { parts: Object.keys(PARTS).join(","), rounds: "7", seconds: "60" },
  });
  const parts = given.parts.split(",").flatMap((name) => PARTS[name] ?? []);
  if (given.help || parts.length === 0) await printToTerminal(USAGE);
  else {
    await runBenchmark(async (interrupted) => {
      await using browser = await startBrowser();
      await using cluster = await startPgCluster();
      const bench = { cluster, browser, rounds: Number(given.rounds), seconds: Number(given.seconds) };
      for (const part of parts) {
        await printToTerminal(`${await Promise.race([part(bench), interrupted])}\n`);
      }
    });
  }
}

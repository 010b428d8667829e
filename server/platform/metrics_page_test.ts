// Rendering /metrics is expensive and the route may be public, so the page is cached and rate-limited.
import { assertEquals, assertThrows } from "@std/assert";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { Problem } from "./http/problem.ts";
import { MetricsPage } from "./metrics_page.ts";

/** How long a rendering is cached, which is also the period of the rate limit. */
const PERIOD_MS = 1000;
/** How often one address may read the page in a period without a token. */
const READS_PER_PERIOD = 50;
const ANONYMOUS = { from: "10.0.0.9", identity: { caller: "nobody", permission: null } } as const;

/** Creates a page whose renderings are "text 1", "text 2" and so on. */
function createPage(clock = manualClock()): MetricsPage {
  let renderCount = 0;
  return new MetricsPage(() => `text ${++renderCount}`, clock.nowMs);
}

/** Makes all the anonymous reads that a period allows, and returns their distinct texts. */
async function readUpToLimit(page: MetricsPage): Promise<string[]> {
  const texts = await Promise.all(Array.from({ length: READS_PER_PERIOD }, () => page.read(ANONYMOUS)));
  return [...new Set(texts)];
}

Deno.test("MetricsPage serves all reads of a period from one rendering", async () => {
  const page = createPage();

  const texts = await readUpToLimit(page);

  assertEquals(texts, ["text 1"]);
});

Deno.test("MetricsPage refuses anonymous reads beyond the limit until the period ends", async () => {
  const clock = manualClock();
  const page = createPage(clock);
  await readUpToLimit(page);

  for (let elapsedMs = 0; elapsedMs < PERIOD_MS; elapsedMs++) {
    const problem = assertThrows(() => page.read(ANONYMOUS), Problem);
    assertEquals(problem.code, "busy");
    assertEquals(problem.status, 429);
    clock.pass(1);
  }
});

Deno.test("MetricsPage limits each address separately", async () => {
  const page = createPage();
  await readUpToLimit(page);

  const text = await page.read({ ...ANONYMOUS, from: "10.0.0.1" });

  assertEquals(text, "text 1");
});

Deno.test("MetricsPage does not limit a caller with a token", async () => {
  const page = createPage();
  await readUpToLimit(page);

  const text = await page.read({ ...ANONYMOUS, identity: { caller: "token a", permission: "read" } });

  assertEquals(text, "text 1");
});

Deno.test("MetricsPage starts afresh in the next period", async () => {
  const clock = manualClock();
  const page = createPage(clock);
  await readUpToLimit(page);
  assertThrows(() => page.read(ANONYMOUS), Problem);

  clock.pass(PERIOD_MS);
  const texts = await readUpToLimit(page);

  assertEquals(texts, ["text 2"]);
  assertThrows(() => page.read(ANONYMOUS), Problem);
});

Deno.test("MetricsPage starts afresh after invalidate()", async () => {
  const page = createPage();
  await readUpToLimit(page);

  page.invalidate();
  const text = await page.read(ANONYMOUS);

  assertEquals(text, "text 2");
});

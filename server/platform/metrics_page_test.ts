import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "./http/problem.ts";
import { MetricsPage } from "./metrics_page.ts";

const UNAUTHENTICATED = { from: "10.0.0.9", identity: { caller: "nobody", permission: null } } as const;

Deno.test("MetricsPage renders at most once a second, and rate-limits each unauthenticated address", async () => {
  let renderCount = 0;
  let nowMs = 0;
  const page = new MetricsPage(() => `text ${++renderCount}`, () => nowMs);
  /** Reads the page 500 times. */
  const countRefusalsOfFlood = async (): Promise<number> => {
    let refused = 0;
    for (let n = 0; n < 500; n++) {
      try {
        assertEquals(await page.read(UNAUTHENTICATED), `text ${renderCount}`);
      } catch (error) {
        if (!(error instanceof Problem)) throw error;
        assertEquals([error.code, error.status], ["busy", 429]);
        refused += 1;
      }
    }
    return refused;
  };

  assertEquals([await countRefusalsOfFlood(), renderCount], [450, 1]);

  // Within the same second, only other addresses and authenticated callers are served.
  nowMs = 999;
  assertThrows(() => page.read(UNAUTHENTICATED), Problem);
  await page.read({ ...UNAUTHENTICATED, from: "10.0.0.1" });
  await page.read({ ...UNAUTHENTICATED, identity: { caller: "token a", permission: "read" } });

  // The next second has a new rendering and a new allowance.
  nowMs = 1000;
  assertEquals([await countRefusalsOfFlood(), renderCount], [450, 2]);

  page.invalidate();
  assertEquals(await page.read(UNAUTHENTICATED), "text 3");
});

import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "./http/problem.ts";
import { MetricsPage } from "./metrics_page.ts";

const UNAUTHENTICATED = { from: "10.0.0.9", identity: { caller: "nobody", permission: null } } as const;

Deno.test("metrics are rendered once a second however many ask, and few clients get them at once", async () => {
  let written = 0;
  let nowMs = 0;
  const page = new MetricsPage(() => `text ${++written}`, () => nowMs);
  const askMany = async (): Promise<number> => {
    let refused = 0;
    for (let n = 0; n < 500; n++) {
      try {
        assertEquals(await page.read(UNAUTHENTICATED), `text ${written}`);
      } catch (error) {
        if (!(error instanceof Problem)) throw error;
        assertEquals([error.code, error.status], ["busy", 429]);
        refused += 1;
      }
    }
    return refused;
  };
  assertEquals([await askMany(), written], [450, 1]);
  nowMs = 999;
  assertThrows(() => page.read(UNAUTHENTICATED), Problem);
  await page.read({ ...UNAUTHENTICATED, from: "10.0.0.1" });
  await page.read({ ...UNAUTHENTICATED, identity: { caller: "token a", permission: "read" } });
  nowMs = 1000;
  assertEquals([await askMany(), written], [450, 2]);
  page.invalidate();
  assertEquals(await page.read(UNAUTHENTICATED), "text 3");
});

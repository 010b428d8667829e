import { assert } from "@std/assert";
import { failoverDeadlines } from "./deadlines.ts";

Deno.test("no step of a takeover gets less time than a slow primary (R39)", () => {
  for (const stallMs of [1000, 5000, 600_000]) {
    const all = failoverDeadlines(1000, stallMs);
    const steps = [all.promotionMs, all.takeoverNoProgressMs, all.slowBarrierMs, all.restartMs, all.walFetchMs];
    assert(Math.min(...steps) >= stallMs);
  }
});

import { assert } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { DEFAULT_LIMITS } from "./limits.ts";
import { retryDelayMs } from "./receiver.ts";

Deno.test("retryDelayMs() backs off to 500 ms, but only to 100 ms for the first 64 refused connections", () => {
  const random = seededRandom(1);
  for (let failures = 1; failures < 2000; failures++) {
    for (const refused of [true, false]) {
      const delayMs = retryDelayMs(failures, refused, DEFAULT_LIMITS, random);
      assert(delayMs >= 5);

      const retriesQuickly = refused && failures <= 64;
      assert(delayMs <= (retriesQuickly ? 100 : 500));
      // After eight failures the delay is at its cap, less a jitter of up to half.
      assert(failures < 8 || delayMs >= (retriesQuickly ? 50 : 250));
    }
  }
});

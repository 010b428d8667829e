import { assert } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { DEFAULT_LIMITS } from "./limits.ts";
import { retryDelayMs } from "./receiver.ts";

Deno.test("retryDelayMs() grows, and more so once a peer has refused for long", () => {
  const random = seededRandom(1);
  for (let failures = 1; failures < 2000; failures++) {
    for (const refused of [true, false]) {
      const delayMs = retryDelayMs(failures, refused, DEFAULT_LIMITS, random);
      assert(delayMs >= 5);
      const isSoon = refused && failures <= 64;
      assert(delayMs <= (isSoon ? 100 : 500));
      assert(failures < 8 || delayMs >= (isSoon ? 50 : 250));
    }
  }
});

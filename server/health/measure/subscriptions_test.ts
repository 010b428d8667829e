import { assertEquals } from "@std/assert";
import { SubscriptionWatch } from "./subscriptions.ts";

/**
 * One sample every 5 s: `.` is receiving, `-` is not, `e` has a new error, and a space is disabled. `F` means
 * failing.
 */
const CASES: readonly (readonly [string, string, string])[] = [
  ["a subscription that receives does not fail, whatever errors it once had", "....", "...."],
  ["a subscription that starts or reconnects does not fail", "--...e...", "........."],
  ["a subscription without a connection fails", "----", "..FF"],
  ["a subscription with one error after the other fails, though it receives", ".eee", "...F"],
  ["a subscription that looks well for a moment still fails, and then is well", "-.-.e....", "..FFFFF.."],
  ["a subscription that was disabled begins anew", "--- -", "..F.."],
];

for (const [name, signs, expected] of CASES) {
  Deno.test(name, () => {
    const watch = new SubscriptionWatch();
    let errors = 7;
    const verdicts = [...signs].map((sign, at) => {
      if (sign === "e") errors += 1;
      const facts = { id: 1, name: "s", database: "d", isReceiving: sign !== "-", errors };
      watch.note(sign === " " ? [] : [facts], at * 5000);
      return watch.failing.length > 0 ? "F" : ".";
    });

    assertEquals(verdicts.join(""), expected);
  });
}

import { assertEquals } from "@std/assert";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import {
  createDelayQueue,
  delay,
  dropDelayed,
  flushDelayed,
} from "./delay_queue.ts";

Deno.test("delay() lets go in order, each when it is due and those before it have gone", () => {
  const clock = manualClock();
  const line = createDelayQueue({ maxBytes: 100, maxCount: 100 }, clock);
  const gone: string[] = [];
  for (const [name, delayMs] of [["a", 50], ["b", 10], ["c", 70]] as const) {
    delay(line, delayMs, 1, () => gone.push(name));
  }
  const seen = [49, 1, 19, 1].map((ms) => {
    clock.pass(ms);
    return gone.join("");
  });
  assertEquals(seen, ["", "ab", "ab", "abc"]);
  assertEquals([line.held.length, line.heldBytes, clock.timers()], [0, 0, 0]);
});

Deno.test("delay() takes again what fits, once something has gone", () => {
  const clock = manualClock();
  const line = createDelayQueue({ maxBytes: 10, maxCount: 3 }, clock);
  const gone: string[] = [];
  const hold = (name: string, weightBytes: number): void =>
    delay(line, 10, weightBytes, () => gone.push(name));
  hold("a", 6);
  hold("too heavy", 5);
  clock.pass(5);
  hold("b", 4);
  clock.pass(5);
  hold("c", 6);
  clock.pass(10);
  for (const name of ["d", "e", "f", "one too many"]) hold(name, 1);
  clock.pass(10);
  hold("g", 10);
  flushDelayed(line);
  assertEquals(gone, ["a", "b", "c", "d", "e", "f", "g"]);
  hold("lost", 10);
  dropDelayed(line);
  hold("h", 10);
  clock.pass(10);
  assertEquals(gone.at(-1), "h");
  assertEquals([gone.length, clock.timers()], [8, 0]);
});

Deno.test("delay() bears that letting go holds up more", () => {
  const clock = manualClock();
  const line = createDelayQueue({ maxBytes: 10, maxCount: 3 }, clock);
  const gone: string[] = [];
  delay(line, 10, 1, () => {
    gone.push("a");
    delay(line, 10, 1, () => gone.push("b"));
  });
  clock.pass(10);
  assertEquals([gone, clock.timers()], [["a"], 1]);
  clock.pass(10);
  assertEquals([gone, clock.timers()], [["a", "b"], 0]);
});

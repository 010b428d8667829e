import { assertEquals } from "@std/assert";
import type { Clock } from "./clock.ts";
import { Deadlines } from "./timers.ts";

const TIMEOUT_MS = 100;

/** Deadlines on a fake clock that allows one timer at a time. */
interface Fixture {
  readonly deadlines: Deadlines;
  readonly expired: string[];
  /** Starts a deadline, and returns the function that marks it as met. */
  begin(name: string): () => void;
  /** Advances the clock. */
  pass(ms: number): void;
  /** When the timer runs out; null when none runs. */
  dueMs(): number | null;
}

function createFixture(): Fixture {
  let nowMs = 0;
  let due: { readonly atMs: number; readonly run: () => void } | null = null;
  const clock: Clock = {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      assertEquals(due, null, "one timer at a time");
      const timer = { atMs: nowMs + delayMs, run };
      due = timer;
      return {
        cancel: () => {
          if (due === timer) due = null;
        },
      };
    },
  };
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expired: string[] = [];
  return {
    deadlines,
    expired,
    begin: (name) => deadlines.begin(() => expired.push(name)).met,
    pass(ms): void {
      const untilMs = nowMs + ms;
      while (due !== null && due.atMs <= untilMs) {
        nowMs = due.atMs;
        const { run } = due;
        due = null;
        run();
      }
      nowMs = untilMs;
    },
    dueMs: () => due?.atMs ?? null,
  };
}

Deno.test("Deadlines expires each deadline once, at its own time", () => {
  const { begin, pass, expired } = createFixture();

  begin("a");
  pass(30);
  begin("b");
  pass(69);
  assertEquals(expired, []);

  pass(1);
  assertEquals(expired, ["a"]);

  pass(30);
  assertEquals(expired, ["a", "b"]);

  pass(1000);
  assertEquals(expired, ["a", "b"]);
});

Deno.test("Deadlines does not expire a deadline that was met", () => {
  const { begin, pass, expired } = createFixture();
  const markMet = begin("a");

  pass(10);
  begin("b");
  markMet();
  pass(1000);

  assertEquals(expired, ["b"]);
});

Deno.test("Deadlines runs one timer, and none while idle", () => {
  const { begin, pass, dueMs } = createFixture();
  assertEquals(dueMs(), null);

  for (let i = 0; i < 10; i++) begin(`${i}`)();
  assertEquals(dueMs(), TIMEOUT_MS);

  pass(TIMEOUT_MS);
  assertEquals(dueMs(), null);

  begin("late");
  assertEquals(dueMs(), 2 * TIMEOUT_MS);
});

Deno.test("Deadlines expires nothing after stop(), and keeps no timer", () => {
  const { begin, pass, dueMs, deadlines, expired } = createFixture();

  begin("a");
  deadlines.stop();
  begin("b");
  assertEquals(dueMs(), null);

  pass(1000);
  assertEquals(expired, []);
});

import { assertEquals } from "@std/assert";
import type { Clock } from "../../base/mod.ts";
import type { HeldCancel } from "./loop/messages.ts";
import { CancelGate } from "./router.ts";

/** Who waits, in turn; null for no answer. */
type Answers = readonly (readonly number[] | null)[];

/** Time goes on only while the gate pauses. `asked` has the times at which the primary was asked. */
function begin(answers: Answers, livesFor = Infinity): { gate: CancelGate; asked: number[] } {
  const asked: number[] = [];
  let nowMs = 1000;
  const clock: Clock = {
    nowMs: () => nowMs,
    after: (ms, run) => {
      nowMs += ms;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };
  const gate = new CancelGate(clock, () => asked.length < livesFor, () => {
    const answer = answers[asked.length] ?? null;
    asked.push(nowMs);
    return answer === null ? Promise.reject(new Error("nobody answers")) : Promise.resolve(new Set(answer));
  });
  return { gate, asked };
}

function cancelOf(pid: number): HeldCancel {
  return { kind: "held_cancel", member: 1, epoch: 7, pid };
}

function verdictOf(answers: Answers, livesFor?: number): Promise<string> {
  return begin(answers, livesFor).gate.decide(cancelOf(5));
}

Deno.test("the cancel gate passes a request whose statement does not wait", async () => {
  assertEquals(await verdictOf([[6]]), "at_once");
});

Deno.test("the cancel gate holds a request until the wait is over", async () => {
  assertEquals(await verdictOf([[5], [5], []]), "after_wait");
});

Deno.test("the cancel gate holds a request while the primary does not answer", async () => {
  assertEquals(await verdictOf([null, null, []]), "after_wait");
});

Deno.test("the cancel gate drops a request when the epoch is over", async () => {
  assertEquals(await verdictOf([[5], [5]], 2), "over");
});

Deno.test("the cancel gate asks once about all requests, and pauses before it asks again", async () => {
  const { gate, asked } = begin([[2], [2], [], []]);
  await Promise.all(Array.from({ length: 1000 }, (_, pid) => gate.decide(cancelOf(pid))));
  await gate.decide(cancelOf(2000));
  assertEquals(asked, [1000, 1020, 1040, 1060]);
});

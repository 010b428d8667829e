import { assertEquals } from "@std/assert";
import {
  type CancelGate,
  createCancelGate,
  type HeldCancel,
} from "./router.ts";

/** Who waits, in turn; null for no answer. */
type Answers = readonly (readonly number[] | null)[];

interface Trial {
  readonly judge: CancelGate;
  readonly verdicts: string[];
  /** When the primary was asked. */
  readonly asked: number[];
}

/** Time goes on only while the judge pauses. */
function begin(answers: Answers, livesFor = Infinity): Trial {
  const verdicts: string[] = [];
  const asked: Trial["asked"] = [];
  let nowMs = 1000;
  const judge = createCancelGate({
    clock: {
      nowMs: () => nowMs,
      after: (ms, run) => {
        nowMs += ms;
        queueMicrotask(run);
        return { cancel: () => {} };
      },
    },
    isLive: () => asked.length < livesFor,
    syncWaiters: () => {
      const answer = answers[asked.length] ?? null;
      asked.push(nowMs);
      return answer === null
        ? Promise.reject(new Error("nobody answers"))
        : Promise.resolve(new Set(answer));
    },
    settle: ({ pid }, verdict) => verdicts.push(`${pid} ${verdict}`),
  });
  return { judge, verdicts, asked };
}

function cancelOf(pid: number): HeldCancel {
  return { loop: 0, id: pid, member: 1, epoch: 7, pid };
}

async function judged(answers: Answers, livesFor?: number): Promise<string[]> {
  const { judge, verdicts } = begin(answers, livesFor);
  judge.add(cancelOf(5));
  await judge.idle();
  return verdicts;
}

Deno.test("a judge lets a request go whose statement does not wait", async () => {
  assertEquals(await judged([[6]]), ["5 at_once"]);
});

Deno.test("a judge holds a request until the wait is over", async () => {
  assertEquals(await judged([[5], [5], []]), ["5 after_wait"]);
});

Deno.test("a judge holds a request while nobody can say", async () => {
  assertEquals(await judged([null, null, []]), ["5 after_wait"]);
});

Deno.test("a judge drops a request when the epoch is over", async () => {
  assertEquals(await judged([[5], [5]], 2), ["5 over"]);
});

Deno.test("a judge asks once about all requests, and pauses before it asks again", async () => {
  const { judge, verdicts, asked } = begin([[2], [2], [], []]);
  const many = Array.from({ length: 1000 }, (_, at) => at);
  for (const pid of many) judge.add(cancelOf(pid));
  await judge.idle();
  judge.add(cancelOf(2000));
  await judge.idle();
  assertEquals(asked, [1000, 1020, 1040, 1060]);
  assertEquals(verdicts.length, 1001);
});

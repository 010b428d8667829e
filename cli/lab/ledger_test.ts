import { assertEquals } from "@std/assert";
import { LedgerWriter, verifyRows, type WriterRecord } from "./ledger.ts";

const LEDGER: WriterRecord = { acknowledged: 7, last: 9, indeterminate: [4, 8] };

Deno.test("verifyRows() counts lost and duplicate rows", async () => {
  for (
    const [held, twice, verdict] of [["7", "0", { lost: 0, twice: 0 }], ["5", "0", { lost: 2, twice: 0 }], ["7", "1", {
      lost: 0,
      twice: 1,
    }]] as const
  ) {
    const asked: (readonly string[])[] = [];
    const found = await verifyRows(
      {
        run: (_text, _timeoutMs, params = []) => {
          asked.push(params);
          return Promise.resolve([{ held, twice }]);
        },
      },
      LEDGER,
      "rows",
    );
    assertEquals(found, verdict);
    assertEquals(asked, [["9", "{4,8}"]]);
  }
});

Deno.test("a writer tries each number once, and takes a new session after a failure", async () => {
  const events: string[] = [];
  const done = Promise.withResolvers<void>();
  const writer: LedgerWriter<Disposable> = new LedgerWriter({
    everyMs: 0,
    retryMs: 0,
    connect: () => {
      events.push("connect");
      return { [Symbol.dispose]: () => void events.push("close") };
    },
    insert: (_session, number) => {
      events.push(`insert ${number}`);
      if (number === 3) done.resolve(writer.stop());
      return number === 2 ? Promise.reject(new Error("lost")) : Promise.resolve();
    },
  });
  await done.promise;

  assertEquals(events, ["connect", "insert 1", "insert 2", "close", "connect", "insert 3", "close"]);
  assertEquals([writer.last, writer.indeterminate, writer.acknowledged], [3, [2], 2]);
});

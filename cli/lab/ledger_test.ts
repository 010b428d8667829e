import { assertEquals } from "@std/assert";
import { LedgerWriter, verifyRows, type WriterRecord } from "./ledger.ts";

/** The writer tried rows 1 to 9. Seven were acknowledged, and the outcome of rows 4 and 8 is unknown. */
const LEDGER: WriterRecord = { acknowledged: 7, last: 9, indeterminate: [4, 8] };

Deno.test("verifyRows() counts lost and duplicate rows", async () => {
  // `held` and `twice` are the counts that the database returns.
  const cases = [
    { held: "7", twice: "0", verdict: { lost: 0, twice: 0 } },
    { held: "5", twice: "0", verdict: { lost: 2, twice: 0 } },
    { held: "7", twice: "1", verdict: { lost: 0, twice: 1 } },
  ];
  for (const { held, twice, verdict } of cases) {
    const queryParams: (readonly string[])[] = [];
    const found = await verifyRows(
      {
        run: (_text, _timeoutMs, params = []) => {
          queryParams.push(params);
          return Promise.resolve([{ held, twice }]);
        },
      },
      LEDGER,
      "rows",
    );
    assertEquals(found, verdict);
    assertEquals(queryParams, [["9", "{4,8}"]]);
  }
});

Deno.test("LedgerWriter tries each row once, and reconnects after a failure", async () => {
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

// To show that a fault loses no commit, a `LedgerWriter` inserts numbered rows and records which were acknowledged. A
// row whose insert failed is "indeterminate": it may or may not exist. `verifyRows()` compares the record with a table.

import { assertEquals } from "@std/assert";
import { LedgerWriter, verifyRows, type WriterRecord } from "./ledger.ts";
import type { LabSession } from "./session.ts";

/** The writer has tried rows 1 to 9. All but rows 4 and 8 were acknowledged, which makes 7. */
const RECORD: WriterRecord = { last: 9, acknowledged: 7, indeterminate: [4, 8] };
const TABLE = "rows";

/** A database that finds `held` of the acknowledged rows, and `twice` duplicates. It records its query's parameters. */
class FakeSession implements Pick<LabSession, "run"> {
  readonly parameters: (readonly string[])[] = [];

  constructor(private readonly counts: { held: number; twice: number }) {}

  run(_sql: string, _timeoutMs: number, parameters: readonly string[] = []): ReturnType<LabSession["run"]> {
    this.parameters.push(parameters);
    return Promise.resolve([{ held: String(this.counts.held), twice: String(this.counts.twice) }]);
  }
}

Deno.test("verifyRows() finds no fault if each acknowledged row exists once", async () => {
  const session = new FakeSession({ held: RECORD.acknowledged, twice: 0 });

  assertEquals(await verifyRows(session, RECORD, TABLE), { lost: 0, twice: 0 });
});

Deno.test("verifyRows() counts the acknowledged rows that are missing as lost", async () => {
  const session = new FakeSession({ held: RECORD.acknowledged - 2, twice: 0 });

  assertEquals(await verifyRows(session, RECORD, TABLE), { lost: 2, twice: 0 });
});

Deno.test("verifyRows() reports duplicate rows", async () => {
  const session = new FakeSession({ held: RECORD.acknowledged, twice: 1 });

  assertEquals(await verifyRows(session, RECORD, TABLE), { lost: 0, twice: 1 });
});

Deno.test("verifyRows() gives its query the last row and the indeterminate ones", async () => {
  const session = new FakeSession({ held: RECORD.acknowledged, twice: 0 });

  await verifyRows(session, RECORD, TABLE);

  assertEquals(session.parameters, [["9", "{4,8}"]]);
});

/** Runs a writer up to `lastRow`, in which the insert of `failingRow` fails. Returns it, and what it has done. */
async function runWriter(
  { lastRow, failingRow }: { lastRow: number; failingRow: number },
): Promise<{ writer: WriterRecord; events: string[] }> {
  const events: string[] = [];
  const stopped = Promise.withResolvers<void>();
  const writer: LedgerWriter<Disposable> = new LedgerWriter({
    everyMs: 0,
    retryMs: 0,
    connect: () => {
      events.push("connect");
      return { [Symbol.dispose]: () => events.push("close") };
    },
    insert: (_session, row) => {
      events.push(`insert ${row}`);
      if (row === lastRow) stopped.resolve(writer.stop());
      return row === failingRow ? Promise.reject(new Error("Connection lost")) : Promise.resolve();
    },
  });
  await stopped.promise;
  return { writer, events };
}

Deno.test("LedgerWriter continues with the next row on a new connection after a failure", async () => {
  const { events } = await runWriter({ lastRow: 3, failingRow: 2 });

  assertEquals(events, ["connect", "insert 1", "insert 2", "close", "connect", "insert 3", "close"]);
});

Deno.test("LedgerWriter records a failed row as indeterminate", async () => {
  const { writer } = await runWriter({ lastRow: 3, failingRow: 2 });

  assertEquals(writer.indeterminate, [2]);
  assertEquals(writer.acknowledged, 2); // Rows 1 and 3.
  assertEquals(writer.last, 3);
});

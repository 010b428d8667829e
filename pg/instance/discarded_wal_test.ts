import { assertEquals } from "@std/assert";
import { createWalCounter } from "./discarded_wal.ts";

function line(
  resource: string,
  bytes: number,
  lsn: string,
  what: string,
): string {
  return `rmgr: ${resource}  len (rec/tot):  ${bytes}/  ${bytes}, tx:  7, lsn: ${lsn}, prev 0/0, ${what}\n`;
}

Deno.test("what is given up is what stands in the log, not what a segment that ended early left empty", () => {
  const count = { bytes: 0, commits: 0 };
  const take = createWalCounter(0x3000110, count);
  const text = [
    line("Transaction", 34, "0/03000110", "desc: COMMIT 2026-12-01"),
    line("XLOG", 24, "0/03000148", "desc: SWITCH"),
    line("XLOG", 114, "0/04000028", "desc: CHECKPOINT_SHUTDOWN"),
  ].join("");
  take(text.slice(0, 50));
  take(text.slice(50));
  assertEquals(count, { bytes: 34 + 24 + 114, commits: 1 });
});

import { assertEquals } from "@std/assert";
import { readSlowest } from "./slowest.ts";

Deno.test("readSlowest() names the slowest files first, and what they waited for, whichever node it was", () => {
  const seconds = new Map([["./a_test.ts", 1], ["./tests/b_test.ts", 25.04]]);
  const report = { passed: 2, failed: [], skipped: [], seconds };
  const waits = [
    ["node 1 is ready", 1500],
    ["a node leads", 1600],
    ["node 22 is ready", 500],
  ].map(([what, waitedMs]) =>
    JSON.stringify({ file: "file:///x/tests/b_test.ts", what, waitedMs })
  );
  assertEquals(readSlowest([{ report, exitCode: 0 }], waits.join("\n")), [
    "  25.0 s  ./tests/b_test.ts",
    "          2.0 s until node N is ready (2 times)",
    "          1.6 s until a node leads (1 times)",
    "   1.0 s  ./a_test.ts",
  ]);
});

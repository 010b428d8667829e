import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { pageOfAgentLog, readServerLogPage } from "./logs.ts";

Deno.test("pageOfAgentLog() continues at a cursor, and reports lost lines", () => {
  const events = [5, 6, 7].map((sequence) => ({
    sequence,
    atMs: 0,
    level: "info",
    source: "node",
    message: String(sequence),
  }));

  // Each row has the limit and cursor of the request, then the expected lines, cursor and `may_lack_lines`. A cursor is
  // the boot ID and a sequence number.
  for (
    const [lines, after, ...expected] of [
      [2, "", "67", "b-7", false],
      [0, "", "", "b-7", false],
      [9, "", "567", "b-7", true],
      [2, "b-4", "56", "b-6", false],
      [9, "b-7", "", "b-7", false],
      [9, "b-3", "567", "b-7", true],
      [9, "a-99", "567", "b-7", true],
    ] as const
  ) {
    const page = pageOfAgentLog(events, "b", { lines, after });

    assertEquals<unknown>([page.lines.map((line) => line.at(-1)).join(""), page.cursor, page.may_lack_lines], expected);
  }
});

Deno.test("readServerLogPage() gives each whole line once, also across a rotation", async () => {
  const directory = await Deno.makeTempDir();
  const path = join(directory, "server.log");
  const append = (text: string): Promise<void> => Deno.writeTextFile(path, text, { append: true });
  let after = "";
  const next = async (lines = 9): Promise<string> => {
    const page = await readServerLogPage(path, { lines, after });
    after = page.cursor;
    return (page.may_lack_lines ? "gap " : "") + page.lines.join();
  };
  try {
    assertEquals(await next(), "");

    await append("a\nä\nhal");
    assertEquals([await next(1), await next(), await next()], ["a", "ä", ""]);

    // The partial line is completed, and the log is rotated by copy and truncate.
    await append("f\n");
    await Deno.copyFile(path, `${path}.1`);
    await Deno.writeTextFile(path, "longer than before\n");

    assertEquals([await next(), await next()], ["half", "longer than before"]);

    after = "";
    assertEquals(await next(2), "half,longer than before");

    // The log is replaced without a rotation.
    await Deno.writeTextFile(path, "other\n");
    assertEquals(await next(), "gap other");

    // A line that is longer than a page arrives in two parts.
    await append(`${"x".repeat(1_500_000)}\n`);
    assertEquals((await next() + await next()).length, 1_500_000);

    after = "";
    assertEquals([await next(), await next()], ["gap ", ""]);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

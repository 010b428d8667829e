// Logs are read in pages. A request continues `after` the cursor of the previous page, or without one asks for the end
// of the log. A page has `may_lack_lines` if lines before it may have been missed.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import type { LogPageJson } from "../schemas.ts";
import { type LogPageRequest, pageOfAgentLog, readServerLogPage } from "./logs.ts";

const NO_CURSOR = "";
/** More lines than any log here has. */
const ALL = 9;
/** A page holds at most 1 MiB. */
const LONGER_THAN_A_PAGE = "x".repeat(1_500_000);

/** pgraft's own log (the agent's), which has dropped the events before 5. Each message is its event's number. */
const EVENTS = [5, 6, 7].map((sequence) => ({
  sequence,
  atMs: 0,
  level: "info",
  source: "node",
  message: String(sequence),
}));
/** The ID of this run of the process. The cursor "b-7" is after event 7 of this run. */
const RUN = "b";

/** Strips the time, level and source from each line. */
function messagesOnly(page: LogPageJson): LogPageJson {
  return { ...page, lines: page.lines.map((line) => line.slice(-1)) };
}

Deno.test("pageOfAgentLog() returns the newest lines without a cursor", () => {
  const page = pageOfAgentLog(EVENTS, RUN, { lines: 2, after: NO_CURSOR });

  assertEquals(messagesOnly(page), { lines: ["6", "7"], cursor: "b-7", may_lack_lines: false });
});

Deno.test("pageOfAgentLog() returns the cursor of the log's end if no lines are asked for", () => {
  const page = pageOfAgentLog(EVENTS, RUN, { lines: 0, after: NO_CURSOR });

  assertEquals(messagesOnly(page), { lines: [], cursor: "b-7", may_lack_lines: false });
});

Deno.test("pageOfAgentLog() continues after a cursor", () => {
  const page = pageOfAgentLog(EVENTS, RUN, { lines: 2, after: "b-4" });

  assertEquals(messagesOnly(page), { lines: ["5", "6"], cursor: "b-6", may_lack_lines: false });
});

Deno.test("pageOfAgentLog() returns nothing after the newest line", () => {
  const page = pageOfAgentLog(EVENTS, RUN, { lines: ALL, after: "b-7" });

  assertEquals(messagesOnly(page), { lines: [], cursor: "b-7", may_lack_lines: false });
});

Deno.test("pageOfAgentLog() starts over after a cursor from an earlier run", () => {
  const page = pageOfAgentLog(EVENTS, RUN, { lines: ALL, after: "a-99" });

  assertEquals(messagesOnly(page), { lines: ["5", "6", "7"], cursor: "b-7", may_lack_lines: true });
});

Deno.test("pageOfAgentLog() reports that requested lines were dropped", () => {
  for (const after of [NO_CURSOR, "b-3"]) {
    const page = pageOfAgentLog(EVENTS, RUN, { lines: ALL, after });

    assertEquals(messagesOnly(page), { lines: ["5", "6", "7"], cursor: "b-7", may_lack_lines: true });
  }
});

interface ServerLog extends AsyncDisposable {
  append(text: string): Promise<void>;
  /** Replaces the file's content, and keeps no copy. */
  overwrite(text: string): Promise<void>;
  /** Copies the file to server.log.1, and truncates it. */
  rotate(): Promise<void>;
  /** Calls `readServerLogPage()` with the cursor of the page that was read last. */
  nextPage(lines?: number): Promise<LogPageJson>;
  /** Calls `readServerLogPage()` without a cursor. */
  lastPage(lines?: number): Promise<LogPageJson>;
}

/** Asserts that a page has these lines, and reports no gap. */
function assertLines(page: LogPageJson, expected: string[]): void {
  assertEquals(page.lines, expected);
  assertEquals(page.may_lack_lines, false);
}

Deno.test("readServerLogPage() treats a missing file as empty", async () => {
  await using log = await createServerLog();

  assertLines(await log.lastPage(), []);
});

Deno.test("readServerLogPage() returns each complete line once", async () => {
  await using log = await createServerLog();

  await log.append("a\nä\nincomplete");

  assertLines(await log.nextPage(1), ["a"]);
  assertLines(await log.nextPage(), ["ä"]);
  assertLines(await log.nextPage(), []);
});

Deno.test("readServerLogPage() finishes the rotated file before it continues with the new one", async () => {
  await using log = await createServerLog();
  await log.append("a\nä\nhal");
  await log.nextPage();

  await log.append("f\n");
  await log.rotate();
  await log.append("longer than before\n");

  assertLines(await log.nextPage(), ["half"]);
  assertLines(await log.nextPage(), ["longer than before"]);
});

Deno.test("readServerLogPage() fills the last page from the rotated file", async () => {
  await using log = await createServerLog();
  await log.append("oldest\nold\n");
  await log.rotate();
  await log.append("new\n");

  assertLines(await log.lastPage(2), ["old", "new"]);
});

Deno.test("readServerLogPage() reports a gap if the log was replaced without a rotation", async () => {
  await using log = await createServerLog();
  await log.append("rotated\n");
  await log.rotate();
  await log.append("first\n");
  await log.nextPage();

  await log.overwrite("other\n");
  const page = await log.nextPage();

  assertEquals(page.lines, ["other"]);
  assertEquals(page.may_lack_lines, true);
});

Deno.test("readServerLogPage() splits a line that is longer than a page", async () => {
  await using log = await createServerLog();
  await log.append("short\n");
  await log.nextPage();
  await log.append(`${LONGER_THAN_A_PAGE}\n`);

  const first = await log.nextPage();
  const second = await log.nextPage();

  assertEquals(first.may_lack_lines, false);
  // The second page has the rest of the line.
  assertLines(second, [LONGER_THAN_A_PAGE.slice(first.lines.join().length)]);
});

Deno.test("readServerLogPage() skips a last line that is longer than a page, and reports the gap", async () => {
  await using log = await createServerLog();
  await log.append(`${LONGER_THAN_A_PAGE}\n`);

  const page = await log.lastPage();

  assertEquals(page.lines, []);
  assertEquals(page.may_lack_lines, true);
  assertLines(await log.nextPage(), []);
});

/** Creates PostgreSQL's log, whose reader has a cursor from before the first line. */
async function createServerLog(): Promise<ServerLog> {
  const directory = await Deno.makeTempDir();
  const path = join(directory, "server.log");
  let cursor = NO_CURSOR;
  const read = async (request: LogPageRequest): Promise<LogPageJson> => {
    const page = await readServerLogPage(path, request);
    cursor = page.cursor;
    return page;
  };
  await read({ lines: ALL, after: NO_CURSOR });
  return {
    append: (text) => Deno.writeTextFile(path, text, { append: true }),
    overwrite: (text) => Deno.writeTextFile(path, text),
    async rotate(): Promise<void> {
      await Deno.copyFile(path, `${path}.1`);
      await Deno.truncate(path);
    },
    nextPage: (lines = ALL) => read({ lines, after: cursor }),
    lastPage: (lines = ALL) => read({ lines, after: NO_CURSOR }),
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

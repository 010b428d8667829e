/**
 * Tests the rotation of PostgreSQL's log. Once the log exceeds `maxBytes`, `rotate()` copies it to `server.log.1`,
 * empties it, and returns true. Older copies move up by one number.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import { type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";

const MAX_BYTES = 64 * 1024;
/** So many lines of over 200 bytes exceed `MAX_BYTES`. */
const LINES_PER_FILE = 400;

/** Makes the server log `count` lines, numbered from `first` on. */
async function logLines({ instance }: TestInstance, { first, count }: { first: number; count: number }): Promise<void> {
  await instance.query(`do $$ begin set local log_min_messages = warning; for i in ${first}..${first + count - 1} loop
       raise log 'line % %', i, repeat('x', 200); end loop; end $$`);
}

/** The numbers of the lines from `logLines()`. Other messages, such as a checkpoint's, are ignored. */
function numbersIn(text: string): number[] {
  return [...text.matchAll(/LOG: {2}line (\d+) /g)].map(([, n]) => Number(n));
}

// The steps share a server, and run in order.
Deno.test("rotation of a server's log into three files", (t) =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { serverLog: { maxBytes: MAX_BYTES, files: 3 } });
    const { serverLog } = server.instance;
    const path = join(server.options.runDir, "server.log");
    // That is more than the files can keep.
    const rotations = 4;
    const lastLine = rotations * LINES_PER_FILE;

    await t.step("rotate() leaves a small file alone", async () => {
      assertEquals(await serverLog.rotate(), false);
    });

    await t.step("of two concurrent calls, only the first empties a full file", async () => {
      for (let rotation = 0; rotation < rotations; rotation++) {
        await logLines(server, { first: rotation * LINES_PER_FILE, count: LINES_PER_FILE });
        // tail() reads from this mark, so a rotation must reset it.
        await serverLog.markEnd();

        const results = await Promise.all([serverLog.rotate(), serverLog.rotate()]);

        assertEquals(results, [true, false]);
        assertEquals(numbersIn(await Deno.readTextFile(path)), []);
      }
    });

    await t.step("tail() returns what the server logs after a rotation", async () => {
      await logLines(server, { first: lastLine, count: 1 });

      const tail = await serverLog.tail((wholeText) => wholeText);

      assertEquals(numbersIn(tail), [lastLine]);
    });

    await t.step("the three files have the newest lines without a gap", async () => {
      const texts = await Promise.all([`${path}.2`, `${path}.1`, path].map((file) => Deno.readTextFile(file)));

      // The two rotated files are full, and the current one has only `lastLine`.
      const firstLine = lastLine - 2 * LINES_PER_FILE;
      const expected = Array.from({ length: lastLine - firstLine + 1 }, (_, index) => firstLine + index);
      assertEquals(texts.flatMap(numbersIn), expected);
    });

    await t.step("there is no fourth file", async () => {
      assertEquals(await pathExists(`${path}.3`), false);
    });

    await t.step("only the owner can read a rotated file", async () => {
      const { mode } = await Deno.stat(`${path}.1`);

      assertEquals((mode ?? 0) & 0o777, 0o600);
    });
  }));

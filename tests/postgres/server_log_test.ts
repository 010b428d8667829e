import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import { type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";

const MAX_BYTES = 64 * 1024;

/** Makes the server log the numbered lines `from` to `to`, with 200 bytes each. */
async function logLines(server: TestInstance, from: number, to: number): Promise<void> {
  await server.instance.query(`do $$ begin set local log_min_messages = warning; for i in ${from}..${to} loop
       raise log 'line % %', i, repeat('x', 200); end loop; end $$`);
}

function numbersIn(text: string): number[] {
  return [...text.matchAll(/LOG: {2}line (\d+) /g)].map(([, n]) => Number(n));
}

Deno.test("rotation limits the size and number of the server's log files, and loses no line", () =>
  withInstances(async (kit) => {
    const server = await kit.primary("a", { serverLog: { maxBytes: MAX_BYTES, files: 3 } });
    const log = join(server.options.runDir, "server.log");
    assertEquals(await server.instance.serverLog.rotate(), false);

    // Each round writes 400 lines, which is more than `MAX_BYTES`. Of two concurrent rotations only one acts.
    for (let round = 0; round < 4; round++) {
      await logLines(server, round * 400, round * 400 + 399);
      await server.instance.serverLog.markEnd();
      const rotations = [server.instance.serverLog.rotate(), server.instance.serverLog.rotate()];
      assertEquals(await Promise.all(rotations), [true, false]);
      // The file may already have other messages, such as a checkpoint's.
      assertEquals(numbersIn(await Deno.readTextFile(log)), []);
    }

    // The server keeps writing to the same path.
    await logLines(server, 1600, 1600);
    assertEquals(numbersIn(await server.instance.serverLog.tail((text) => text)), [1600]);

    // Three files remain, with the last two rounds and the final line.
    const texts = await Promise.all([`${log}.2`, `${log}.1`, log].map((path) => Deno.readTextFile(path)));
    const expected = Array.from({ length: 801 }, (_, index) => 800 + index);
    assertEquals(texts.flatMap(numbersIn), expected);
    assertEquals(await pathExists(`${log}.3`), false);
    assertEquals(((await Deno.stat(`${log}.1`)).mode ?? 0) & 0o777, 0o600);
  }));

// Whatever deletes or overwrites data goes through `destroy()`. The caller has to give a reason why that data is not
// the only good copy, and the reason is logged.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { describeLogEvent } from "../log.ts";
import { destroy, destroyPath, logDestructionTo } from "./destroy.ts";
import { pathExists } from "./files.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The reason for deleting temporary data. */
const SCRATCH = { kind: "scratch" } as const;

/** Collects what `destroy()` logs, as "LEVEL: MESSAGE", until it is disposed of. */
function captureLog(): Disposable & { readonly lines: string[] } {
  const lines: string[] = [];
  logDestructionTo((level, _code, message, fields) => lines.push(`${level}: ${describeLogEvent(message, fields)}`));
  return { lines, [Symbol.dispose]: () => logDestructionTo(null) };
}

Deno.test("destroy() logs the reason before it acts", async (t) => {
  using log = captureLog();
  // An epoch is the term of one primary.
  const reason = { kind: "diverged", epoch: 3, sinceLsn: 0x60 } as const;
  const readLog = (): Promise<string[]> => Promise.resolve([...log.lines]);

  const linesSeenByAction = await destroy("Rewinding it", reason, readLog);

  assertEquals(linesSeenByAction.length, 1);
  assertMatch(linesSeenByAction.join(), /^info:/);
  assertStringIncludes(linesSeenByAction.join(), "Rewinding it (reason: the WAL after 0/60 diverges");
  await assertWording(t, linesSeenByAction);
});

Deno.test("destroy() does not compile with an incomplete reason", async () => {
  // @ts-expect-error: it does not say which primary has the WAL.
  await destroy("Deleting it", { kind: "held_by_primary" }, () => Promise.resolve());
});

Deno.test("destroyPath() deletes a directory", async () => {
  using log = captureLog();
  const directory = await Deno.makeTempDir();

  await destroyPath(directory, SCRATCH);

  assert(!await pathExists(directory));
  assertEquals(log.lines.length, 1);
});

Deno.test("destroyPath() deletes a dangling link", () =>
  withTempDirectory(async (directory) => {
    using log = captureLog();
    const link = `${directory}/link`;
    await Deno.symlink("nowhere", link);

    await destroyPath(link, SCRATCH);

    assert(!await pathExists(link));
    assertEquals(log.lines.length, 1);
  }));

Deno.test("destroyPath() logs nothing for a missing path", () =>
  withTempDirectory(async (directory) => {
    using log = captureLog();

    await destroyPath(`${directory}/missing`, SCRATCH);

    assertEquals(log.lines, []);
  }));

import { assertEquals } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { describeLogEvent } from "../log.ts";
import { destroy, destroyPath, logDestructionTo } from "./destroy.ts";
import { pathExists } from "./files.ts";

const assertWording = wordingOf(import.meta.url);

function captureLog(): Disposable & { readonly lines: string[] } {
  const lines: string[] = [];
  logDestructionTo((level, _code, message, fields) => lines.push(`${level}: ${describeLogEvent(message, fields)}`));
  return { lines, [Symbol.dispose]: () => logDestructionTo(null) };
}

Deno.test("destroy() logs the reason before it acts", async (t) => {
  using log = captureLog();
  const reason = { kind: "diverged", epoch: 3, sinceLsn: 0x60 } as const;
  const logged = await destroy("Rewinding it", reason, () => Promise.resolve([...log.lines]));

  assertEquals(logged.map((line) => line.split(":")[0]), ["info"]);
  await assertWording(t, logged);
});

Deno.test("destroyPath() deletes a directory and a dangling link, and logs nothing for a missing path", async () => {
  using log = captureLog();
  const directory = await Deno.makeTempDir();

  await Deno.symlink("nowhere", `${directory}/link`);
  for (const path of [`${directory}/link`, directory, directory]) await destroyPath(path, { kind: "scratch" });

  assertEquals([await pathExists(directory), log.lines.length], [false, 2]);
});

Deno.test("destroy() does not compile with a reason that lacks its evidence", async () => {
  // @ts-expect-error: it does not say which primary has the WAL.
  await destroy("Deleting it", { kind: "held_by_primary" }, () => Promise.resolve());
});

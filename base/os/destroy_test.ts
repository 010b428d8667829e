import { assertEquals } from "@std/assert";
import { destroy, destroyPath, logDestructionTo } from "./destroy.ts";
import { pathExists } from "./files.ts";

function captureLog(): Disposable & { readonly lines: string[] } {
  const lines: string[] = [];
  logDestructionTo((level, message) => lines.push(`${level}: ${message}`));
  return { lines, [Symbol.dispose]: () => logDestructionTo(null) };
}

Deno.test("destroy() logs the reason before it acts", async () => {
  using log = captureLog();
  const reason = { kind: "diverged", epoch: 3, sinceLsn: 0x60 } as const;
  const logged = await destroy("Rewinding it", reason, () => Promise.resolve([...log.lines]));
  assertEquals(logged, ["info: Rewinding it, because its WAL after 0/60 is not in the history of epoch 3"]);
});

Deno.test("destroyPath() deletes a directory and a dangling link, and says nothing of what is missing", async () => {
  using log = captureLog();
  const directory = await Deno.makeTempDir();
  await Deno.symlink("nowhere", `${directory}/link`);
  for (const path of [`${directory}/link`, directory, directory]) await destroyPath(path, { kind: "scratch" });
  assertEquals([await pathExists(directory), log.lines.length], [false, 2]);
});

Deno.test("a reason without its evidence does not compile", async () => {
  // @ts-expect-error: it does not say which primary has the WAL.
  await destroy("Deleting it", { kind: "held_by_primary" }, () => Promise.resolve());
});

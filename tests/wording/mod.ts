/**
 * What tests share of pgraft's wording. Where they can, assertions use codes and JSON instead.
 *
 * - `snapshots/` has the exact texts that unit tests produce. After changing a message, run
 *   `deno task test --quick --update-snapshots` and review the diff.
 * - `patterns/` names the messages and log events that several test files must recognize. A pattern that serves one
 *   file stays in that file.
 *
 * @module
 */
import { join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import { REPOSITORY_ROOT } from "../kits/repository.ts";

/** Returns an assertion that compares with the snapshots of a test file, given by its `import.meta.url`. */
export function wordingOf(testUrl: string): (t: Deno.TestContext, text: unknown) => Promise<void> {
  const name = relative(REPOSITORY_ROOT, fileURLToPath(testUrl)).replace(/_test\.ts$/, ".snap");
  const path = join(REPOSITORY_ROOT, "tests/wording/snapshots", name);
  const serializer = (text: unknown): string => typeof text === "string" ? text : JSON.stringify(text, null, 2);
  return (t, text) => t.assertSnapshot(text, { path, serializer });
}

import { assert, assertStringIncludes } from "@std/assert";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./parse.ts";

const REPLACEMENTS = {
  "drill --yes": "pgraft ctl switchover",
};

Deno.test("a removed command or option fails with its replacement", () => {
  const root = buildCommandTree();
  for (const [line, replacement] of Object.entries(REPLACEMENTS)) {
    const parsed = parseCommandLine(root, ["ctl", ...line.split(" ")], {});
    assert(parsed.kind === "wrong", line);
    assertStringIncludes(parsed.message, `was removed; use ${replacement}`);
  }
});

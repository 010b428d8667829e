import { assert, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../tests/wording/mod.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";

const assertWording = wordingOf(import.meta.url);

const REPLACEMENTS = {
  "list": "pgraft ctl status",
  "topology": "pgraft ctl replication status",
  "show-config": "pgraft ctl config show",
  "edit-config": "pgraft ctl config edit",
  "reload": "pgraft ctl config reload",
  "reinit": "pgraft ctl node reinit",
  "flush": "pgraft ctl restart cancel",
  "remove": "pgraft ctl node remove",
  "pause": "pgraft ctl failover pause",
  "resume": "pgraft ctl failover resume",
  "query": "pgraft ctl sql query",
  "restart --scheduled 03:00": "--at",
  "restart --any": "NODE",
  "switchover --primary 1": "--leader",
  "failover --candidate 2": "TARGET",
  "dsn --member 2": "--node",
  "status -e": "--wide",
  "status --extended": "--wide",
  "status -W": "--watch",
  "config edit -p work_mem=8MB": "pgraft ctl config set",
  "config edit --pg work_mem=8MB": "pgraft ctl config set",
};

Deno.test("a command or option of patronictl fails with pgraft's name for it", async (t) => {
  const root = buildCommandTree();
  const messages: Record<string, string> = {};

  for (const [line, replacement] of Object.entries(REPLACEMENTS)) {
    const parsed = parseCommandLine(root, ["ctl", ...line.split(" ")], {});
    assert(parsed.kind === "usage_error", line);
    assertStringIncludes(parsed.message, replacement);
    messages[line] = parsed.message;
  }

  await assertWording(t, messages);
});

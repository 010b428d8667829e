import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../tests/wording/mod.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";
import { CommandScan } from "./framework/scan.ts";

const assertWording = wordingOf(import.meta.url);

const REPLACEMENTS = {
  "drill --yes": "pgraft ctl switchover",
  "list": "pgraft ctl status",
  "topology": "pgraft ctl replication status",
  "show-config": "pgraft ctl config show",
  "edit-config": "pgraft ctl config edit",
  "reload": "pgraft ctl config reload",
  "reinit": "pgraft ctl node reinit",
  "flush": "pgraft ctl restart cancel",
  "remove": "pgraft ctl node remove",
  "nodes rotate-key 2": "pgraft init --replace",
  "nodes remove 2 --keep-secret": "pgraft ctl token secret show",
  "restart --scheduled 03:00": "--at",
  "restart --any": "NODE",
  "switchover --primary 1": "--leader",
  "failover --candidate 2": "TARGET",
  "token create ci --right read": "--permission",
  "dsn --member 2": "--node",
  "database drop shop --end-sessions": "--terminate-sessions",
  "status -e": "--wide",
  "status --extended": "--wide",
  "status -W": "--watch",
  "config edit -p work_mem=8MB": "pgraft ctl config set",
  "config edit --pg work_mem=8MB": "pgraft ctl config set",
};

Deno.test("a removed command or option fails with its replacement", async (t) => {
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

Deno.test("restore accepts --target as an alias of --repository", () => {
  const scan = new CommandScan(buildCommandTree());
  scan.read(["restore", "--target", "/mnt/shop", "--to", "latest"]);
  assertEquals([scan.occurrences.get("repository"), scan.words], [["/mnt/shop"], []]);
});

// Tests the hints for users who are used to patronictl, the command line of Patroni. `assertWording()` compares a
// message with its snapshot.

import { assert, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../tests/wording/mod.ts";
import { buildCommandTree } from "./commands.ts";
import { parseCommandLine } from "./framework/parse.ts";

const assertWording = wordingOf(import.meta.url);

/** Arguments in patronictl's style, and the pgraft command, option or argument that the error must name. */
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

for (const [line, replacement] of Object.entries(REPLACEMENTS)) {
  Deno.test(`patronictl's "${line}" fails with pgraft's name for it`, async (t) => {
    const parsed = parseCommandLine(buildCommandTree(), ["ctl", ...line.split(" ")], {});

    assert(parsed.kind === "usage_error");
    assertStringIncludes(parsed.message, replacement);
    await assertWording(t, parsed.message);
  });
}

import { assert, assertMatch } from "@std/assert";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

Deno.test("a site that is fenced through the backup target loses no commit (R48; needs root, iproute2 and nftables)", {
  ignore: !canMakeNetworks(),
}, async () => {
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["task", "bench", "layouts", "sites", "--disaster", "fenced"],
    cwd: REPOSITORY_ROOT,
  }).output();
  const text = await new Blob([stdout, stderr]).text();
  assert(success, text);
  assertMatch(text, /without 0 of [1-9]/);
});

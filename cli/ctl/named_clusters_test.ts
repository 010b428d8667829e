import { assertEquals } from "@std/assert";
import { runMain, startFakeNode } from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const FILE = "/home/dba/.config/pgraft/ctl.conf";
const ARGS = ["ctl", "--cluster", "prod", "failover", "pause"];

Deno.test("--cluster overrides the address and the token file of the environment", async () => {
  await using prod = startFakeNode(() => Response.json({}));
  await using other = startFakeNode(() => Response.json({}));
  const { code } = await runMain(ARGS, {
    env: { HOME: "/home/dba", PGRAFT_API: other.api, PGRAFT_TOKEN_FILE: "/other.token" },
    files: { [FILE]: `[test]\napi = ${other.api}\n[prod]\napi = ${prod.api}\n` },
  });

  assertEquals([code, prod.seen.length, other.seen.length], [0, 1, 0]);
});

Deno.test("--cluster reports errors in ctl.conf", async (t) => {
  const cases = [
    "[test]\napi = a",
    "[prod]\napi = a\ntoken = x",
    "[prod]\napi = a:b",
    "[prod]\napi = a\nca_file = ca.crt",
  ];
  const messages: Record<string, string> = {};

  for (const text of cases) {
    messages[text] = (await runMain(ARGS, { env: { HOME: "/home/dba" }, files: { [FILE]: text } })).err;
  }

  await assertWording(t, messages);
});

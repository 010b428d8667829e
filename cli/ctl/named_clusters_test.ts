import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain, startFakeNode } from "../../tests/kits/cli/cli_kit.ts";

const FILE = "/home/dba/.config/pgraft/ctl.conf";
const LINE = ["ctl", "--cluster", "prod", "pause"];

Deno.test("--cluster uses neither the address nor the token that the environment has for another cluster", async () => {
  await using prod = startFakeNode(() => Response.json({}));
  await using other = startFakeNode(() => Response.json({}));
  const { code } = await runMain(LINE, {
    env: { HOME: "/home/dba", PGRAFT_API: other.api, PGRAFT_TOKEN_FILE: "/other.token" },
    files: { [FILE]: `[test]\napi = ${other.api}\n[prod]\napi = ${prod.api}\n` },
  });
  assertEquals([code, prod.seen.length, other.seen.length], [0, 1, 0]);
});

Deno.test("--cluster says what is wrong with ctl.conf", async () => {
  const cases = [
    ["[test]\napi = a", "It has test"],
    ["[prod]\napi = a\ntoken = x", "ctl.conf:3: There is no key token"],
    ["[prod]\napi = a:b", "ctl.conf:2: api takes"],
    ["[prod]\napi = a\nca_file = ca.crt", "/home/dba/.config/pgraft/ca.crt cannot be read"],
  ] as const;
  for (const [text, message] of cases) {
    assertStringIncludes((await runMain(LINE, { env: { HOME: "/home/dba" }, files: { [FILE]: text } })).err, message);
  }
});

import { assertEquals, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/errors.ts";
import { MINIMAL_ARGS, problemsFrom, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { whyRemoved } from "./setting_names.ts";

const assertWording = wordingOf(import.meta.url);

for (
  const [section, key] of [["api", "trust_loopback"], ["api", "read_token_file"], ["raft", "tls_optional"]] as const
) {
  Deno.test(`${key} fails with its replacement in a file, a variable, a flag and config set`, async (t) => {
    const expected = present(whyRemoved(key), "the message");
    await assertWording(t, expected);
    const sources = [
      { files: { [TEST_FILE]: `[${section}]\n${key} = true\n` } },
      { env: { [`PGRAFT_${section}_${key}`.toUpperCase()]: "true" } },
      { args: [...MINIMAL_ARGS, `--${section}-${key.replaceAll("_", "-")}=true`] },
    ];
    for (const source of sources) {
      const { errors } = await problemsFrom({ args: MINIMAL_ARGS, ...source });
      assertStringIncludes(errors.join("\n"), expected);
    }
    assertEquals(whyRemoved(`${section}.${key}`), expected);
  });
}

import { assertStringIncludes } from "@std/assert";
import { MINIMAL_ARGS, problemsFrom, TEST_FILE } from "../../../tests/kits/server/config/config_kit.ts";
import { whyRemoved } from "./setting_names.ts";

const CASES = [
  ["api", "trust_loopback", "the local socket"],
  ["api", "read_token_file", "a named token"],
  ["raft", "tls_optional", "tls_cert"],
] as const;

for (const [section, key, replacement] of CASES) {
  Deno.test(`${key} fails with its replacement in a file, a variable, a flag and config set`, async () => {
    const expected = `${section}.${key} was removed; use ${replacement}`;
    const sources = [
      { files: { [TEST_FILE]: `[${section}]\n${key} = true\n` } },
      { env: { [`PGRAFT_${section}_${key}`.toUpperCase()]: "true" } },
      { args: [...MINIMAL_ARGS, `--${section}-${key.replaceAll("_", "-")}=true`] },
    ];
    for (const source of sources) {
      const { errors } = await problemsFrom({ args: MINIMAL_ARGS, ...source });
      assertStringIncludes(errors.join("\n"), expected);
    }
    for (const name of [key, `${section}.${key}`]) assertStringIncludes(whyRemoved(name) ?? "", expected);
  });
}

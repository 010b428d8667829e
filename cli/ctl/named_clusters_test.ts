// `ctl --cluster NAME` takes its connection settings from the section [NAME] of the user's ctl.conf.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain, startFakeNode } from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const HOME = "/home/dba";
const CTL_CONF = `${HOME}/.config/pgraft/ctl.conf`;
const COMMAND_FOR_PROD = ["ctl", "--cluster", "prod", "failover", "pause"];

/** Returns the error that a command for the cluster "prod" prints with this ctl.conf. */
async function errorWith(ctlConf: string): Promise<string> {
  const { err } = await runMain(COMMAND_FOR_PROD, { env: { HOME }, files: { [CTL_CONF]: ctlConf } });
  return err;
}

Deno.test("--cluster overrides the connection settings of the environment", async () => {
  await using prod = startFakeNode(() => Response.json({}));
  await using other = startFakeNode(() => Response.json({}));

  const { code } = await runMain(COMMAND_FOR_PROD, {
    // The token file does not exist, so the command would fail if it used it.
    env: { HOME, PGRAFT_API: other.api, PGRAFT_TOKEN_FILE: "/other.token" },
    files: { [CTL_CONF]: `[test]\napi = ${other.api}\n[prod]\napi = ${prod.api}\n` },
  });

  assertEquals(code, EXIT.ok);
  assertEquals(prod.seen.length, 1);
  assertEquals(other.seen.length, 0);
});

Deno.test("--cluster reports a cluster that ctl.conf does not have", async (t) => {
  const err = await errorWith("[test]\napi = a");

  assertStringIncludes(err, 'has no address for the cluster "prod"');
  await assertWording(t, err);
});

Deno.test("--cluster reports an unknown setting", async (t) => {
  const err = await errorWith("[prod]\napi = a\ntoken = x");

  assertStringIncludes(err, "ctl.conf:3: Unknown setting token");
  await assertWording(t, err);
});

Deno.test("--cluster reports an invalid address", async (t) => {
  const err = await errorWith("[prod]\napi = a:b");

  assertStringIncludes(err, "ctl.conf:2: Invalid value for api");
  await assertWording(t, err);
});

Deno.test("--cluster reports a missing file, with its path relative to ctl.conf resolved", async (t) => {
  const err = await errorWith("[prod]\napi = a\nca_file = ca.crt");

  assertStringIncludes(err, `Could not read file ${HOME}/.config/pgraft/ca.crt`);
  await assertWording(t, err);
});

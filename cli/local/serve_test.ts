// How `pgraft serve` reads its settings. With --check, it prints them in the format of pgraft.conf instead of starting.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";
import { EXIT } from "../framework/failure.ts";

const MINIMAL_SETTINGS = [
  "--node-id=1",
  "--cluster-members=1@127.0.0.1:7400",
  "--raft-listen=127.0.0.1:7400",
  "--postgresql-managed=false",
];

Deno.test("serve --check prints the settings, with their sources as comments", async () => {
  const { code, out, err } = await runMain(["serve", ...MINIMAL_SETTINGS, "--check"]);

  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertStringIncludes(out, "[raft]");
  assertStringIncludes(out, "; --raft-listen");
});

Deno.test("serve --check suggests the nearest setting for an unknown one", async () => {
  const { code, out } = await runMain(["serve", "--check", "--node-di=1"]);

  assertEquals(code, EXIT.usage);
  const [_match, suggestion = ""] = COMMAND_LINE.suggestion.exec(out) ?? [];
  assertStringIncludes(suggestion, "--node-id");
});

Deno.test("serve reports an invalid value on standard error", async () => {
  const { code, out, err } = await runMain(["serve", "--node-id", "x"]);

  assertEquals(code, EXIT.usage);
  assertEquals(out, "");
  assertStringIncludes(err, "--node-id");
});

Deno.test("serve reads a setting from the environment", async () => {
  const env = { PGRAFT_NODE_NAME: "n9" };

  const { code, out } = await runMain(["serve", "--check", ...MINIMAL_SETTINGS], { env });

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "name = n9");
});

Deno.test("serve does not warn of the environment variables of ctl as unknown settings", async () => {
  const env = { PGRAFT_API: "h:1", PGRAFT_TOKEN_FILE: "/t", PGRAFT_CA_FILE: "/c" };

  const { code, out } = await runMain(["serve", "--check", ...MINIMAL_SETTINGS], { env });

  assertEquals(code, EXIT.ok);
  assert(!out.includes("warning"), out);
});

Deno.test("serve --help lists the settings with their environment variables", async () => {
  const { code, out } = await runMain(["serve", "--help"]);

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "--raft-election-timeout");
  assertStringIncludes(out, "PGRAFT_RAFT_ELECTION_TIMEOUT");
});

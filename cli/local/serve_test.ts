import { assertEquals, assertStringIncludes } from "@std/assert";
import { runMain } from "../../tests/kits/cli/cli_kit.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";

const NODE = [
  "--node-id=1",
  "--cluster-members=1@127.0.0.1:7400",
  "--raft-listen=127.0.0.1:7400",
  "--postgresql-managed=false",
];

Deno.test("serve --check prints every setting with its source, and runs nothing", async () => {
  const { code, out, err } = await runMain(["serve", ...NODE, "--check"]);

  assertEquals([code, err], [0, ""]);
  assertStringIncludes(out, "[raft]");
  assertStringIncludes(out, "; --raft-listen");
});

Deno.test("serve --check exits 2 for an unknown setting, and suggests the nearest", async () => {
  const { code, out } = await runMain(["serve", "--check", "--node-di=1"]);

  assertEquals(code, 2);
  assertStringIncludes(COMMAND_LINE.suggestion.exec(out)?.[1] ?? "", "--node-id");
});

Deno.test("serve exits 2 for an invalid value, and reports it on standard error", async () => {
  const { code, out, err } = await runMain(["serve", "--node-id", "x"]);

  assertEquals([code, out], [2, ""]);
  assertStringIncludes(err, "--node-id");
});

Deno.test("serve reads settings from the environment, and ignores the variables of ctl", async () => {
  const { code, out } = await runMain(["serve", "--check", ...NODE], {
    env: { PGRAFT_NODE_NAME: "n9", PGRAFT_API: "h:1", PGRAFT_TOKEN_FILE: "/t", PGRAFT_CA_FILE: "/c" },
  });

  assertEquals(code, 0);
  assertStringIncludes(out, "name = n9");
  assertEquals(out.includes("warning"), false);
});

Deno.test("serve --help lists the settings", async () => {
  const { code, out } = await runMain(["serve", "--help"]);

  assertEquals(code, 0);
  assertStringIncludes(out, "--raft-election-timeout");
  assertStringIncludes(out, "PGRAFT_RAFT_ELECTION_TIMEOUT");
});
